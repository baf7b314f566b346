//! Ends HTTP connections between two requests. HAProxy has no command for that, but it closes a connection in
//! the normal way once its socket reports the end of the input.

use std::{
    collections::BTreeSet,
    mem,
    net::{IpAddr, Shutdown, TcpStream},
    os::fd::AsRawFd as _,
    time::{Duration, Instant},
};

use rustix::process::{PidfdGetfdFlags, pidfd_getfd};

use super::{launch::Running, runtime::RuntimeError};
use baton_haproxy::connections::{self, Connection, Protocol};

pub fn list(running: &Running) -> Result<Vec<Connection>, String> {
    Ok(connections::parse(&running.api().query(connections::COMMAND).map_err(RuntimeError::explain)?))
}

/// Whether the kernel gives access to the worker's sockets, which takes Linux 5.6 and `CAP_SYS_PTRACE`.
pub fn can_close(running: &Running) -> bool {
    // The permission is checked before the descriptor.
    let result = pidfd_getfd(&*running.worker, i32::MAX, PidfdGetfdFlags::empty());
    result.is_err_and(|error| error == rustix::io::Errno::BADF)
}

/// Returns the socket of a connection to one of the VIPs. Its descriptor may have been reused by now.
pub fn socket(running: &Running, client: &Connection, vips: &BTreeSet<IpAddr>) -> Option<TcpStream> {
    let socket = TcpStream::from(pidfd_getfd(&*running.worker, client.descriptor, PidfdGetfdFlags::empty()).ok()?);
    let is_same = socket.peer_addr().ok()?.port() == client.client_port?;
    (is_same && vips.contains(&socket.local_addr().ok()?.ip().to_canonical())).then_some(socket)
}

/// Which of the idle connections are closed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Selection {
    Http1,
    /// Those on which no request is likely to cross the close. Not every client would repeat it.
    Safest,
    All,
}

pub fn close(running: &Running, vips: &BTreeSet<IpAddr>, selection: Selection) -> Result<(), String> {
    let listed = Instant::now();
    for client in list(running)?.iter().filter(|client| client.is_idle) {
        let Some(socket) = socket(running, client, vips) else { continue };
        let is_selected = match selection {
            Selection::Http1 => client.protocol == Protocol::Http1,
            Selection::Safest => connections::is_good_time_to_close(quiet_for(&socket), listed.elapsed()),
            Selection::All => true,
        };
        if is_selected {
            // HAProxy sends no GOAWAY here. curl takes its TLS alert for a sign of life, but understands a plain FIN.
            let how = if client.protocol == Protocol::Http2 { Shutdown::Both } else { Shutdown::Read };
            // This fails only if the connection has ended.
            socket.shutdown(how).ok();
        }
    }
    Ok(())
}

/// Returns the time since data has last arrived, or zero if the kernel does not tell.
fn quiet_for(socket: &TcpStream) -> Duration {
    /// The position of `tcpi_last_data_recv` in `struct tcp_info`, in words of 32 bits.
    const LAST_DATA_RECEIVED: usize = 13;
    let mut info = [0_u32; LAST_DATA_RECEIVED + 1];
    let mut length = mem::size_of_val(&info) as libc::socklen_t;
    // SAFETY: The kernel writes at most `length` bytes to `info`, and both outlive the call.
    unsafe {
        libc::getsockopt(
            socket.as_raw_fd(),
            libc::IPPROTO_TCP,
            libc::TCP_INFO,
            info.as_mut_ptr().cast(),
            &raw mut length,
        );
    }
    Duration::from_millis(info[LAST_DATA_RECEIVED].into())
}
