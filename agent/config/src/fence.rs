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
            let message = format!(
                "{drbd} is on several nodes, and group \"{group}\" does not say what keeps a dead owner from writing"
            );
            let help =
                "write `fence = [\"drbd\"]` at the group; docs/reference/resources/drbd.md says what DRBD needs for it";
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
                "{device} is written to by what runs in group \"{group}\", and a dead owner may go on with that beside the next one"
            );
            let help = "a database is destroyed by that: write `fence = [\"manual\"]` at the group; where several may write at once, \
                        `fence = [\"local\"]`; where nothing writes, mount it with `options = \"ro\"`";
            m.warning(&resource.span, message, help);
        }
        return Vec::new();
    };
    let mut fences = Vec::new();
    for word in &given.value {
        let Some((_, fence)) = WORDS.iter().find(|(known, _)| *known == word.value) else {
            let hint = did_you_mean(&word.value, WORDS.map(|(known, _)| known));
            let help = "write \"local\", \"drbd\", \"rbd\", \"device\", \"watchdog\", \"manual\" or \"unsafe\"";
            m.error(&word.span, format!("there is no fence \"{}\"{hint}", word.value), help);
            continue;
        };
        if fences.contains(fence) {
            m.error(&word.span, format!("the fence \"{}\" is named twice", word.value), "name it once");
        } else if !fences.is_empty() {
            let help = "write \"local\" if every node has storage of its own; if any of it is shared, \"drbd\", \"rbd\", \
                        \"device\", \"watchdog\", \"manual\" or \"unsafe\"";
            m.error(
                &word.span,
                "storage is either each node's own or shared, and shared storage has one way to be safe",
                help,
            );
        } else {
            fences.push(*fence);
        }
    }
    if given.value.is_empty() {
        m.error(&given.span, "`fence` is empty", "write `fence = [\"local\"]`, or leave it out without storage");
    }
    if resources.is_empty() && fences.iter().any(|fence| fence.is_awaited()) {
        let help = "take `fence` away: a lease is enough for addresses";
        m.error(&given.span, format!("group \"{group}\" has no resources, so there is nothing to fence"), help);
    }
    check_images(given, &fences, resources, group, m);
    check_beside(&fences, resources, m);
    match replicated(resources) {
        None if fences.contains(&Fence::Drbd) => {
            let help = "add the resource of kind \"drbd\" that the others stand on, or choose another fence";
            m.error(&given.span, format!("group \"{group}\" has nothing that DRBD replicates"), help);
        }
        Some((_, drbd)) if fences.contains(&Fence::Local) => {
            let help =
                "write `fence = [\"drbd\"]`: without it both nodes may write, and neither has what the other wrote";
            m.error(&given.span, format!("{drbd} is on several nodes, which is not storage of each node's own"), help);
        }
        _ => {}
    }
    if fences == [Fence::Unsafe] && !resources.iter().any(is_image) {
        let message =
            format!("nothing keeps a dead owner of group \"{group}\" away from its storage: `fence = [\"unsafe\"]`");
        let help = "a node that lost its lease and hangs may write to it while another has it mounted, which destroys \
                    the filesystem; use it for trials, or where something else excludes that";
        m.warning(&given.span, message, help);
    }
    fences
}

/// What is said where a group takes storage and names no fence.
fn unfenced(resource: &RawResource, deed: &str, group: &str) -> (String, &'static str) {
    let name = resource.name.as_ref().map_or("?", |n| &n.value);
    let message = format!("\"{name}\" {deed}, and group \"{group}\" does not say what keeps a dead owner away from it");
    let help = "a node that lost its lease can still write to a disk that others mount meanwhile: write \
                `fence = [\"local\"]` at the group if each node has storage of its own (or what runs on it \
                 replicates it), `fence = [\"rbd\"]` if it is on images of Ceph, `fence = [\"device\"]` if it \
                 is shared and a [[fence_device]] can switch each node off, `fence = [\"manual\"]` if a takeover may wait \
                 for people, or `fence = [\"unsafe\"]` if you bear the risk; \"drbd\" is for a group with a resource of \
                 that kind";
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
        let help = "write `fence = [\"rbd\"]`: then Ceph shuts out a node that lost the group";
        if fences.contains(&Fence::Local) {
            let message = format!("group \"{group}\" has an image of Ceph, which is no storage of each node's own");
            m.error(&image.span, message, help);
        } else if fences.contains(&Fence::Drbd) {
            let message = format!("group \"{group}\" has an image of Ceph, which the fence \"drbd\" does not guard");
            let help = "put what is on Ceph into a group of its own, with `fence = [\"rbd\"]`";
            m.error(&image.span, message, help);
        } else if fences.contains(&Fence::Unsafe) {
            // An image is mapped once the log knows the client, and the log keeps none for a group whose fence is not waited for.
            let message = format!("group \"{group}\" has an image of Ceph, which nobody may map without a fence");
            m.error(&image.span, message, help);
        }
    }
    if fenced && images().next().is_none() {
        let help = "add the image as a resource of `kind = \"rbd\"`, or choose another fence";
        m.error(
            &given.span,
            format!("group \"{group}\" maps no image of Ceph that the fence \"rbd\" could guard"),
            help,
        );
    }
}

/// The fences of Ceph and DRBD guard what is on them, and no other disk.
fn check_beside(fences: &[Fence], resources: &[RawResource], m: &mut Mistakes<'_>) {
    let (word, on, folder) = match fences {
        [Fence::Rbd] if resources.iter().any(is_image) => ("rbd", "no image of Ceph", "/dev/rbd"),
        [Fence::Drbd] if replicated(resources).is_some() => ("drbd", "nothing that DRBD replicates", "/dev/drbd"),
        _ => return,
    };
    for resource in resources {
        if let Some(Kind::Filesystem(fs)) = &resource.kind
            && !fs.is_network()
            && !may_be_on(folder, &fs.device, resources)
        {
            let message = format!("{} is on {on}, and the fence \"{word}\" does not guard it", fs.device);
            m.warning(&resource.span, message, "that is right only if it is a disk of each node's own");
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
        Kind::Drbd(drbd) => Some((r, format!("DRBD's \"{}\"", drbd.resource))),
        _ => None,
    })
}
