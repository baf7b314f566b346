//! The HTTP/1.1 client of health checks, with fixed limits on the response.
//!
//! It reads no more than the check needs, and so accepts the incomplete responses of shell scripts
//! that HTTP libraries reject (docs/internals/decisions.md).

use std::io::ErrorKind;

use tokio::{
    io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _},
    net::TcpStream,
};

use super::{config::Http, failure::Failure};

/// The maximum size of the status line and the headers together.
const HEAD_BYTES_MAX: usize = 64 << 10;
const END_OF_HEAD: &[u8] = b"\r\n\r\n";
/// How much of the body is searched.
const BODY_BYTES_MAX: usize = 1 << 20;
/// How much of a chunked response is read, including the framing. One-byte chunks take six times
/// the size of the body, but chunk extensions could take a thousand times.
const CHUNKED_BYTES_MAX: usize = 8 * BODY_BYTES_MAX;
/// The maximum length of a status line or a chunk size line.
const LINE_BYTES_MAX: usize = 1 << 10;

const TOO_MANY_REQUESTS: u16 = 429;

/// Requests a page, and returns the reason if the response is not as expected.
pub async fn get(page: &Http) -> Result<(), Failure> {
    let stream = TcpStream::connect(&page.address).await?;
    match &page.tls {
        Some(tls) => exchange(super::tls::connect(stream, &page.host, tls).await?, page).await,
        None => exchange(stream, page).await,
    }
}

async fn exchange(mut stream: impl AsyncRead + AsyncWrite + Unpin, page: &Http) -> Result<(), Failure> {
    let request = format!(
        "GET {} HTTP/1.1\r\nHost: {}\r\nUser-Agent: baton/{}\r\nAccept: */*\r\nConnection: close\r\n\r\n",
        page.path,
        page.host,
        env!("CARGO_PKG_VERSION")
    );
    stream.write_all(request.as_bytes()).await?;
    stream.flush().await?;
    let mut response = ResponseReader { stream, bytes: Vec::new() };
    let mut begin = 0;
    let status = loop {
        let end = response
            .read_until(b"\n", begin, begin + LINE_BYTES_MAX)
            .await
            .map_err(Failure::unanswered)?
            .ok_or_else(|| Failure::unanswered("the response has no status line"))?;
        let line = response.bytes.get(begin..end).unwrap_or_default();
        let status = status(line).ok_or("the response is not HTTP")?;
        if !(100..200).contains(&status) {
            break status;
        }
        // Skip an interim response.
        let head = response.read_until(END_OF_HEAD, begin, HEAD_BYTES_MAX).await?;
        begin = head.filter(|end| *end < HEAD_BYTES_MAX).ok_or("the server sent only 1xx responses")?;
    };
    if !page.status.map_or((200..400).contains(&status), |expected| expected == status) {
        let expected = page.status.map_or_else(|| "200 to 399".to_owned(), |s| s.to_string());
        let reason = format!("HTTP status {status}, expected {expected}");
        return Err(Failure { reason, suggests_overload: status == TOO_MANY_REQUESTS });
    }
    let Some(contains) = &page.contains else { return Ok(()) };
    let body = response
        .read_until(END_OF_HEAD, begin, begin + HEAD_BYTES_MAX)
        .await?
        .ok_or("the response headers are incomplete")?;
    let found = if is_chunked(response.bytes.get(begin..body).unwrap_or_default()) {
        response.chunks_contain(contains.as_bytes(), body).await?
    } else {
        response.read_until(contains.as_bytes(), body, body + BODY_BYTES_MAX).await?.is_some()
    };
    if found {
        Ok(())
    } else {
        Err(format!("the first MiB of the body does not contain \"{}\"", contains.escape_debug()).into())
    }
}

/// A stream, and everything that has been read from it so far.
struct ResponseReader<S> {
    stream: S,
    bytes: Vec<u8>,
}

impl<S: AsyncRead + Unpin> ResponseReader<S> {
    /// Reads until `needle` occurs at or after the offset `from`, and returns the offset of its
    /// end. Returns `None` at the end of the stream, or once `limit` bytes have been read.
    async fn read_until(&mut self, needle: &[u8], from: usize, limit: usize) -> Result<Option<usize>, String> {
        let mut at = from;
        loop {
            let tail = self.bytes.get(at..).unwrap_or_default();
            if let Some(found) = find(tail, needle) {
                return Ok(Some(at + found + needle.len()));
            }
            // Search the old bytes again only as far as a match could begin in them.
            at = from.max((self.bytes.len() + 1).saturating_sub(needle.len()));
            if self.bytes.len() >= limit {
                return Ok(None);
            }
            if !self.fill().await? {
                return Ok(None);
            }
        }
    }

    /// Returns whether the chunked body at offset `at` contains `needle`, which may span chunks.
    async fn chunks_contain(&mut self, needle: &[u8], mut at: usize) -> Result<bool, String> {
        let mut body = Vec::new();
        while body.len() < BODY_BYTES_MAX && at < CHUNKED_BYTES_MAX {
            let Some(begin) = self.read_until(b"\r\n", at, at + LINE_BYTES_MAX).await? else { break };
            let size = chunk_size(self.bytes.get(at..begin).unwrap_or_default());
            // The rest of a larger chunk is never searched.
            let end = begin + size.ok_or("the response has an invalid chunk size")?.min(BODY_BYTES_MAX);
            if end == begin {
                break;
            }
            while self.bytes.len() < end && self.fill().await? {}
            let known = body.len().saturating_sub(needle.len());
            body.extend(self.bytes.get(begin..end.min(self.bytes.len())).unwrap_or_default());
            if find(body.get(known..).unwrap_or_default(), needle).is_some() {
                return Ok(true);
            }
            at = end + b"\r\n".len();
        }
        Ok(false)
    }

    /// Reads more bytes into the buffer. Returns `false` at the end of the stream.
    async fn fill(&mut self) -> Result<bool, String> {
        let mut buffer = [0; 4 << 10];
        let length = match self.stream.read(&mut buffer).await {
            // Many servers close a TLS connection without close_notify.
            Err(error) if error.kind() == ErrorKind::UnexpectedEof => 0,
            read => read.map_err(|e| e.to_string())?,
        };
        self.bytes.extend(buffer.get(..length).unwrap_or_default());
        Ok(length > 0)
    }
}

fn find(bytes: &[u8], needle: &[u8]) -> Option<usize> {
    bytes.windows(needle.len().max(1)).position(|window| window == needle)
}

/// Returns whether the headers specify chunked transfer encoding.
fn is_chunked(head: &[u8]) -> bool {
    let head = String::from_utf8_lossy(head).to_ascii_lowercase();
    let mut fields = head.lines().filter_map(|line| line.split_once(':'));
    fields.any(|(name, value)| name == "transfer-encoding" && value.contains("chunked"))
}

/// Parses a chunk size line, such as "1a;name=value".
fn chunk_size(line: &[u8]) -> Option<usize> {
    let line = std::str::from_utf8(line).ok()?;
    usize::from_str_radix(line.split(';').next()?.trim(), 16).ok()
}

/// Returns the code in a status line, such as "HTTP/1.1 200 OK".
fn status(line: &[u8]) -> Option<u16> {
    let line = std::str::from_utf8(line).ok()?;
    let rest = line.strip_prefix("HTTP/1.")?;
    let code = rest.get(1..)?.strip_prefix(' ')?.get(..3)?;
    code.bytes().all(|b| b.is_ascii_digit()).then(|| code.parse().ok()).flatten()
}

#[cfg(any(test, fuzzing))]
baton_parsers::parser!("http", |bytes| {
    status(bytes);
    is_chunked(bytes);
    chunk_size(bytes);
});

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn status_is_parsed_only_from_a_valid_status_line() {
        assert_eq!(status(b"HTTP/1.1 200 OK\r\n"), Some(200));
        assert_eq!(status(b"HTTP/1.0 503\n"), Some(503));
        for bad in [&b""[..], b"HTTP/1.1", b"HTTP/1.1 2x0 OK", b"HTTP/2 200", b"SSH-2.0-x", b"\xff\xfe", b"HTTP/1.1 20"]
        {
            assert_eq!(status(bad), None, "{bad:?}");
        }
    }
}
