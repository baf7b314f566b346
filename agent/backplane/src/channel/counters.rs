//! The counters of the channel. The field names are exported as metric labels.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

macro_rules! counters {
    ($($(#[$doc:meta])* $name:ident),* $(,)?) => {
        /// Monotonic counters.
        #[derive(Debug, Default)]
        pub struct Counters { $($(#[$doc])* pub $name: AtomicU64),* }

        impl Counters {
            /// Returns the name and value of every counter, for the metrics.
            pub fn all(&self) -> Vec<(&'static str, u64)> {
                vec![$((stringify!($name), self.$name.load(Relaxed))),*]
            }
        }
    };
}

counters! {
    /// Connections that completed the handshake.
    connections,
    /// Established connections that were closed.
    disconnections,
    /// Connections rejected because the source address belongs to no peer on that link.
    strangers,
    /// Connections rejected because too many handshakes were in progress.
    crowded,
    /// Handshakes that failed because of a wrong key, invalid data, or another cluster or version.
    bad_handshakes,
    /// Connections rejected because a newer incarnation of the peer is known.
    former_starts,
    /// Handshakes that timed out.
    slow_handshakes,
    /// Frames that could not be decrypted, and messages that were truncated, oversized or of an
    /// unknown kind.
    bad_frames,
    /// Connections dropped because the peer stopped reading.
    stuck,
    /// Messages that had already arrived on another link.
    duplicates,
    /// One-way messages dropped because the receive queue was full.
    one_way_dropped,
    /// Requests dropped because the peer had too many in progress.
    requests_dropped,
    /// Replies to calls that had already completed on a faster link, or had timed out.
    late_replies,
    /// Pending requests that were resent on a new connection.
    sent_again,
}

pub(super) fn increment(counter: &AtomicU64) {
    counter.fetch_add(1, Relaxed);
}
