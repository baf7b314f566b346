//! Notifications to the service manager; see sd_notify(3).
//!
//! The `sd-notify` crate (0.5) cannot send to an abstract socket address, and its type for
//! `EXTEND_TIMEOUT_USEC` ends at 71 minutes.

use std::{
    env,
    ffi::OsStr,
    io,
    os::{
        linux::net::SocketAddrExt as _,
        unix::{
            ffi::OsStrExt as _,
            net::{SocketAddr, UnixDatagram},
        },
    },
    time::Duration,
};

use tracing::warn;

/// Reports that the start has succeeded.
pub(super) fn ready() {
    if let Some(Err(error)) = env::var_os("NOTIFY_SOCKET").map(|address| notify(&address, "READY=1")) {
        warn!(%error, "cannot report the start to the service manager");
    }
}

/// Extends the stop timeout to cover an orderly stop. Otherwise systemd would kill the agent after
/// `TimeoutStopSec=`, and its resources would keep running while another node starts them.
pub(super) fn stopping(timeout: Duration) {
    let Some(address) = env::var_os("NOTIFY_SOCKET") else { return };
    let text = format!("STOPPING=1\nEXTEND_TIMEOUT_USEC={}", timeout.as_micros());
    if let Err(error) = notify(&address, &text) {
        warn!(%error, "cannot extend the stop timeout; the service manager may kill the agent early");
    }
}

fn notify(address: &OsStr, text: &str) -> io::Result<()> {
    let address = match address.as_bytes().strip_prefix(b"@") {
        Some(name) => SocketAddr::from_abstract_name(name)?,
        None => SocketAddr::from_pathname(address)?,
    };
    UnixDatagram::unbound()?.send_to_addr(text.as_bytes(), &address).map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn path_and_abstract_socket_addresses_are_supported() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("notify");
        let name = format!("baton-manager-{}", std::process::id());
        let sockets = [
            (UnixDatagram::bind(&path).unwrap(), path.into_os_string()),
            (
                UnixDatagram::bind_addr(&SocketAddr::from_abstract_name(&name).unwrap()).unwrap(),
                format!("@{name}").into(),
            ),
        ];
        for (socket, address) in sockets {
            notify(&address, "STOPPING=1").unwrap();
            let mut bytes = [0; 32];
            let length = socket.recv(&mut bytes).unwrap();
            assert_eq!(&bytes[..length], b"STOPPING=1");
        }
    }
}
