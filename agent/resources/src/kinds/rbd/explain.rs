//! Explains the errors of the RBD driver, which reports only an errno.

use std::{
    io,
    net::{SocketAddr, TcpStream},
    time::Duration,
};

use super::config::Rbd;

/// The total timeout for connecting to the monitors.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);

/// Returns whether a retry may succeed. Monitors can come back, and the lock of a dead client is
/// eventually released.
pub fn is_transient(error: &io::Error) -> bool {
    matches!(error.raw_os_error(), Some(libc::ETIMEDOUT | libc::EROFS | libc::EBUSY | libc::EIO | libc::ECONNREFUSED))
}

/// Returns the cause and remedy of a failed mapping. May block for a second.
pub fn explain(spec: &Rbd, error: &io::Error) -> (String, String) {
    let name = spec.full_name();
    let user = format!("client.{}", spec.user);
    let (cause, remedy) = match error.raw_os_error() {
        Some(libc::ETIMEDOUT | libc::EIO | libc::ECONNREFUSED) => {
            return match unreachable_reason(&spec.monitors) {
                Some(reason) => (
                    format!("no Ceph monitor is reachable ({reason})"),
                    "check that the monitors are running and reachable from this machine".to_owned(),
                ),
                None => (
                    "the monitors accept connections, but the request timed out".to_owned(),
                    format!(
                        "check the Ceph quorum and OSDs with `ceph -s`, and the lock holder with `rbd lock ls {name}`"
                    ),
                ),
            };
        }
        Some(libc::EROFS) => {
            ("another client holds the exclusive lock", format!("find that client with `rbd status {name}`"))
        }
        Some(libc::EBUSY) => {
            ("the image was locked manually or by other software", format!("see `rbd lock ls {name}`"))
        }
        Some(libc::ENOENT) => ("no such pool, namespace, image or snapshot", format!("see `rbd ls -l {}`", spec.pool)),
        Some(libc::EACCES | libc::EPERM | libc::ENOKEY) => {
            let caps = "mon 'profile rbd' osd 'profile rbd'";
            (
                "Ceph denied access to this user",
                format!("check that `ceph auth get {user}` shows the capabilities {caps}"),
            )
        }
        Some(libc::ENXIO) => {
            let remedy = "disable the features listed in dmesg with `rbd feature disable`".to_owned();
            ("the image has features that this kernel does not support", remedy)
        }
        Some(libc::EINVAL) => {
            let remedy = format!("check dmesg, and enable the lock with `rbd feature enable {name} exclusive-lock`");
            ("the kernel rejected an option, or the image has no exclusive lock", remedy)
        }
        Some(libc::ESHUTDOWN) => (
            "this machine was blocklisted by fencing",
            "unmap its remaining images of this Ceph cluster (see `rbd device ls`)".to_owned(),
        ),
        _ => ("the kernel cannot map the image", "check dmesg".to_owned()),
    };
    (format!("{cause} ({error})"), remedy)
}

/// Returns the last connection error if no monitor is reachable, or `None` if one is.
fn unreachable_reason(monitors: &[SocketAddr]) -> Option<String> {
    let mut last = None;
    for monitor in monitors {
        match TcpStream::connect_timeout(monitor, CONNECT_TIMEOUT / u32::try_from(monitors.len()).unwrap_or(1)) {
            Ok(_) => return None,
            Err(error) => last = Some(format!("{monitor}: {error}")),
        }
    }
    last
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use super::*;

    #[test]
    fn listening_monitor_is_distinguished_from_an_unreachable_one() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        assert_eq!(unreachable_reason(&[address]), None);
        drop(listener);
        // A process that another test is spawning holds a copy of the socket until it calls exec.
        let gone = (0..1_000).find_map(|_| {
            unreachable_reason(&[address]).or_else(|| {
                std::thread::sleep(std::time::Duration::from_millis(10));
                None
            })
        });
        assert!(gone.unwrap().starts_with(&address.to_string()));
    }
}
