//! The size limits and timeouts of the channel.

use std::time::Duration;

/// The maximum size of a request, reply or one-way message, including its header.
pub const MESSAGE_BYTES_MAX: usize = 4 << 20;
/// The maximum size of a Noise message, including its tag (Noise specification, section 3).
pub const FRAME_BYTES_MAX: usize = 65_535;
/// The size of a frame's authentication tag.
pub const TAG_BYTES: usize = 16;
/// The maximum payload of a frame. One byte is reserved to mark the last frame of a message.
pub const CHUNK_BYTES_MAX: usize = FRAME_BYTES_MAX - TAG_BYTES - 1;
/// The maximum size of a connection's send queue. A connection that exceeds it is dropped.
pub const QUEUE_BYTES_MAX: usize = 8 << 20;
/// The maximum number of pending calls per peer.
pub const PENDING_MAX: usize = 256;
/// The maximum number of requests in progress per peer. Further requests are dropped and counted.
pub const REQUESTS_MAX: usize = 256;
/// The capacity of the queue of received one-way messages. Further messages are dropped and
/// counted.
pub const ONE_WAY_MAX: usize = 1024;
/// The number of message IDs per peer that are kept to detect duplicates from other links.
pub const DEDUP_WINDOW: u64 = 4096;
/// The number of replies that are cached for requests that are resent on a new connection.
pub const REPLIES_MAX: usize = 64;
/// The maximum total size of the cached replies.
pub const REPLIES_BYTES_MAX: usize = 1 << 20;
/// The maximum number of concurrent handshakes on all links together.
pub const HANDSHAKES_MAX: usize = 32;
/// These two cover the round trip of a slow link.
pub const HANDSHAKE_TIMEOUT: Duration = Duration::from_millis(1_500);
pub const CONNECT_TIMEOUT: Duration = Duration::from_millis(1_000);
/// While an attempt to connect has no answer, another one begins this often. TCP would repeat a lost SYN
/// only after a second.
pub const CONNECT_INTERVAL: Duration = Duration::from_millis(250);
/// The delay between connection attempts. It is short so that a repaired link is used soon, and
/// constant so that retrying stays cheap.
pub const RECONNECT_DELAY: Duration = Duration::from_millis(50);
/// How long data may remain unacknowledged (`TCP_USER_TIMEOUT`) or unsent.
pub const STUCK_TIMEOUT: Duration = Duration::from_millis(400);
/// The delay between attempts to listen on a link's address.
pub const LISTEN_RETRY_DELAY: Duration = Duration::from_millis(500);
