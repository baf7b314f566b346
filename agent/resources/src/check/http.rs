//! One request by HTTP/1.1, strictly bounded: Envoy and others refuse what is older.

use std::io::ErrorKind;

use tokio::{
    io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _},
    net::TcpStream,
};

use baton_config::kinds::Http;

/// No status line and no head is longer.
const HEAD_BYTES_MAX: usize = 64 << 10;
const END_OF_HEAD: &[u8] = b"\r\n\r\n";
/// So much of a page is looked through.
const BODY_BYTES_MAX: usize = 1 << 20;
/// Nor is a status line, or that before a chunk.
const LINE_BYTES_MAX: usize = 1 << 10;

/// Requests a page, and returns the reason if the response is not as expected.
pub async fn get(page: &Http) -> Result<(), String> {
    let stream = TcpStream::connect(&page.address).await.map_err(|e| e.to_string())?;
    match &page.tls {
        Some(tls) => exchange(super::tls::connect(stream, &page.host, tls).await?, page).await,
        None => exchange(stream, page).await,
    }
}

async fn exchange(mut stream: impl AsyncRead + AsyncWrite + Unpin, page: &Http) -> Result<(), String> {
    let request = format!(
        "GET {} HTTP/1.1\r\nHost: {}\r\nUser-Agent: baton/{}\r\nAccept: */*\r\nConnection: close\r\n\r\n",
        page.path,
        page.host,
        env!("CARGO_PKG_VERSION")
    );
    stream.write_all(request.as_bytes()).await.map_err(|e| e.to_string())?;
    stream.flush().await.map_err(|e| e.to_string())?;
    let mut answer = Answer { stream, bytes: Vec::new() };
    let mut begin = 0;
    let status = loop {
        let end = answer.until(b"\n", begin, begin + LINE_BYTES_MAX).await?.ok_or("the response has no status line")?;
        let line = answer.bytes.get(begin..end).unwrap_or_default();
        let status = status(line).ok_or("the response is not HTTP")?;
        if !(100..200).contains(&status) {
            break status;
        }
        // Only a hint that the answer is to come.
        let head = answer.until(END_OF_HEAD, begin, HEAD_BYTES_MAX).await?;
        begin = head.filter(|end| *end < HEAD_BYTES_MAX).ok_or("the server sent only 1xx responses")?;
    };
    let well = page.status.map_or((200..400).contains(&status), |wanted| wanted == status);
    if !well {
        let wanted = page.status.map_or_else(|| "200 to 399".to_owned(), |s| s.to_string());
        return Err(format!("HTTP status {status}, expected {wanted}"));
    }
    let Some(contains) = &page.contains else { return Ok(()) };
    let body =
        answer.until(END_OF_HEAD, begin, begin + HEAD_BYTES_MAX).await?.ok_or("the response headers are incomplete")?;
    let has = if is_chunked(answer.bytes.get(begin..body).unwrap_or_default()) {
        answer.chunks_have(contains.as_bytes(), body).await?
    } else {
        answer.until(contains.as_bytes(), body, body + BODY_BYTES_MAX).await?.is_some()
    };
    if has {
        Ok(())
    } else {
        Err(format!("the first MiB of the body does not contain \"{}\"", contains.escape_debug()))
    }
}

struct Answer<S> {
    stream: S,
    bytes: Vec<u8>,
}

impl<S: AsyncRead + Unpin> Answer<S> {
    /// Reads until some bytes have come at or after `from`; the end of them, or `None` when the answer ends before, or at `limit`.
    async fn until(&mut self, wanted: &[u8], from: usize, limit: usize) -> Result<Option<usize>, String> {
        let mut at = from;
        loop {
            let tail = self.bytes.get(at..).unwrap_or_default();
            if let Some(found) = find(tail, wanted) {
                return Ok(Some(at + found + wanted.len()));
            }
            // What was looked through is not looked through again, but for a beginning of what is wanted.
            at = from.max((self.bytes.len() + 1).saturating_sub(wanted.len()));
            if self.bytes.len() >= limit {
                return Ok(None);
            }
            if !self.more().await? {
                return Ok(None);
            }
        }
    }

    /// Whether a page that comes in chunks from `at` on has some bytes in it, which may lie across two.
    async fn chunks_have(&mut self, wanted: &[u8], mut at: usize) -> Result<bool, String> {
        let mut page = Vec::new();
        while page.len() < BODY_BYTES_MAX {
            let Some(begin) = self.until(b"\r\n", at, at + LINE_BYTES_MAX).await? else { break };
            let size = chunk_size(self.bytes.get(at..begin).unwrap_or_default());
            // Beyond its first MiB a page is not looked through.
            let end = begin + size.ok_or("the response has an invalid chunk size")?.min(BODY_BYTES_MAX);
            if end == begin {
                break;
            }
            while self.bytes.len() < end && self.more().await? {}
            let known = page.len().saturating_sub(wanted.len());
            page.extend(self.bytes.get(begin..end.min(self.bytes.len())).unwrap_or_default());
            if find(page.get(known..).unwrap_or_default(), wanted).is_some() {
                return Ok(true);
            }
            at = end + b"\r\n".len();
        }
        Ok(false)
    }

    /// Reads what has come; `false` at the end of the answer.
    async fn more(&mut self) -> Result<bool, String> {
        let mut more = [0; 4 << 10];
        let length = match self.stream.read(&mut more).await {
            // Many servers close a TLS connection without close_notify.
            Err(error) if error.kind() == ErrorKind::UnexpectedEof => 0,
            read => read.map_err(|e| e.to_string())?,
        };
        self.bytes.extend(more.get(..length).unwrap_or_default());
        Ok(length > 0)
    }
}

fn find(bytes: &[u8], wanted: &[u8]) -> Option<usize> {
    bytes.windows(wanted.len().max(1)).position(|window| window == wanted)
}

/// Whether a head says that the page comes in chunks.
fn is_chunked(head: &[u8]) -> bool {
    let head = String::from_utf8_lossy(head).to_ascii_lowercase();
    let mut fields = head.lines().filter_map(|line| line.split_once(':'));
    fields.any(|(name, value)| name == "transfer-encoding" && value.contains("chunked"))
}

/// "1a;name=value".
fn chunk_size(line: &[u8]) -> Option<usize> {
    let line = std::str::from_utf8(line).ok()?;
    usize::from_str_radix(line.split(';').next()?.trim(), 16).ok()
}

/// "HTTP/1.1 200 OK".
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
    fn only_a_status_line_has_a_status() {
        assert_eq!(status(b"HTTP/1.1 200 OK\r\n"), Some(200));
        assert_eq!(status(b"HTTP/1.0 503\n"), Some(503));
        for bad in [&b""[..], b"HTTP/1.1", b"HTTP/1.1 2x0 OK", b"HTTP/2 200", b"SSH-2.0-x", b"\xff\xfe", b"HTTP/1.1 20"]
        {
            assert_eq!(status(bad), None, "{bad:?}");
        }
    }
}
