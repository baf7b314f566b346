//! A minimal parser for the heads of HTTP/1.1 messages (RFC 9112), for the load's client and
//! server.

use std::io;

/// The maximum length of a head in bytes.
const HEAD_MAX: usize = 16 * 1024;

/// A parsed head.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Head {
    /// The request line or status line.
    pub start: String,
    /// The length of the head including the empty line, which is the offset of the body.
    pub bytes: usize,
    /// The value of Content-Length.
    pub length: Option<u64>,
    /// Whether the connection closes after this message.
    pub close: bool,
    /// Whether a protocol upgrade is requested or granted.
    pub upgrade: bool,
}

/// Parses the head at the start of `bytes`. Returns `None` if it is incomplete.
pub fn head(bytes: &[u8]) -> io::Result<Option<Head>> {
    let Some(end) = bytes.windows(4).take(HEAD_MAX).position(|w| w == b"\r\n\r\n") else {
        return if bytes.len() > HEAD_MAX { Err(invalid_data("the head is too long")) } else { Ok(None) };
    };
    let text = std::str::from_utf8(&bytes[..end]).map_err(|_| invalid_data("the head is not valid UTF-8"))?;
    let mut lines = text.split("\r\n");
    let start = lines.next().unwrap_or_default().to_owned();
    let mut head = Head { start, bytes: end + 4, length: None, close: false, upgrade: false };
    for line in lines {
        let (name, value) = line.split_once(':').ok_or_else(|| invalid_data("a header has no colon"))?;
        let value = value.trim();
        if name.eq_ignore_ascii_case("content-length") {
            head.length = Some(value.parse().map_err(|_| invalid_data("invalid Content-Length"))?);
        } else if name.eq_ignore_ascii_case("connection") {
            let has = |token: &str| value.split(',').any(|word| word.trim().eq_ignore_ascii_case(token));
            head.close |= has("close");
            head.upgrade |= has("upgrade");
        }
    }
    Ok(Some(head))
}

impl Head {
    /// Returns the status code of a response.
    pub fn status(&self) -> Option<u16> {
        self.start.strip_prefix("HTTP/1.1 ")?.split(' ').next()?.parse().ok()
    }

    /// Returns the method and target of a request.
    pub fn request(&self) -> Option<(&str, &str)> {
        let mut parts = self.start.split(' ');
        let (method, target) = (parts.next()?, parts.next()?);
        (parts.next() == Some("HTTP/1.1")).then_some((method, target))
    }
}

/// Creates the error for a malformed or unexpected message.
pub fn invalid_data(message: &'static str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, message)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn head_is_parsed_once_complete() {
        let text = b"HTTP/1.1 200 OK\r\ncontent-length: 5\r\nConnection: Close\r\n\r\nhello";
        assert_eq!(head(&text[..40]).unwrap(), None);
        let found = head(text).unwrap().unwrap();
        assert_eq!((found.status(), found.length, found.close, found.upgrade), (Some(200), Some(5), true, false));
        assert_eq!(&text[found.bytes..], b"hello");
        let request = head(b"GET /x HTTP/1.1\r\nConnection: keep-alive, Upgrade\r\n\r\n").unwrap().unwrap();
        assert_eq!((request.request(), request.close, request.upgrade), (Some(("GET", "/x")), false, true));
    }

    #[test]
    fn malformed_head_is_rejected() {
        assert!(head(b"HTTP/1.1 200 OK\r\nno field\r\n\r\n").is_err());
        assert!(head(b"HTTP/1.1 200 OK\r\nContent-Length: -1\r\n\r\n").is_err());
        assert!(head(&vec![b'x'; HEAD_MAX + 4]).is_err());
    }
}
