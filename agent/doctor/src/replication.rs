//! What DRBD calls when a peer is gone: each program more is waited for by a failover.

use std::{fs, path::Path};

use super::Finding;
use baton_config::{Config, Kind};

const HELPER: &str = "/sys/module/drbd/parameters/usermode_helper";
const OURS: &str = "baton-drbd-helper";

pub(super) fn findings(config: &Config) -> Vec<Finding> {
    let mine = config.shared.groups.values().filter(|group| group.nodes.contains(&config.this.id));
    let replicates = mine.flat_map(|group| &group.resources).any(|resource| matches!(resource.kind, Kind::Drbd(_)));
    // Until the module is loaded nothing can be said.
    let helper = fs::read_to_string(HELPER).ok().filter(|_| replicates);
    // The kernel adds one line's end; a second one is part of the name.
    let name = |text: &str| text.strip_suffix('\n').unwrap_or(text).to_owned();
    helper.map(|helper| judge(&name(&helper), |path| path.exists())).into_iter().collect()
}

fn judge(helper: &str, exists: impl Fn(&Path) -> bool) -> Finding {
    let (thing, path) = ("DRBD helper", Path::new(helper));
    let next = "set DRBD's `usermode_helper` to baton-drbd-helper; see docs/reference/resources/drbd.md";
    if path.file_name().is_none_or(|name| name != OURS) {
        let cause =
            format!("after a node failure, DRBD calls Baton through {helper} and a shell, which delays the failover");
        return Finding::doubtful(thing, cause, next);
    }
    if exists(path) {
        Finding::good(thing, "DRBD calls Baton directly")
    } else {
        Finding::bad(thing, format!("{helper} does not exist, so DRBD suspends I/O when it loses its peer"), next)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Verdict;

    #[test]
    fn a_helper_that_is_missing_is_worse_than_a_slow_one() {
        let verdict = |helper, there| judge(helper, |_| there).verdict;
        assert_eq!(verdict("/usr/bin/baton-drbd-helper", true), Verdict::Good);
        assert_eq!(verdict("/usr/bin/baton-drbd-helper", false), Verdict::Bad);
        // What a careless `echo` writes.
        assert_eq!(verdict("/usr/bin/baton-drbd-helper\n", true), Verdict::Doubtful);
        assert_eq!(verdict("/sbin/drbdadm", true), Verdict::Doubtful);
    }
}
