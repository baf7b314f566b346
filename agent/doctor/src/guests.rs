//! Whether guests of libvirt could migrate from this node: the libvirts of the others must answer it, without a question.

use std::{thread, time::Duration};

use super::Finding;
use baton_config::Config;
use baton_resources::libvirt;

/// A way that works answers within a second or two.
const ANSWER_LIMIT: Duration = Duration::from_secs(10);

pub(super) fn findings(config: &Config) -> Vec<Finding> {
    let targets = libvirt::targets(config);
    // All at once: one that does not answer takes its time.
    thread::scope(|scope| {
        let asked: Vec<_> = targets
            .iter()
            .map(|(uri, node)| (uri, node, scope.spawn(|| libvirt::name_there(uri, ANSWER_LIMIT))))
            .collect();
        let told = |(uri, node, asked): (&String, &String, thread::ScopedJoinHandle<'_, std::io::Result<String>>)| {
            let thing = format!("live migration to {node}");
            match asked.join() {
                Ok(Ok(name)) => Finding::good(thing, format!("libvirt responds with host name {name}")),
                Ok(Err(error)) => Finding::doubtful(
                    thing,
                    format!("guests cannot migrate to this node: {error}"),
                    format!("make sure that `virsh --connect '{uri}' hostname` works as root without a prompt"),
                ),
                Err(_) => Finding::doubtful(thing, "the libvirt check crashed", "see the error on standard error"),
            }
        };
        asked.into_iter().map(told).collect()
    })
}
