//! `kind = "drbd"`: a replicated block device that is primary only on the owner.

use std::net::IpAddr;

use serde::Serialize;

use crate::{BuildContext, Finding, Kind, ReplicaHolder, Resource, ResourceInfo, requirements::Requirement};
use baton_config::{
    Config, Fence,
    kind::{Diagnostics, Exclusive, KindConfig, Located, Properties, Storage, Table},
};

/// The kernel's limit (`ctx_resource_name` in linux/drbd_genl.h), including the final NUL.
const NAME_BYTES_MAX: usize = 128;

/// The configuration keys of a DRBD resource.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Drbd {
    /// The name of the resource in DRBD's configuration.
    pub resource: String,
}

impl KindConfig for Drbd {
    fn parse(t: &mut Table<'_, '_>, m: &mut Diagnostics<'_>) -> Option<Self> {
        let resource =
            t.required(m, "resource", "set the resource name from drbd.conf(5), such as `resource = \"r0\"`")?;
        check(&resource, m).then_some(Self { resource: resource.value })
    }

    fn properties(&self) -> Properties {
        let description = format!("DRBD resource \"{}\"", self.resource);
        let storage = Storage::Replicated(description.clone());
        let exclusive = Exclusive::Always(description);
        Properties {
            own_fence: Some(Fence::Drbd),
            replicates: true,
            ..Properties::new(storage, exclusive, Some(self.resource.clone()))
        }
    }

    fn guess_storage(_t: &Table<'_, '_>) -> Option<String> {
        Some("writes to a replicated disk".to_owned())
    }
}

impl Kind for Drbd {
    fn build(&self, info: &ResourceInfo, context: &BuildContext<'_>) -> Box<dyn Resource> {
        Box::new(super::Drbd::new(info, self.clone(), context.notifier))
    }

    fn requirements(&self) -> Vec<Requirement> {
        vec![Requirement::Executable(super::DRBDADM.into())]
    }

    fn replication_ports(&self) -> std::collections::BTreeSet<u16> {
        super::check::ports(&self.resource)
    }

    fn validate(config: &Config) -> (Vec<String>, Vec<String>) {
        super::check::validate_local(config)
    }

    fn diagnose(config: &Config) -> Vec<Finding> {
        super::doctor::findings(config)
    }

    fn find_replica(config: &Config, volume: &str, peer: Option<IpAddr>) -> Option<Result<ReplicaHolder, String>> {
        if let Some(peer) = peer
            && super::peer::is_outsider(&config.this.run_dir, volume, peer)
        {
            return Some(Ok(ReplicaHolder::Outsider(peer)));
        }
        let found = super::find_peer(&config.shared, config.this.id, volume, peer);
        Some(found.map(|(group, node)| ReplicaHolder::Node { group, node }))
    }
}

fn check(resource: &Located<String>, m: &mut Diagnostics<'_>) -> bool {
    let name = resource.value.as_str();
    // Accept only what drbdadm(8) parses as a single resource, not as a list, a volume or an
    // option.
    let plain = |c: char| c.is_ascii_alphanumeric() || "-_.".contains(c);
    if !name.is_empty()
        && name != "all"
        && !name.starts_with('-')
        && name.chars().all(plain)
        && name.len() < NAME_BYTES_MAX
    {
        return true;
    }
    let message = format!("invalid DRBD resource name \"{}\"", name.escape_debug());
    m.error(
        &resource.span,
        message,
        "use the name of one `resource` in /etc/drbd.d/*.res, such as `resource = \"r0\"`",
    );
    false
}
