//! Tries the kernel features that only some configurations use.

use baton_netlink::{conntrack, rule};
use rustix::{net::AddressFamily, process::geteuid};

use super::Finding;

const SUBJECT: &str = "kernel options";

pub(super) fn findings() -> Vec<Finding> {
    if !geteuid().is_root() {
        return vec![Finding::good(SUBJECT, "not checked, because that needs root")];
    }
    let rules = |family: AddressFamily| rule::try_list(family.as_raw() as u8).err().map(|error| error.to_string());
    // docs/reference/support-matrix.md has the same list.
    evaluate([
        ("tracking connections without polling", "CONFIG_CGROUP_BPF", baton_recovery::find_polling_reason()),
        (
            "draining connections behind NAT",
            "CONFIG_NF_CT_NETLINK",
            conntrack::try_list().err().map(|it| it.to_string()),
        ),
        ("IPv4 routing rules and BIRD", "CONFIG_IP_MULTIPLE_TABLES", rules(AddressFamily::INET)),
        ("IPv6 routing rules and BIRD", "CONFIG_IPV6_MULTIPLE_TABLES", rules(AddressFamily::INET6)),
    ])
}

/// Each trial has a feature, its option, and the reason why it has failed.
fn evaluate<'a>(trials: impl IntoIterator<Item = (&'a str, &'a str, Option<String>)>) -> Vec<Finding> {
    let mut found = Vec::new();
    for (feature, option, failure) in trials {
        if let Some(failure) = failure {
            let next =
                format!("if you need this feature, run the agent outside a container, on a kernel with {option}");
            found.push(Finding::note(SUBJECT, format!("not available: {feature} ({failure})"), next));
        }
    }
    if found.is_empty() { vec![Finding::good(SUBJECT, "all optional features work")] } else { found }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_feature_that_has_failed_is_named_with_its_cause_and_option() {
        let found = evaluate([("draining", "CONFIG_A", None), ("tracking", "CONFIG_B", Some("no cgroup".to_owned()))]);
        let text = format!("{found:?}");
        assert!(
            text.contains("tracking (no cgroup)") && text.contains("CONFIG_B") && !text.contains("CONFIG_A"),
            "{text}"
        );
    }
}
