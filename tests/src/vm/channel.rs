//! The protocol between host and guest on the virtio-serial port: JSON in length-prefixed frames.

use std::path::PathBuf;

use anyhow::{Context, Result, bail};
use serde::{Deserialize, Serialize, de::DeserializeOwned};

/// The port's name, by which the guest finds it in /sys/class/virtio-ports.
pub const PORT: &str = "baton.control";
/// The maximum frame length in bytes. Command output is truncated to [`OUTPUT_MAX`] to fit.
const FRAME_MAX: usize = 64 << 20;
/// The number of bytes kept from each output stream, half from its start and half from its end.
/// JSON escaping can expand one byte to six.
pub const OUTPUT_MAX: usize = 4 << 20;

/// A message with a sequence number. A reply repeats the number of its request, so that a late
/// reply is not mistaken for the next one.
#[derive(Debug, Deserialize, Serialize)]
pub struct Numbered<T> {
    /// Requests count from 1, and the guest's greeting has 0.
    pub number: u64,
    pub body: T,
}

/// A request from the host.
#[derive(Debug, Deserialize, Serialize)]
pub enum Request {
    /// Runs a command to completion.
    Run {
        /// The program and its arguments.
        args: Vec<String>,
        /// The command's standard input.
        input: String,
        /// The timeout after which the command and its children are killed.
        limit_ms: u64,
    },
    /// Starts a background job.
    Start {
        /// The program and its arguments.
        args: Vec<String>,
    },
    /// Queries the status of a background job.
    JobStatus { job: usize },
    /// Sends SIGKILL to a background job and its children.
    Kill { job: usize },
    /// Sends a line to a Unix socket and reads one line in response.
    SocketRequest {
        socket: PathBuf,
        /// The line to send, without a newline.
        line: String,
    },
}

/// A reply from the guest.
#[derive(Debug, Deserialize, Serialize)]
pub enum Reply {
    /// The guest has booted, with this kernel release.
    Hello(String),
    /// A command has exited.
    Exited(Output),
    /// A background job has started with this number.
    Started(usize),
    /// The status of a background job.
    Job(Job),
    /// The line that was read from the socket.
    SocketResponse(String),
    /// The request failed with this error.
    Refused(String),
}

/// The exit status and output of a command, with at most [`OUTPUT_MAX`] bytes per stream.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub struct Output {
    /// The exit code, or `None` if a signal killed the command.
    pub code: Option<i32>,
    /// Whether the command was killed because it timed out.
    pub timed_out: bool,
    pub stdout: String,
    pub stderr: String,
}

impl Output {
    /// Returns whether the command exited with code 0.
    pub fn success(&self) -> bool {
        self.code == Some(0)
    }

    /// Describes how the command exited, for error messages.
    pub fn describe_exit(&self) -> String {
        match (self.timed_out, self.code) {
            (true, _) => "timed out".into(),
            (_, Some(code)) => format!("exit code {code}"),
            (_, None) => "killed by a signal".into(),
        }
    }
}

/// The status of a background job.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct Job {
    pub running: bool,
    /// The exit code, or `None` if the job is running or a signal killed it.
    pub code: Option<i32>,
    /// The standard output and standard error so far.
    pub output: String,
}

/// Encodes a message as a frame.
pub fn encode<T: Serialize>(message: &T) -> Result<Vec<u8>> {
    let body = serde_json::to_vec(message)?;
    if body.len() > FRAME_MAX {
        bail!("a message of {} bytes is too long for the guest's channel", body.len());
    }
    let length = u32::try_from(body.len())?;
    Ok([&length.to_be_bytes()[..], &body].concat())
}

/// Reassembles frames from a byte stream.
#[derive(Debug, Default)]
pub struct Decoder {
    bytes: Vec<u8>,
}

impl Decoder {
    /// Appends received bytes.
    pub fn push(&mut self, bytes: &[u8]) {
        self.bytes.extend_from_slice(bytes);
    }

    /// Returns the next message once it is complete.
    pub fn pop<T: DeserializeOwned>(&mut self) -> Result<Option<T>> {
        let Some((head, rest)) = self.bytes.split_first_chunk::<4>() else {
            return Ok(None);
        };
        let length = u32::from_be_bytes(*head) as usize;
        if length > FRAME_MAX {
            bail!("oversized frame of {length} bytes on the guest's channel");
        }
        let Some(body) = rest.get(..length) else {
            return Ok(None);
        };
        let message = serde_json::from_slice(body).context("invalid message on the guest's channel")?;
        self.bytes.drain(..4 + length);
        Ok(Some(message))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_round_trip_for_any_chunk_size() {
        let first = Numbered { number: 7, body: Request::JobStatus { job: 3 } };
        let second = Numbered { number: 8, body: Request::Kill { job: 4 } };
        let bytes = [encode(&first).unwrap(), encode(&second).unwrap()].concat();
        for cut in 1..bytes.len() {
            let mut decoder = Decoder::default();
            let mut seen = Vec::new();
            for piece in bytes.chunks(cut) {
                decoder.push(piece);
                while let Some(message) = decoder.pop::<Numbered<Request>>().unwrap() {
                    seen.push(message);
                }
            }
            assert_eq!(seen.len(), 2);
            assert!(matches!(seen[0], Numbered { number: 7, body: Request::JobStatus { job: 3 } }));
            assert!(matches!(seen[1], Numbered { number: 8, body: Request::Kill { job: 4 } }));
        }
    }

    #[test]
    fn malformed_frame_is_an_error() {
        for bytes in [&[0, 0, 0, 2, b'{', b'{'][..], &[0xff; 8]] {
            let mut decoder = Decoder::default();
            decoder.push(bytes);
            assert!(decoder.pop::<Numbered<Reply>>().is_err());
        }
    }
}
