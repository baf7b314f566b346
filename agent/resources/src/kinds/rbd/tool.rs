//! Builds the connection arguments of Ceph commands, and parses the output of `rbd lock list`.

use std::net::{IpAddr, SocketAddr};

use serde::Deserialize;

use super::config::Rbd;

/// The `rbd` command, which the next owner's fence runs (`fence.rs`).
pub const TOOL: &str = "/usr/bin/rbd";

/// How long `rbd` waits for the monitors.
pub const MONITORS_SECONDS: u64 = 5;

/// An entry of `rbd lock list`.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
pub struct Holder {
    /// The lock's cookie.
    pub id: String,
    /// The client's name, such as "client.4123".
    pub locker: String,
    /// The client's address.
    pub address: String,
}

/// Builds the common arguments of Ceph commands: monitors, user, and the timeout for the monitors
/// in seconds. The key is passed as a file, never on the command line.
pub fn connection_args(image: &Rbd, wait: u64) -> Vec<String> {
    let monitors: Vec<String> = image.monitors.iter().map(ToString::to_string).collect();
    let monitors = monitors.join(",");
    let user = format!("client.{}", image.user);
    let keyring = image.keyring.display().to_string();
    let wait = format!("--client_mount_timeout={wait}");
    let args = ["--conf", "/dev/null", "-m", &monitors, "--name", &user, "--keyring", &keyring, &wait];
    args.map(str::to_owned).to_vec()
}

/// Returns whether a monitor list ("192.0.2.1:6789,192.0.2.2:6789") belongs to the image's cluster,
/// because another cluster may have an image with the same name. One shared address is enough.
/// Ports are ignored, because the configured protocol version may have changed.
pub fn is_same_cluster(monitors: &str, image: &Rbd) -> bool {
    let plain = |m: &str| m.trim_matches(['[', ']']).parse::<IpAddr>().ok();
    let address = |m: &str| m.parse::<SocketAddr>().map(|a| a.ip()).ok().or_else(|| plain(m));
    monitors.split(',').filter_map(address).any(|ip| image.monitors.iter().any(|m| m.ip() == ip))
}

/// Parses the output of `rbd lock list --format json`, which may also contain warnings.
pub fn holders(output: &str) -> Option<Vec<Holder>> {
    output.lines().find(|line| line.starts_with('[')).and_then(|line| serde_json::from_str(line).ok())
}

#[cfg(any(test, fuzzing))]
baton_parsers::parser!("rbd", |bytes| drop(holders(&baton_parsers::text(bytes))));

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rbd::sysfs::tests::spec;

    #[test]
    fn a_cluster_is_known_by_an_address_of_one_monitor() {
        let image = spec();
        for monitors in
            ["192.0.2.1:3300", "192.0.2.9:6789,192.0.2.1:6789", "192.0.2.1", "[2001:db8::1]:6789", "[2001:db8::1]"]
        {
            assert!(is_same_cluster(monitors, &image), "{monitors}");
        }
        for monitors in ["192.0.2.9:3300", "192.0.2.11:3300", "", "mon1"] {
            assert!(!is_same_cluster(monitors, &image), "{monitors}");
        }
    }

    #[test]
    fn holders_are_parsed_despite_warnings() {
        let holder = r#"[{"id":"auto 18446462598732840961","locker":"client.4107","address":"192.0.2.1:0/404934738"}]"#;
        let found = holders(&format!("did not load config file, using default settings.\n{holder}\n")).unwrap();
        assert_eq!(found[0].address, "192.0.2.1:0/404934738");
        assert_eq!((holders("[]\n"), holders("rbd: error\n")), (Some(Vec::new()), None));
    }
}
