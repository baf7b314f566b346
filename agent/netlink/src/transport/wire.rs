//! Iteration over undecoded messages and attributes.

use netlink_packet_core::{NLA_HEADER_SIZE, NetlinkBuffer, NetlinkHeader, NlaBuffer};

/// The length of `struct nlmsghdr`.
pub(crate) const HEADER_LEN: usize = NetlinkHeader::LEN;

pub(crate) type Message<'a> = NetlinkBuffer<&'a [u8]>;

/// Messages and attributes start at multiples of four bytes.
pub(crate) const fn align(len: usize) -> usize {
    len.next_multiple_of(4)
}

/// Returns the messages of a datagram, up to the first malformed one.
pub(crate) fn messages(mut datagram: &[u8]) -> impl Iterator<Item = Message<'_>> {
    std::iter::from_fn(move || {
        // Check for the end first, because the decoding error would allocate.
        let message = (!datagram.is_empty()).then(|| NetlinkBuffer::new(datagram).ok())??;
        datagram = datagram.get(align(message.length() as usize)..).unwrap_or_default();
        Some(message)
    })
}

/// Returns the type and value of each attribute after a family header of `header_len` bytes, up to
/// the first malformed one.
pub(crate) fn attributes(payload: &[u8], header_len: usize) -> impl Iterator<Item = (u16, &[u8])> {
    decodable_attributes(payload, header_len).map(|attribute| (attribute.kind_bare(), attribute.value()))
}

/// Like [`attributes`], for the libraries' decoders. `NlasIterator` would reject the whole list.
pub(crate) fn decodable_attributes(payload: &[u8], header_len: usize) -> impl Iterator<Item = NlaBuffer<'_>> {
    let mut rest = payload.get(header_len..).unwrap_or_default();
    std::iter::from_fn(move || {
        let attribute = (!rest.is_empty()).then(|| NlaBuffer::new(rest).ok())??;
        rest = rest.get(align(attribute.length().into())..).unwrap_or_default();
        Some(attribute)
    })
}

/// Returns the value of the first attribute of a type.
pub(crate) fn attribute(payload: &[u8], header_len: usize, wanted: u16) -> Option<&[u8]> {
    attributes(payload, header_len).find(|(kind, _)| *kind == wanted).map(|(_, value)| value)
}

/// Appends an attribute. A value that is too long for an attribute is omitted.
pub(crate) fn put(bytes: &mut Vec<u8>, kind: u16, value: &[u8]) {
    let Ok(length) = u16::try_from(NLA_HEADER_SIZE + value.len()) else { return };
    bytes.extend(length.to_ne_bytes());
    bytes.extend(kind.to_ne_bytes());
    bytes.extend(value);
    bytes.resize(align(bytes.len()), 0);
}

pub(crate) fn u32_at(bytes: &[u8], offset: usize) -> Option<u32> {
    bytes.get(offset..)?.first_chunk().copied().map(u32::from_ne_bytes)
}

/// Decodes a NUL-terminated string, and replaces invalid UTF-8.
pub(crate) fn text(value: &[u8]) -> String {
    String::from_utf8_lossy(value.split(|byte| *byte == 0).next().unwrap_or_default()).into_owned()
}

#[cfg(test)]
mod tests {
    use proptest::{collection::vec, prelude::*};

    use super::*;

    proptest! {
        #[test]
        fn arbitrary_bytes_end_without_panic(bytes in vec(any::<u8>(), 0..256), header in 0usize..20) {
            let found: usize = messages(&bytes).map(|m| 1 + attributes(m.payload(), header).count()).sum();
            prop_assert!(found <= bytes.len());
        }

        #[test]
        fn small_lengths_do_not_loop(lengths in vec(0u16..8, 0..64)) {
            let bytes: Vec<u8> = lengths.iter().flat_map(|length| length.to_ne_bytes()).collect();
            prop_assert!(attributes(&bytes, 0).count() <= bytes.len());
        }

        #[test]
        fn attributes_round_trip(values in vec((1u16..0x3fff, vec(any::<u8>(), 0..9)), 0..9)) {
            let mut bytes = Vec::new();
            values.iter().for_each(|(kind, value)| put(&mut bytes, *kind, value));
            let parsed: Vec<_> = attributes(&bytes, 0).map(|(kind, value)| (kind, value.to_vec())).collect();
            prop_assert_eq!(parsed, values);
        }
    }
}
