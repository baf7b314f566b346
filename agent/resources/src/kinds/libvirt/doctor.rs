//! Checks that libvirt guests can migrate from this node: libvirt on each other node must respond
//! without prompting.

use std::{thread, time::Duration};

use super::migration;
use crate::Finding;
use baton_config::Config;

/// A working connection responds within one or two seconds.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);

pub(super) fn findings(config: &Config) -> Vec<Finding> {
    let targets = migration::targets(config);
    // Probe concurrently, because each unreachable node takes the whole timeout.
    thread::scope(|scope| {
        let probes: Vec<_> = targets
            .iter()
            .map(|(uri, node)| (uri, node, scope.spawn(|| migration::remote_hostname(uri, RESPONSE_TIMEOUT))))
            .collect();
        let to_finding =
            |(uri, node, probes): (&String, &String, thread::ScopedJoinHandle<'_, std::io::Result<String>>)| {
                let subject = format!("live migration to {node}");
                match probes.join() {
                    Ok(Ok(name)) => Finding::good(subject, format!("libvirt responds with host name {name}")),
                    Ok(Err(error)) => Finding::doubtful(
                        subject,
                        format!("guests cannot migrate to this node: {error}"),
                        format!("make sure that `virsh --connect '{uri}' hostname` works as root without a prompt"),
                    ),
                    Err(_) => {
                        Finding::doubtful(subject, "the libvirt check crashed", "see the error on standard error")
                    }
                }
            };
        probes.into_iter().map(to_finding).collect()
    })
}
