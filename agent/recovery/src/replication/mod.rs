//! The protocol that copies a node's connection tables to the other nodes.
//!
//! Each pair of nodes has one stream per direction, made of one-way messages that may be lost. The
//! sender opens a session, sends a complete listing of each table, and then sends changes. After a
//! gap, the receiver asks for a new session, so nothing is ever retransmitted.
//!
//! ```text
//! sender                        receiver
//!   Probe(session, 0)      ─►
//!                          ◄─   Ack(session, 0)
//!   Update(session, 1..)   ─►
//!                          ◄─   Ack(session, n)      after 16 KiB, or in reply to a probe
//!                          ◄─   Restart(session)     after a gap, or if the session is unknown
//! ```
//!
//! The stream wakes the real-time thread of both nodes. Each batch therefore also goes ahead as an *early copy*: a
//! datagram that the receiver reads only when it is awake anyway, which it is before any takeover. While its
//! acknowledgments show that the copies arrive, the stream collects the batches for a while. It repeats all of them
//! in order, so a lost or repeated copy has no lasting effect.

pub mod message;
pub mod receiver;
pub mod sender;
