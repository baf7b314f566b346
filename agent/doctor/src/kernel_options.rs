//! Compares the kernel's build options with those of the features that cannot be tried without side
//! effects, such as enabling connection tracking.

use std::{fs, io};

use flate2::read::GzDecoder;

use super::Finding;

/// Each feature with its options. docs/reference/support-matrix.md has the same list.
const FEATURES: [(&str, &[&str]); 3] = [
    ("tracking connections without polling", &["CONFIG_CGROUP_BPF"]),
    ("draining connections behind NAT", &["CONFIG_NF_CT_NETLINK"]),
    ("routing rules and BIRD", &["CONFIG_IP_MULTIPLE_TABLES", "CONFIG_IPV6_MULTIPLE_TABLES"]),
];
const SUBJECT: &str = "kernel options";

pub(super) fn findings() -> Vec<Finding> {
    let installed = format!("/boot/config-{}", rustix::system::uname().release().to_string_lossy());
    let embedded = fs::File::open("/proc/config.gz").and_then(|file| io::read_to_string(GzDecoder::new(file)));
    match embedded.or_else(|_| fs::read_to_string(&installed)) {
        Ok(text) => evaluate(&text),
        Err(_) => {
            vec![Finding::good(SUBJECT, format!("not checked, because /proc/config.gz and {installed} cannot be read"))]
        }
    }
}

fn evaluate(text: &str) -> Vec<Finding> {
    let is_set = |option: &str| text.lines().any(|line| matches!(line.strip_prefix(option), Some("=y" | "=m")));
    let mut found = Vec::new();
    for (feature, options) in FEATURES {
        for option in options.iter().filter(|option| !is_set(option)) {
            let cause = format!("{option} is not set, and is needed for {feature}");
            found.push(Finding::doubtful(
                SUBJECT,
                cause,
                "if you need this feature, use a kernel that is built with it",
            ));
        }
    }
    if found.is_empty() { vec![Finding::good(SUBJECT, "the options of all features are set")] } else { found }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_missing_option_is_reported_and_documented() {
        let options = || FEATURES.iter().flat_map(|(_, options)| *options);
        for missing in options() {
            let line =
                |option| if option == missing { format!("# {option} is not set\n") } else { format!("{option}=m\n") };
            let found = evaluate(&options().map(line).collect::<String>());
            assert!(found.len() == 1 && found[0].cause.starts_with(&format!("{missing} is not set")), "{missing}");
            assert!(include_str!("../../../docs/reference/support-matrix.md").contains(&format!("`{missing}`")));
        }
    }
}
