//! Validates `fence` in a `[[group]]`. The lease keeps a failed owner off the network, but does not
//! keep it from writing to a disk.

use crate::{
    group::resources::RawResource,
    kind::{Properties, Storage},
    model::Fence,
    parse::{
        diagnostic::{Diagnostics, did_you_mean},
        reader::Located,
    },
};
use baton_types::health::catalog;

const METHODS: [(&str, Fence); 7] = [
    ("local", Fence::Local),
    ("unsafe", Fence::Unsafe),
    ("drbd", Fence::Drbd),
    ("manual", Fence::Manual),
    ("rbd", Fence::Rbd),
    ("device", Fence::Device),
    ("watchdog", Fence::Watchdog),
];

/// Returns the group's fencing methods. A group that mounts a block device must have one.
pub(crate) fn check(
    given: Option<&Located<Vec<Located<String>>>>,
    resources: &[RawResource],
    group: &str,
    m: &mut Diagnostics<'_>,
) -> Vec<Fence> {
    let Some(given) = given else {
        if let Some((resource, drbd)) = replicated(resources) {
            let message = format!("{drbd} is replicated to several nodes, but group \"{group}\" has no fencing");
            let help = "set `fence = [\"drbd\"]` in the group to stop a failed owner from writing; see \
                 docs/reference/resources/drbd.md for the DRBD settings";
            m.error(&resource.span, message, help);
        } else if let Some((resource, action)) = exclusive(resources) {
            let (message, help) = missing_fence_message(resource, action, group);
            m.error(&resource.span, message, help);
        } else if let Some((resource, action)) = likely_exclusive(resources) {
            // This is only a warning, so that existing configurations without `fence` keep working.
            let (message, help) = missing_fence_message(resource, action, group);
            m.risk(&catalog::UNFENCED_STORAGE, &resource.span, message, help);
        } else if let Some((resource, device)) = shared(resources) {
            let message = format!(
                "group \"{group}\" writes to {device} without fencing, so a failed owner could keep writing after a \
                 failover"
            );
            let help = "two writers can corrupt a database; set `fence = [\"manual\"]` in the group. If concurrent \
                writers are safe, set `fence = [\"local\"]`. If nothing writes, mount with `options = \"ro\"`";
            m.risk(&catalog::UNFENCED_STORAGE, &resource.span, message, help);
        }
        return Vec::new();
    };
    let mut fences = Vec::new();
    for method in &given.value {
        let Some((_, fence)) = METHODS.iter().find(|(known, _)| *known == method.value) else {
            let hint = did_you_mean(&method.value, METHODS.map(|(known, _)| known));
            let help = "use \"local\", \"drbd\", \"rbd\", \"device\", \"watchdog\", \"manual\" or \"unsafe\"";
            m.error(&method.span, format!("unknown fencing method \"{}\"{hint}", method.value), help);
            continue;
        };
        if fences.contains(fence) {
            m.error(
                &method.span,
                format!("fencing method \"{}\" is listed twice", method.value),
                "remove the duplicate",
            );
        } else if !fences.is_empty() {
            let help = "use \"local\" if every node has its own storage; if any storage is shared, use one of \
                \"drbd\", \"rbd\", \"device\", \"watchdog\", \"manual\" and \"unsafe\"";
            m.error(&method.span, "a group can have only one fencing method", help);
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
    check_unprotected_disks(&fences, resources, m);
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
        m.risk(&catalog::UNFENCED_STORAGE, &given.span, message, help);
    }
    fences
}

/// Returns the message and the help text for a group that uses exclusive storage without fencing.
fn missing_fence_message(resource: &RawResource, action: &str, group: &str) -> (String, &'static str) {
    let name = resource.name.as_ref().map_or("?", |n| &n.value);
    let message = format!("resource \"{name}\" {action}, but group \"{group}\" has no fencing");
    let help = "a node that lost its lease can still write to a disk that another node has mounted. Set `fence` in the \
         group: `fence = [\"local\"]` if each node has its own storage (or the application replicates it), [\"rbd\"] \
         for Ceph images, [\"drbd\"] for a group with a DRBD resource, [\"device\"] for shared storage if a \
         [[fence_device]] can power off each node, [\"manual\"] if a failover can wait for an operator, or \
         [\"unsafe\"] to accept the risk";
    (message, help)
}

/// Checks that Ceph images, which are shared storage, and "rbd" fencing are used together.
fn check_images(
    given: &Located<Vec<Located<String>>>,
    fences: &[Fence],
    resources: &[RawResource],
    group: &str,
    m: &mut Diagnostics<'_>,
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
            // An image is mapped only after the Raft log has recorded the client, and the log
            // records clients only for groups whose fence is awaited.
            let message = format!("group \"{group}\" has a Ceph image, which cannot be mapped without fencing");
            m.error(&image.span, message, help);
        }
    }
    if fenced && images().next().is_none() {
        let help = "add the image as a resource with `kind = \"rbd\"`, or choose another fencing method";
        m.error(&given.span, format!("group \"{group}\" uses \"rbd\" fencing but has no writable Ceph image"), help);
    }
}

/// Warns about other disks in a group with "rbd" or "drbd" fencing, which protects only its own
/// devices.
fn check_unprotected_disks(fences: &[Fence], resources: &[RawResource], m: &mut Diagnostics<'_>) {
    let (method, on, dir) = match fences {
        [Fence::Rbd] if resources.iter().any(is_image) => ("rbd", "a Ceph image", "/dev/rbd"),
        [Fence::Drbd] if replicated(resources).is_some() => ("drbd", "a DRBD device", "/dev/drbd"),
        _ => return,
    };
    for resource in resources {
        if let Some(device) = properties(resource).and_then(|found| found.block_device.as_ref())
            && !may_be_on(dir, device, resources)
        {
            let message = format!("{device} is not on {on}, so \"{method}\" fencing does not protect it");
            m.risk(
                &catalog::UNFENCED_STORAGE,
                &resource.span,
                message,
                "this is safe only if each node has its own copy of this disk",
            );
        }
    }
}

/// Guesses from its name whether `device` can be backed by a device under the given prefix. That is
/// the case for such a device itself, for a volume of one of the group's volume groups, and for a
/// tag or mapper name, which reveals nothing.
fn may_be_on(dir: &str, device: &str, resources: &[RawResource]) -> bool {
    let mut prefixes = resources.iter().filter_map(|resource| properties(resource)?.device_prefix.as_ref());
    let mapped = [dir, "/dev/mapper/", "/dev/disk/"].iter().any(|dir| device.starts_with(dir));
    mapped || !device.starts_with('/') || prefixes.any(|prefix| device.starts_with(prefix))
}

fn properties(resource: &RawResource) -> Option<&Properties> {
    Some(resource.kind.as_ref()?.properties())
}

/// Returns whether a resource is storage that "rbd" fencing protects: a writable Ceph image.
fn is_image(resource: &RawResource) -> bool {
    properties(resource).is_some_and(|found| found.own_fence == Some(Fence::Rbd))
}

/// Returns the first resource that writes to exclusive storage, and what it does with it.
fn exclusive(resources: &[RawResource]) -> Option<(&RawResource, &String)> {
    resources.iter().find_map(|resource| match properties(resource).map(|found| &found.storage) {
        Some(Storage::Exclusive(action)) => Some((resource, action)),
        Some(_) => None,
        None => Some((resource, resource.likely_storage.as_ref()?)),
    })
}

fn likely_exclusive(resources: &[RawResource]) -> Option<(&RawResource, &String)> {
    resources.iter().find_map(|resource| match &properties(resource)?.storage {
        Storage::LikelyExclusive(action) => Some((resource, action)),
        _ => None,
    })
}

/// Returns the first writable network storage, if the group has a resource that might write to it.
fn shared(resources: &[RawResource]) -> Option<(&RawResource, &String)> {
    let has_writer = resources.iter().filter_map(properties).any(|found| found.writes_files);
    resources.iter().find_map(|resource| match &properties(resource)?.storage {
        Storage::Shared(device) if has_writer => Some((resource, device)),
        _ => None,
    })
}

/// Returns the first resource that is replicated between nodes, and a description of it.
fn replicated(resources: &[RawResource]) -> Option<(&RawResource, &String)> {
    resources.iter().find_map(|resource| match &properties(resource)?.storage {
        Storage::Replicated(description) => Some((resource, description)),
        _ => None,
    })
}
