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
    let (thing, path) = ("DRBD's helper", Path::new(helper));
    let next =
        "docs/reference/resources/drbd.md, \"DRBD's configuration\", has three commands that have it ask Baton itself";
    if path.file_name().is_none_or(|name| name != OURS) {
        let cause =
            format!("after a node's death DRBD asks by way of {helper} and a shell, and the next owner waits for both");
        return Finding::doubtful(thing, cause, next);
    }
    if exists(path) {
        Finding::good(thing, "DRBD asks Baton itself")
    } else {
        Finding::bad(thing, format!("{helper} is not there: DRBD can ask nobody, and writes freeze"), next)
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
