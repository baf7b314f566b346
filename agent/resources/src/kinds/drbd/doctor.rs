//! Checks the helper that DRBD calls when it loses a peer. Every additional process delays a
//! failover.

use std::{fs, path::Path};

use super::config::Drbd;
use crate::Finding;
use baton_config::Config;

const HELPER_PARAMETER: &str = "/sys/module/drbd/parameters/usermode_helper";
const BATON_HELPER: &str = "baton-drbd-helper";

pub(super) fn findings(config: &Config) -> Vec<Finding> {
    let local_groups = config.shared.groups.values().filter(|group| group.nodes.contains(&config.this.id));
    let replicates =
        local_groups.flat_map(|group| &group.resources).any(|resource| resource.kind.get::<Drbd>().is_some());
    if !replicates {
        return Vec::new();
    }
    // The parameter does not exist until the module is loaded.
    let helper = fs::read_to_string(HELPER_PARAMETER).ok();
    // The kernel appends one newline. A second one is part of the value.
    let name = |text: &str| text.strip_suffix('\n').unwrap_or(text).to_owned();
    helper.map(|helper| check_helper(&name(&helper), |path| path.exists())).into_iter().collect()
}

fn check_helper(helper: &str, exists: impl Fn(&Path) -> bool) -> Finding {
    let subject = "DRBD helper";
    let path = Path::new(helper);
    let remedy = "set DRBD's `usermode_helper` to baton-drbd-helper; see docs/reference/resources/drbd.md";
    if path.file_name().is_none_or(|name| name != BATON_HELPER) {
        let cause =
            format!("after a node failure, DRBD calls Baton through {helper} and a shell, which delays the failover");
        return Finding::doubtful(subject, cause, remedy);
    }
    if exists(path) {
        Finding::good(subject, "DRBD calls Baton directly")
    } else {
        Finding::bad(subject, format!("{helper} does not exist, so DRBD suspends I/O when it loses its peer"), remedy)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Verdict;

    #[test]
    fn missing_helper_fails_and_indirect_helper_warns() {
        let verdict = |helper, installed| check_helper(helper, |_| installed).verdict;
        assert_eq!(verdict("/usr/bin/baton-drbd-helper", true), Verdict::Good);
        assert_eq!(verdict("/usr/bin/baton-drbd-helper", false), Verdict::Bad);
        // `echo` without `-n` writes this value.
        assert_eq!(verdict("/usr/bin/baton-drbd-helper\n", true), Verdict::Doubtful);
        assert_eq!(verdict("/sbin/drbdadm", true), Verdict::Doubtful);
    }
}
