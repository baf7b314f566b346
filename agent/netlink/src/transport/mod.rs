//! Netlink I/O.
//!
//! ```text
//! links, addresses, routes, rules, filters ─► rtnetlink ─► connection ─┐
//! the failover path ─────────────────────────► batch ──────────────────┼─► NetlinkSocket
//! sock_diag, conntrack, DRBD ────────────────► netlink-packet-* ───────┘
//! ```
//!
//! Requests are synchronous. The kernel executes them inside sendmsg(2) and has queued its response
//! when the call returns, and a receive timeout bounds the reads. The call itself may wait for the
//! kernel's rtnl lock, for as long as another process holds it.

pub mod batch;
pub(crate) mod connection;
pub(crate) mod sanitize;
pub(crate) mod subscription;
pub(crate) mod wire;

use std::{fmt, ops::Range, time::Duration};

use netlink_packet_core::{Emitable, NLM_F_ACK_TLVS, NLM_F_DUMP, NLM_F_DUMP_INTR};
use netlink_sys::{Socket, SocketAddr};
use rustix::{
    io::{Errno, retry_on_intr},
    net::{RecvFlags, SendFlags, recv, send, sockopt},
};

use self::{batch::Batch, wire::Message};
use crate::error::{NetlinkError, setup_error};

const RESPONSE_TIMEOUT_MS: u64 = 250;
/// The maximum number of requests per sendmsg(2), which bounds the number of queued refusals.
const BATCH_MAX: usize = 1024;
/// Ample room for [`BATCH_MAX`] refusals. The kernel accounts about 1 KiB for each.
const RECEIVE_QUEUE_BYTES: usize = 4 << 20;
/// sendmsg(2) refuses datagrams that are larger than the send queue.
const SEND_QUEUE_BYTES: usize = 1 << 20;
/// The kernel sends dumps in datagrams of at most 32 KiB.
const BUFFER_BYTES: usize = 64 << 10;
/// The maximum number of datagrams in one response.
const READS_MAX: usize = 1 << 16;
const DUMP_ATTEMPTS: usize = 4;
/// `rtnetlink` numbers its requests on the same socket from 1.
const FIRST_SEQUENCE: u32 = 1 << 31;
const NLMSG_ERROR: u16 = libc::NLMSG_ERROR as u16;
const NLMSG_DONE: u16 = libc::NLMSG_DONE as u16;
const NLMSGERR_ATTR_MSG: u16 = 1;

/// A blocking netlink socket of any protocol.
pub(crate) struct NetlinkSocket {
    socket: Socket,
    sequence: u32,
    buffer: Vec<u8>,
}

impl fmt::Debug for NetlinkSocket {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.socket.fmt(f)
    }
}

impl NetlinkSocket {
    fn new(socket: Socket) -> Self {
        Self { socket, sequence: FIRST_SEQUENCE, buffer: vec![0; BUFFER_BYTES] }
    }

    /// Opens a request socket in the calling thread's network namespace.
    pub(crate) fn open(protocol: i32) -> Result<Self, NetlinkError> {
        let socket = Socket::new(protocol).map_err(setup_error("the netlink socket"))?;
        socket.connect(&SocketAddr::new(0, 0)).map_err(setup_error("the netlink socket's peer"))?;
        socket.set_cap_ack(true).map_err(setup_error("NETLINK_CAP_ACK"))?;
        socket.set_ext_ack(true).map_err(setup_error("NETLINK_EXT_ACK"))?;
        // The kernel filters dumps only with strict checking (Linux 4.20). Callers also filter.
        if socket.set_netlink_strict_chk(true).is_err() {
            tracing::debug!("this kernel does not filter dumps");
        }
        set_receive_queue(&socket, RECEIVE_QUEUE_BYTES)?;
        sockopt::set_socket_send_buffer_size_force(&socket, SEND_QUEUE_BYTES)
            .or_else(|_| sockopt::set_socket_send_buffer_size(&socket, SEND_QUEUE_BYTES))
            .map_err(setup_error("the netlink send queue"))?;
        sockopt::set_socket_timeout(&socket, sockopt::Timeout::Recv, Some(Duration::from_millis(RESPONSE_TIMEOUT_MS)))
            .map_err(setup_error("the netlink receive timeout"))?;
        Ok(Self::new(socket))
    }

    /// See [`crate::RequestSocket::transact`].
    pub(crate) fn transact(
        &mut self,
        batch: &mut Batch,
        range: Range<usize>,
        mut refused: impl FnMut(usize, Errno, &str),
    ) -> Result<(), NetlinkError> {
        let end = range.end.min(batch.len());
        for from in (range.start..end).step_by(BATCH_MAX) {
            let to = end.min(from + BATCH_MAX);
            let first = self.take_sequences(to - from);
            self.send(batch.stamp(from, to, first)?)?;
            self.read_until(|message| {
                let position = from + message.sequence_number().wrapping_sub(first) as usize;
                if message.message_type() != NLMSG_ERROR || position >= to {
                    return false;
                }
                if let (Some(errno), Some(tag)) = (error_code(message), batch.tag(position)) {
                    refused(tag, errno, &error_text(message));
                }
                position + 1 == to
            })?;
        }
        Ok(())
    }

    /// Sends requests in one datagram, and returns the first refusal. nfnetlink does not acknowledge the
    /// end of a transaction, but has queued all refusals when the call returns.
    pub(crate) fn send_transaction(&mut self, batch: &mut Batch, object: &str) -> Result<(), NetlinkError> {
        let first = self.take_sequences(batch.len());
        self.send(batch.stamp(0, batch.len(), first)?)?;
        let mut result = Ok(());
        loop {
            let length = match recv(&self.socket, &mut self.buffer[..], RecvFlags::DONTWAIT) {
                Ok((length, _)) => length,
                Err(Errno::AGAIN) => return result,
                Err(errno) => return Err(NetlinkError::Transport { action: "receive", errno }),
            };
            for message in wire::messages(&self.buffer[..length]) {
                let is_ours = (message.sequence_number().wrapping_sub(first) as usize) < batch.len();
                if is_ours
                    && result.is_ok()
                    && let Some(errno) = error_code(&message)
                {
                    let detail = error_text(&message);
                    result = Err(NetlinkError::Refused { action: "change", object: object.to_owned(), errno, detail });
                }
            }
        }
    }

    /// Sends a request and returns the payload of its response. `object` appears in errors.
    pub(crate) fn get(&mut self, kind: u16, body: &impl Emitable, object: &str) -> Result<Vec<u8>, NetlinkError> {
        let mut payload = Vec::new();
        let request = self.encode(kind, 0, body)?;
        self.exchange(&request, "find", object, |message| payload = message.payload().to_vec())?;
        Ok(payload)
    }

    /// Calls `visit` with the type and payload of each message of a dump, without buffering them.
    /// Returns whether the dump was interrupted by a change, and may be inconsistent.
    pub(crate) fn dump(
        &mut self,
        kind: u16,
        body: &impl Emitable,
        object: &str,
        mut visit: impl FnMut(u16, &[u8]),
    ) -> Result<bool, NetlinkError> {
        let request = self.encode(kind, NLM_F_DUMP, body)?;
        self.exchange(&request, "list", object, |message| {
            if !is_final(message) {
                visit(message.message_type(), message.payload());
            }
        })
    }

    fn encode(&mut self, kind: u16, flags: u16, body: &impl Emitable) -> Result<Vec<u8>, NetlinkError> {
        let mut batch = Batch::new();
        batch.push(kind, flags, body, 0);
        // The acknowledgment after a response stays queued, and is skipped by its sequence number.
        Ok(batch.stamp(0, 1, self.take_sequences(1))?.to_vec())
    }

    /// Sends one encoded request and calls `visit` for each message of the response, including the
    /// final one. Returns whether the kernel set NLM_F_DUMP_INTR.
    fn exchange(
        &mut self,
        request: &[u8],
        action: &'static str,
        object: &str,
        mut visit: impl FnMut(&Message<'_>),
    ) -> Result<bool, NetlinkError> {
        let header =
            wire::messages(request).next().ok_or(NetlinkError::Transport { action: "send", errno: Errno::INVAL })?;
        // DRBD does not set NLM_F_MULTI in dumps, so the request determines where the response ends.
        let is_dump = header.flags() & NLM_F_DUMP == NLM_F_DUMP;
        let mut result = Ok(false);
        self.send(request)?;
        self.read_until(|message| {
            if message.sequence_number() != header.sequence_number() {
                return false;
            }
            visit(message);
            // A dump that fails halfway reports the errno in NLMSG_DONE.
            if let Some(errno) = error_code(message) {
                result = Err(NetlinkError::Refused {
                    action,
                    object: object.to_owned(),
                    errno,
                    detail: error_text(message),
                });
            } else if message.flags() & NLM_F_DUMP_INTR != 0 {
                result = Ok(true);
            }
            !is_dump || is_final(message)
        })?;
        result
    }

    fn take_sequences(&mut self, count: usize) -> u32 {
        let first = self.sequence;
        self.sequence = first.wrapping_add(count as u32);
        first
    }

    fn send(&self, bytes: &[u8]) -> Result<(), NetlinkError> {
        // EINTR means that the kernel has not started. Retry once, and treat a signal storm as an error.
        let result = match send(&self.socket, bytes, SendFlags::empty()) {
            Err(Errno::INTR) => send(&self.socket, bytes, SendFlags::empty()),
            result => result,
        };
        result.map(drop).map_err(|errno| NetlinkError::Transport { action: "send", errno })
    }

    /// Reads messages until `is_last` returns true.
    fn read_until(&mut self, mut is_last: impl FnMut(&Message<'_>) -> bool) -> Result<(), NetlinkError> {
        for _ in 0..READS_MAX {
            let length = match retry_on_intr(|| recv(&self.socket, &mut self.buffer[..], RecvFlags::empty())) {
                Ok((length, _)) => length,
                Err(Errno::AGAIN) => break,
                Err(errno) => return Err(NetlinkError::Transport { action: "receive", errno }),
            };
            if wire::messages(&self.buffer[..length]).any(|message| is_last(&message)) {
                return Ok(());
            }
        }
        Err(NetlinkError::NoAnswer { waited_ms: RESPONSE_TIMEOUT_MS })
    }
}

/// Repeats a dump while `dump` reports that it was interrupted.
///
/// If the objects change continuously, the last attempt is returned even though it may be
/// inconsistent. The watch and the next probe see those changes.
pub(crate) fn retry_interrupted<T>(
    mut dump: impl FnMut() -> Result<(T, bool), NetlinkError>,
) -> Result<T, NetlinkError> {
    for _ in 1..DUMP_ATTEMPTS {
        if let (objects, false) = dump()? {
            return Ok(objects);
        }
    }
    Ok(dump()?.0)
}

/// Sets the size of a receive queue, beyond net.core.rmem_max if the agent has the privilege.
pub(crate) fn set_receive_queue(socket: &Socket, bytes: usize) -> Result<(), NetlinkError> {
    sockopt::set_socket_recv_buffer_size_force(socket, bytes)
        .or_else(|_| sockopt::set_socket_recv_buffer_size(socket, bytes))
        .map_err(setup_error("the netlink receive queue"))
}

fn is_final(message: &Message<'_>) -> bool {
    matches!(message.message_type(), NLMSG_ERROR | NLMSG_DONE)
}

/// Returns the errno in a final message, or `None` if the request succeeded.
fn error_code(message: &Message<'_>) -> Option<Errno> {
    let code = wire::u32_at(message.payload(), 0).filter(|code| *code != 0 && is_final(message))?;
    Some(Errno::from_raw_os_error(code.cast_signed().saturating_neg()))
}

/// Returns the kernel's extended error message (NETLINK_EXT_ACK), or an empty string.
fn error_text(message: &Message<'_>) -> String {
    if message.flags() & NLM_F_ACK_TLVS == 0 {
        return String::new();
    }
    // With NETLINK_CAP_ACK, an error quotes only the request's header. NLMSG_DONE quotes nothing.
    let quoted = if message.message_type() == NLMSG_DONE { 0 } else { wire::HEADER_LEN };
    wire::attribute(message.payload(), 4 + quoted, NLMSGERR_ATTR_MSG).map(wire::text).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn interrupted_dump_is_repeated_a_bounded_number_of_times() {
        for (interruptions, expected) in [(0, 1), (2, 3), (usize::MAX, DUMP_ATTEMPTS)] {
            let mut attempts = 0;
            let result = retry_interrupted(|| {
                attempts += 1;
                Ok((attempts, attempts <= interruptions))
            });
            assert_eq!(result, Ok(expected));
        }
    }
}
