//! Checks `fence` of a `[[group]]`: a lease keeps a dead owner off the network, and not off a disk.

use super::{
    diagnostic::{Mistakes, did_you_mean},
    kinds::Kind,
    model::Fence,
    reader::At,
    resources::RawResource,
};

const WORDS: [(&str, Fence); 7] = [
    ("local", Fence::Local),
    ("unsafe", Fence::Unsafe),
    ("drbd", Fence::Drbd),
    ("manual", Fence::Manual),
    ("rbd", Fence::Rbd),
    ("device", Fence::Device),
    ("watchdog", Fence::Watchdog),
];

/// The group's fences. A group that mounts a block device must have one.
pub(super) fn check(
    given: Option<&At<Vec<At<String>>>>,
    resources: &[RawResource],
    group: &str,
    m: &mut Mistakes<'_>,
) -> Vec<Fence> {
    let Some(given) = given else {
        if let Some((resource, drbd)) = replicated(resources) {
            let message = format!("{drbd} is replicated to several nodes, but group \"{group}\" has no fencing");
            let help = "set `fence = [\"drbd\"]` in the group to stop a failed owner from writing; see \
                 docs/reference/resources/drbd.md for the DRBD settings";
            m.error(&resource.span, message, help);
        } else if let Some((resource, deed)) = storage(resources) {
            let (message, help) = unfenced(resource, &deed, group);
            m.error(&resource.span, message, help);
        } else if let Some((resource, deed)) = taken_by_agent(resources) {
            // A warning: configurations of before, which say nothing of it, go on working.
            let (message, help) = unfenced(resource, &deed, group);
            m.warning(&resource.span, message, help);
        } else if let Some((resource, device)) = shared(resources) {
            let message = format!(
                "group \"{group}\" writes to {device} without fencing, so a failed owner could keep writing after a \
                 failover"
            );
            let help = "two writers can corrupt a database; set `fence = [\"manual\"]` in the group. If concurrent \
                writers are safe, set `fence = [\"local\"]`. If nothing writes, mount with `options = \"ro\"`";
            m.warning(&resource.span, message, help);
        }
        return Vec::new();
    };
    let mut fences = Vec::new();
    for word in &given.value {
        let Some((_, fence)) = WORDS.iter().find(|(known, _)| *known == word.value) else {
            let hint = did_you_mean(&word.value, WORDS.map(|(known, _)| known));
            let help = "use \"local\", \"drbd\", \"rbd\", \"device\", \"watchdog\", \"manual\" or \"unsafe\"";
            m.error(&word.span, format!("unknown fencing method \"{}\"{hint}", word.value), help);
            continue;
        };
        if fences.contains(fence) {
            m.error(&word.span, format!("fencing method \"{}\" is listed twice", word.value), "remove the duplicate");
        } else if !fences.is_empty() {
            let help = "use \"local\" if every node has its own storage; if any storage is shared, use one of \
                \"drbd\", \"rbd\", \"device\", \"watchdog\", \"manual\" and \"unsafe\"";
            m.error(&word.span, "a group can have only one fencing method", help);
        } else {
            fences.push(*fence);
        }
    }
    if given.value.is_empty() {
        m.error(
            &given.span,
            "`fence` is empty",
            "set a method, such as `fence = [\"local\"]`, or omit `fence` if the group has no storage",
        );
    }
    if resources.is_empty() && fences.iter().any(|fence| fence.is_awaited()) {
        let help = "remove `fence`; the lease already protects VIPs";
        m.error(&given.span, format!("group \"{group}\" has no resources, so there is nothing to fence"), help);
    }
    check_images(given, &fences, resources, group, m);
    check_beside(&fences, resources, m);
    match replicated(resources) {
        None if fences.contains(&Fence::Drbd) => {
            let help = "add the resource of kind \"drbd\" that the other resources depend on, or choose another \
                fencing method";
            m.error(&given.span, format!("group \"{group}\" uses DRBD fencing but has no DRBD resource"), help);
        }
        Some((_, drbd)) if fences.contains(&Fence::Local) => {
            let help = "set `fence = [\"drbd\"]`; otherwise both nodes could write and their data would diverge";
            m.error(&given.span, format!("{drbd} is replicated to several nodes, so it is not local storage"), help);
        }
        _ => {}
    }
    if fences == [Fence::Unsafe] && !resources.iter().any(is_image) {
        let message = format!("group \"{group}\" has no fencing for its storage (`fence = [\"unsafe\"]`)");
        let help = "a hung node that lost its lease can write while another node has the filesystem mounted, which \
            corrupts it; use \"unsafe\" only for testing, or if something else prevents this";
        m.warning(&given.span, message, help);
    }
    fences
}

/// What is said where a group takes storage and names no fence.
fn unfenced(resource: &RawResource, deed: &str, group: &str) -> (String, &'static str) {
    let name = resource.name.as_ref().map_or("?", |n| &n.value);
    let message = format!("resource \"{name}\" {deed}, but group \"{group}\" has no fencing");
    let help = "a node that lost its lease can still write to a disk that another node has mounted. Set `fence` in the \
         group: `fence = [\"local\"]` if each node has its own storage (or the application replicates it), [\"rbd\"] \
         for Ceph images, [\"drbd\"] for a group with a DRBD resource, [\"device\"] for shared storage if a \
         [[fence_device]] can power off each node, [\"manual\"] if a failover can wait for an operator, or \
         [\"unsafe\"] to accept the risk";
    (message, help)
}

/// The first OCF agent that is known to take storage of one node at a time, and what it does to it.
fn taken_by_agent(resources: &[RawResource]) -> Option<(&RawResource, String)> {
    resources.iter().find_map(|resource| match &resource.kind {
        Some(Kind::Ocf(agent)) => Some((resource, agent.takes_storage()?)),
        _ => None,
    })
}

/// Images of Ceph are shared, and their fence is for them alone.
fn check_images(
    given: &At<Vec<At<String>>>,
    fences: &[Fence],
    resources: &[RawResource],
    group: &str,
    m: &mut Mistakes<'_>,
) {
    let images = || resources.iter().filter(|r| is_image(r));
    let fenced = fences.contains(&Fence::Rbd);
    if let Some(image) = images().next() {
        let help = "set `fence = [\"rbd\"]`, so that Ceph blocks a node that has lost the group";
        if fences.contains(&Fence::Local) {
            let message = format!("group \"{group}\" has a Ceph image, which is not local storage");
            m.error(&image.span, message, help);
        } else if fences.contains(&Fence::Drbd) {
            let message = format!("group \"{group}\" has a Ceph image, which \"drbd\" fencing does not protect");
            let help = "move the Ceph resources to a separate group with `fence = [\"rbd\"]`";
            m.error(&image.span, message, help);
        } else if fences.contains(&Fence::Unsafe) {
            // An image is mapped once the log knows the client, and the log keeps none for a group whose fence is not waited for.
            let message = format!("group \"{group}\" has a Ceph image, which cannot be mapped without fencing");
            m.error(&image.span, message, help);
        }
    }
    if fenced && images().next().is_none() {
        let help = "add the image as a resource with `kind = \"rbd\"`, or choose another fencing method";
        m.error(&given.span, format!("group \"{group}\" uses \"rbd\" fencing but has no writable Ceph image"), help);
    }
}

/// The fences of Ceph and DRBD guard what is on them, and no other disk.
fn check_beside(fences: &[Fence], resources: &[RawResource], m: &mut Mistakes<'_>) {
    let (word, on, folder) = match fences {
        [Fence::Rbd] if resources.iter().any(is_image) => ("rbd", "a Ceph image", "/dev/rbd"),
        [Fence::Drbd] if replicated(resources).is_some() => ("drbd", "a DRBD device", "/dev/drbd"),
        _ => return,
    };
    for resource in resources {
        if let Some(Kind::Filesystem(fs)) = &resource.kind
            && !fs.is_network()
            && !may_be_on(folder, &fs.device, resources)
        {
            let message = format!("{} is not on {on}, so \"{word}\" fencing does not protect it", fs.device);
            m.warning(&resource.span, message, "this is safe only if each node has its own copy of this disk");
        }
    }
}

/// Whether it is an image of Ceph that is written to.
fn is_image(resource: &RawResource) -> bool {
    matches!(&resource.kind, Some(Kind::Rbd(image)) if !image.is_read_only())
}

/// By its name: one in the folder of such devices, of a volume in a group that is activated above it, or a tag, which says nothing.
fn may_be_on(folder: &str, device: &str, resources: &[RawResource]) -> bool {
    let volume = |kind: &Option<Kind>| match kind {
        Some(Kind::Lvm(volumes)) => device.starts_with(&format!("/dev/{}/", volumes.vg)),
        _ => false,
    };
    let mapped = [folder, "/dev/mapper/", "/dev/disk/"].iter().any(|folder| device.starts_with(folder));
    mapped || !device.starts_with('/') || resources.iter().any(|r| volume(&r.kind))
}

/// The first resource that writes to storage of one node at a time, and what it does to it.
fn storage(resources: &[RawResource]) -> Option<(&RawResource, String)> {
    resources.iter().find_map(|r| {
        let deed = r.kind.as_ref().map_or_else(|| r.likely_storage.clone(), |kind| kind.keys().storage());
        Some((r, deed?))
    })
}

/// The first network filesystem that may be written to, where the group has something that might, and what it is.
fn shared(resources: &[RawResource]) -> Option<(&RawResource, &str)> {
    let writes = |r: &RawResource| r.kind.as_ref().is_some_and(|kind| kind.keys().writes_files());
    resources.iter().any(writes).then(|| {
        resources.iter().find_map(|r| match r.kind.as_ref()? {
            Kind::Filesystem(fs) if fs.is_network() && !fs.is_read_only() => Some((r, fs.device.as_str())),
            _ => None,
        })
    })?
}

/// The first resource that is replicated between nodes, and its name for DRBD.
fn replicated(resources: &[RawResource]) -> Option<(&RawResource, String)> {
    resources.iter().find_map(|r| match r.kind.as_ref()? {
        Kind::Drbd(drbd) => Some((r, format!("DRBD resource \"{}\"", drbd.resource))),
        _ => None,
    })
}
