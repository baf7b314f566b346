//! Load generators for a service behind a VIP. They use real sockets in the client's namespace and
//! account for every request.
//!
//! - [`http`] sends requests on persistent connections and opens new ones at a steady rate.
//! - [`bulk`] transfers and verifies large amounts of data.
//! - [`idle`] upgrades connections and leaves them idle.
//! - [`reconnect`] measures how long clients take to notice a failover and reconnect.
//! - [`udp`] sends requests over flows of one socket each.
//! - [`server`] responds with the index of its node, and [`proxy`] puts HAProxy in front of it.
//! - [`stage`] combines the servers and proxies with a cluster.
//!
//! The HTTP client logs [`record::Record`]s, from which a [`report::Report`] is computed for any
//! time window.

pub mod bulk;
pub mod http;
pub mod idle;
mod message;
pub mod netstat;
pub mod pattern;
pub mod proxy;
pub mod reconnect;
pub mod record;
pub mod report;
pub mod server;
pub mod session;
pub mod stage;
pub mod udp;

/// Reads from a stream and retries on EINTR, which the kernel may return for a read with a timeout.
fn receive(stream: &mut impl std::io::Read, buffer: &mut [u8]) -> std::io::Result<usize> {
    loop {
        match stream.read(buffer) {
            Err(error) if error.kind() == std::io::ErrorKind::Interrupted => {}
            done => return done,
        }
    }
}

/// Raises the soft limit on open files to the hard limit, because a load holds thousands of
/// sockets. Also enlarges the descriptor table, whose growth would stall the clients and servers.
pub fn raise_file_limit() -> std::io::Result<()> {
    use rustix::process::{Resource, getrlimit, setrlimit};
    let mut limit = getrlimit(Resource::Nofile);
    limit.current = limit.maximum;
    setrlimit(Resource::Nofile, limit)?;
    baton_host::descriptors::reserve(16_384)
}
