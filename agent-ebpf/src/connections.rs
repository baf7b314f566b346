//! The records that the connection tracker shares with user space.
//!
//! The tracker is a separate object whose maps are never pinned, so these layouts may change in any
//! release.

/// The size of the ring buffer, which holds about 21,000 events.
pub const RING_BYTES: u32 = 1 << 20;

/// The index of the cookie of the agent's network namespace in the `TRACKER` array.
pub const NETNS_COOKIE: u32 = 0;
/// The index of the number of events that did not fit into the ring buffer.
pub const LOST_EVENTS: u32 = 1;

/// A TCP connection of a VIP was established or closed. Addresses are in network byte order, with
/// IPv4 as ::ffff:a.b.c.d. Ports are in host byte order.
#[derive(Clone, Copy, Debug)]
#[repr(C)]
pub struct ConnectionEvent {
    pub vip: [u32; 4],
    pub client: [u32; 4],
    pub vip_port: u16,
    pub client_port: u16,
    /// 1 if the connection was established, and 0 if it was closed.
    pub established: u32,
}
