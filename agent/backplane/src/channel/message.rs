//! The messages inside the encrypted frames: `kind u8 | method u8 | id u64 little-endian | body`.

use bytes::{BufMut, Bytes, BytesMut};

use super::limits::MESSAGE_BYTES_MAX;

pub(super) const HEADER_BYTES: usize = 10;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub(super) enum MessageKind {
    /// A request, identified by its ID.
    Request = 1,
    /// A request that may already have arrived on a connection that failed. If it was answered, the
    /// reply is sent again.
    Retry = 2,
    /// The reply to the request with this ID.
    Reply = 3,
    /// The request with this ID failed. The body is the reason.
    Failure = 4,
    /// A message that has no reply.
    OneWay = 5,
    /// The sender knows a newer incarnation of the receiver and closes the connection. The ID is
    /// that incarnation.
    StaleIncarnation = 6,
}

/// A decoded message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Message {
    pub kind: MessageKind,
    pub method: u8,
    pub id: u64,
    pub body: Bytes,
}

/// Encodes a message; `None` when it is larger than [`MESSAGE_BYTES_MAX`].
pub(super) fn encode(kind: MessageKind, method: u8, id: u64, body: &[u8]) -> Option<Bytes> {
    if body.len() > MESSAGE_BYTES_MAX - HEADER_BYTES {
        return None;
    }
    let mut message = BytesMut::with_capacity(HEADER_BYTES + body.len());
    message.put_u8(kind as u8);
    message.put_u8(method);
    message.put_u64_le(id);
    message.put_slice(body);
    Some(message.freeze())
}

/// Decodes a message; `None` when it is truncated or of an unknown kind.
pub(super) fn decode(message: Bytes) -> Option<Message> {
    let header: [u8; HEADER_BYTES] = message.get(..HEADER_BYTES)?.try_into().ok()?;
    let [kind, method, id @ ..] = header;
    let kind = match kind {
        1 => MessageKind::Request,
        2 => MessageKind::Retry,
        3 => MessageKind::Reply,
        4 => MessageKind::Failure,
        5 => MessageKind::OneWay,
        6 => MessageKind::StaleIncarnation,
        _ => return None,
    };
    Some(Message { kind, method, id: u64::from_le_bytes(id), body: message.slice(HEADER_BYTES..) })
}

#[cfg(any(test, fuzzing))]
baton_parsers::parser!("message", |bytes| drop(decode(Bytes::copy_from_slice(bytes))));

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn message_round_trips() {
        let bytes = encode(MessageKind::Retry, 7, u64::MAX - 1, b"body").expect("small enough");
        let message = decode(bytes).expect("valid");
        assert_eq!(
            message,
            Message { kind: MessageKind::Retry, method: 7, id: u64::MAX - 1, body: Bytes::from_static(b"body") }
        );
    }

    #[test]
    fn an_oversized_body_is_refused() {
        assert_eq!(encode(MessageKind::Request, 0, 1, &vec![0; MESSAGE_BYTES_MAX]), None);
    }

    proptest! {
        #[test]
        fn random_bytes_are_decoded_or_refused_but_never_misread(bytes: Vec<u8>) {
            if let Some(message) = decode(Bytes::from(bytes.clone())) {
                let again = encode(message.kind, message.method, message.id, &message.body);
                prop_assert_eq!(again, Some(Bytes::from(bytes)));
            }
        }
    }
}
