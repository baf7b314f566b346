//! Waits for a process to become ready, through sd_notify(3), a TCP port or a command.

use std::{io, io::IoSliceMut, mem::MaybeUninit, os::linux::net::SocketAddrExt as _, time::Duration};

use rustix::net::{
    RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SocketAddrUnix, bind, recvmsg, sockopt::set_socket_passcred,
};
use tokio::{
    io::Interest,
    net::{TcpStream, UnixDatagram},
    time::{sleep, timeout},
};

use crate::command_runner::CommandRunner;
use baton_host::process::ExitReason;

const CONNECT_INTERVAL: Duration = Duration::from_millis(20);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
const COMMAND_INTERVAL: Duration = Duration::from_millis(200);
const COMMAND_TIMEOUT: Duration = Duration::from_secs(10);
/// A notification has only a few lines.
const MESSAGE_BYTES_MAX: usize = 4 << 10;

/// The socket on which a process reports that it is ready.
#[derive(Debug)]
pub struct NotifySocket {
    socket: std::os::unix::net::UnixDatagram,
    /// The value of `NOTIFY_SOCKET`.
    pub address: String,
}

impl NotifySocket {
    /// Creates a socket in the abstract namespace, because other users cannot access the run
    /// directory.
    ///
    /// # Errors
    /// The socket cannot be created or bound.
    pub fn new() -> io::Result<Self> {
        let socket = std::os::unix::net::UnixDatagram::unbound()?;
        // Let the kernel choose an unused name (autobind in unix(7)). Any user could take a
        // predictable name first.
        bind(&socket, &SocketAddrUnix::new_unnamed())?;
        let address = socket.local_addr()?;
        let name = address.as_abstract_name().ok_or(io::ErrorKind::AddrNotAvailable)?;
        let address = format!("@{}", String::from_utf8_lossy(name));
        socket.set_nonblocking(true)?;
        // Any user can send to the socket, so request the sender's credentials.
        set_socket_passcred(&socket, true)?;
        Ok(Self { socket, address })
    }

    /// Waits for `READY=1` from root or from the process's user.
    ///
    /// # Errors
    /// Receiving fails.
    pub async fn ready(self, user: Option<u32>) -> io::Result<()> {
        let socket = UnixDatagram::from_std(self.socket)?;
        loop {
            let (message, sender) = socket.async_io(Interest::READABLE, || receive(&socket)).await?;
            let trusted = sender.is_some_and(|uid| uid == 0 || Some(uid) == user);
            if trusted && message.split(|b| *b == b'\n').any(|line| line == b"READY=1") {
                return Ok(());
            }
        }
    }
}

fn receive(socket: &UnixDatagram) -> io::Result<(Vec<u8>, Option<u32>)> {
    let mut bytes = [0; MESSAGE_BYTES_MAX];
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmCredentials(1))];
    let mut control = RecvAncillaryBuffer::new(&mut space);
    let got = recvmsg(socket, &mut [IoSliceMut::new(&mut bytes)], &mut control, RecvFlags::DONTWAIT)?;
    let sender = control.drain().find_map(|message| match message {
        RecvAncillaryMessage::ScmCredentials(credentials) => Some(credentials.uid.as_raw()),
        _ => None,
    });
    Ok((bytes.get(..got.bytes).unwrap_or_default().to_vec(), sender))
}

/// Waits until a port accepts a connection. Stores the reason for each failed attempt in
/// `last_error`.
pub async fn wait_for_port(address: &str, last_error: &mut String) {
    loop {
        match timeout(CONNECT_TIMEOUT, TcpStream::connect(address)).await {
            Ok(Ok(_)) => return,
            Ok(Err(e)) => *last_error = format!("{address}: {e}"),
            Err(_) => *last_error = format!("no response from {address} within {CONNECT_TIMEOUT:?}"),
        }
        sleep(CONNECT_INTERVAL).await;
    }
}

/// Waits until a command exits with 0. Stores the reason for each failed attempt in `last_error`.
pub async fn wait_for_command(
    caller: &CommandRunner,
    argv: &[String],
    environment: &[(String, String)],
    last_error: &mut String,
) {
    loop {
        match timeout(COMMAND_TIMEOUT, caller.call(argv.to_vec(), environment.to_vec())).await {
            Ok(Ok(outcome)) if outcome.ended == ExitReason::Code(0) => return,
            Ok(Ok(outcome)) => *last_error = outcome.describe(),
            Ok(Err(e)) => *last_error = e.to_string(),
            Err(_) => *last_error = format!("no response within {COMMAND_TIMEOUT:?}"),
        }
        sleep(COMMAND_INTERVAL).await;
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::net::{SocketAddr, UnixDatagram as Datagram};

    use super::*;

    #[tokio::test]
    async fn notify_socket_name_cannot_be_squatted() {
        let taken = |n| SocketAddr::from_abstract_name(format!("baton/notify/{}/{n}", std::process::id())).unwrap();
        let _taken: Vec<_> = (0..64).map(|n| Datagram::bind_addr(&taken(n))).collect();
        let [one, other] = [NotifySocket::new().unwrap(), NotifySocket::new().unwrap()];
        assert_ne!(one.address, other.address);
        let name = one.address.strip_prefix('@').unwrap();
        let sender = Datagram::unbound().unwrap();
        sender.send_to_addr(b"STATUS=up\nREADY=1", &SocketAddr::from_abstract_name(name).unwrap()).unwrap();
        timeout(COMMAND_TIMEOUT, one.ready(None)).await.unwrap().unwrap();
    }
}
