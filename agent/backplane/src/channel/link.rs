//! Encryption, framing and I/O for one established connection.
//!
//! A sender encrypts and writes on its own task. Only data that the socket does not accept
//! immediately is queued for the writer.

use std::{
    io,
    sync::{
        Mutex,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use baton_host::lock;
use bytes::{Buf, Bytes, BytesMut};
use snow::StatelessTransportState;
use tokio::{net::TcpStream, sync::Notify, time::timeout};

use super::limits::{CHUNK_BYTES_MAX, FRAME_BYTES_MAX, MESSAGE_BYTES_MAX, QUEUE_BYTES_MAX, STUCK_TIMEOUT, TAG_BYTES};

#[derive(Debug, thiserror::Error)]
pub(super) enum DisconnectReason {
    #[error("the peer closed the connection")]
    Closed,
    #[error("connection lost")]
    Io(#[from] io::Error),
    #[error("cannot decrypt a frame")]
    Ciphertext,
    #[error("a message was truncated, oversized or of an unknown kind")]
    Message,
    #[error("the peer read nothing for {STUCK_TIMEOUT:?} or fell {QUEUE_BYTES_MAX} bytes behind")]
    Stuck,
    #[error("replaced by a newer connection or a restarted peer")]
    Replaced,
}

impl DisconnectReason {
    /// Whether the peer has ended the connection, as its kernel does when the agent exits.
    pub(super) fn is_hang_up(&self) -> bool {
        match self {
            Self::Closed => true,
            Self::Io(error) => matches!(error.kind(), io::ErrorKind::ConnectionReset | io::ErrorKind::BrokenPipe),
            Self::Ciphertext | Self::Message | Self::Stuck | Self::Replaced => false,
        }
    }
}

/// An established, authenticated connection.
pub(super) struct Link {
    stream: TcpStream,
    noise: StatelessTransportState,
    send_queue: Mutex<SendQueue>,
    data_queued: Notify,
    closed: AtomicBool,
    closing: Notify,
}

#[derive(Default)]
struct SendQueue {
    nonce: u64,
    buffer: BytesMut,
    stuck: bool,
}

impl Link {
    /// `sent` is the number of frames that the handshake sent with the transport keys.
    pub fn new(stream: TcpStream, noise: StatelessTransportState, sent: u64) -> Self {
        Self {
            stream,
            noise,
            send_queue: Mutex::new(SendQueue { nonce: sent, ..SendQueue::default() }),
            data_queued: Notify::new(),
            closed: AtomicBool::new(false),
            closing: Notify::new(),
        }
    }

    /// Sends a message, and queues whatever the socket does not accept. Returns `false` if the
    /// connection is closed.
    pub fn send(&self, message: &[u8]) -> bool {
        if self.closed.load(Relaxed) {
            return false;
        }
        let mut out = lock(&self.send_queue);
        if out.stuck || out.buffer.len() + message.len() > QUEUE_BYTES_MAX {
            out.stuck = true;
            self.close();
            return false;
        }
        let empty = out.buffer.is_empty();
        if !self.encrypt(&mut out, message) {
            self.close();
            return false;
        }
        if empty && self.flush(&mut out).is_err() {
            self.close();
            return false;
        }
        if !out.buffer.is_empty() {
            self.data_queued.notify_one();
        }
        true
    }

    /// Encrypts a message and appends its frames to the queue.
    fn encrypt(&self, out: &mut SendQueue, message: &[u8]) -> bool {
        let mut chunks = message.chunks(CHUNK_BYTES_MAX).peekable();
        let mut plain = Vec::with_capacity(message.len().min(CHUNK_BYTES_MAX) + 1);
        while let Some(chunk) = chunks.next() {
            plain.clear();
            plain.push(u8::from(chunks.peek().is_none()));
            plain.extend_from_slice(chunk);
            let length = plain.len() + TAG_BYTES;
            let Ok(prefix) = u16::try_from(length) else {
                return false;
            };
            let at = out.buffer.len();
            out.buffer.extend_from_slice(&prefix.to_be_bytes());
            out.buffer.resize(at + 2 + length, 0);
            if self.noise.write_message(out.nonce, &plain, &mut out.buffer[at + 2..]).is_err() {
                return false;
            }
            out.nonce += 1;
        }
        true
    }

    /// Writes as much as the socket accepts. An error means that the connection is broken.
    fn flush(&self, out: &mut SendQueue) -> io::Result<()> {
        while !out.buffer.is_empty() {
            match self.stream.try_write(&out.buffer) {
                Ok(written) => out.buffer.advance(written),
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => break,
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    /// Closes the connection, which makes [`Link::run`] return.
    pub fn close(&self) {
        self.closed.store(true, Relaxed);
        self.closing.notify_one();
    }

    /// Runs the connection until it closes, and passes each message to `receive`, which returns
    /// whether it was valid. `received` is the number of frames that the handshake received with
    /// the transport keys.
    pub async fn run(&self, received: u64, receive: impl FnMut(Bytes) -> bool) -> DisconnectReason {
        let end = tokio::select! {
            end = self.read(received, receive) => end,
            end = self.write() => end,
            () = self.closing.notified() => {
                if lock(&self.send_queue).stuck { DisconnectReason::Stuck } else { DisconnectReason::Replaced }
            }
        };
        self.close();
        end
    }

    async fn write(&self) -> DisconnectReason {
        loop {
            self.data_queued.notified().await;
            loop {
                if lock(&self.send_queue).buffer.is_empty() {
                    break;
                }
                match timeout(STUCK_TIMEOUT, self.stream.writable()).await {
                    // A broken socket is always writable. Without the return below, this loop would
                    // never yield the thread.
                    Ok(Ok(())) => {
                        let flushed = self.flush(&mut lock(&self.send_queue));
                        if let Err(error) = flushed {
                            return error.into();
                        }
                    }
                    Ok(Err(error)) => return error.into(),
                    Err(_) => return DisconnectReason::Stuck,
                }
            }
        }
    }

    async fn read(&self, received: u64, mut receive: impl FnMut(Bytes) -> bool) -> DisconnectReason {
        let mut decoder = FrameDecoder::new(received);
        loop {
            if let Err(error) = self.stream.readable().await {
                return error.into();
            }
            decoder.input.reserve(1 << 14);
            match self.stream.try_read_buf(&mut decoder.input) {
                Ok(0) => return DisconnectReason::Closed,
                Ok(_) => {}
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => continue,
                Err(error) => return error.into(),
            }
            loop {
                match decoder.next_message(&self.noise) {
                    Ok(Some(message)) => {
                        if !receive(message) {
                            return DisconnectReason::Message;
                        }
                    }
                    Ok(None) => break,
                    Err(end) => return end,
                }
            }
            // A peer that sends continuously must not starve the other tasks on this thread.
            tokio::task::consume_budget().await;
        }
    }
}

/// Decrypts frames and reassembles messages.
struct FrameDecoder {
    nonce: u64,
    input: BytesMut,
    message: BytesMut,
    plain: Vec<u8>,
}

impl FrameDecoder {
    fn new(nonce: u64) -> Self {
        Self { nonce, input: BytesMut::new(), message: BytesMut::new(), plain: vec![0; FRAME_BYTES_MAX] }
    }

    /// Returns the next complete message, or `None` if more input is needed.
    fn next_message(&mut self, noise: &StatelessTransportState) -> Result<Option<Bytes>, DisconnectReason> {
        while let [high, low, rest @ ..] = &*self.input {
            let length = usize::from(u16::from_be_bytes([*high, *low]));
            let Some(frame) = rest.get(..length) else {
                return Ok(None);
            };
            let size =
                noise.read_message(self.nonce, frame, &mut self.plain).map_err(|_| DisconnectReason::Ciphertext)?;
            self.nonce += 1;
            self.input.advance(2 + length);
            let Some((last, chunk)) = self.plain[..size].split_first() else {
                return Err(DisconnectReason::Message);
            };
            if self.message.len() + chunk.len() > MESSAGE_BYTES_MAX {
                return Err(DisconnectReason::Message);
            }
            self.message.extend_from_slice(chunk);
            if *last != 0 {
                return Ok(Some(self.message.split().freeze()));
            }
        }
        Ok(None)
    }
}

/// Returns the delay before the next connection attempt.
pub(super) fn reconnect_delay(end: &DisconnectReason, usual: Duration) -> Duration {
    match end {
        // The machine responded a moment ago and its agent may have restarted, so retry sooner.
        DisconnectReason::Closed | DisconnectReason::Io(_) => usual / 5,
        _ => usual,
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use snow::Builder;

    use super::*;

    fn transports() -> (StatelessTransportState, StatelessTransportState) {
        let build = || Builder::new("Noise_NNpsk0_25519_ChaChaPoly_BLAKE2s".parse().expect("pattern"));
        let mut one = build().psk(0, &[7; 32]).expect("key").build_initiator().expect("built");
        let mut two = build().psk(0, &[7; 32]).expect("key").build_responder().expect("built");
        let (mut wire, mut plain) = ([0; 100], [0; 100]);
        let length = one.write_message(&[], &mut wire).expect("written");
        two.read_message(&wire[..length], &mut plain).expect("read");
        let length = two.write_message(&[], &mut wire).expect("written");
        one.read_message(&wire[..length], &mut plain).expect("read");
        (one.into_stateless_transport_mode().expect("done"), two.into_stateless_transport_mode().expect("done"))
    }

    fn frame(noise: &StatelessTransportState, nonce: u64, plain: &[u8]) -> Vec<u8> {
        let mut wire = vec![0; plain.len() + TAG_BYTES];
        noise.write_message(nonce, plain, &mut wire).expect("written");
        [&u16::try_from(wire.len()).expect("short").to_be_bytes()[..], &wire].concat()
    }

    fn decode_all(noise: &StatelessTransportState, input: &[u8]) -> Result<Vec<Bytes>, DisconnectReason> {
        let mut decoder = FrameDecoder::new(0);
        let mut messages = Vec::new();
        // Feed single bytes, because TCP may split frames anywhere.
        for byte in input {
            decoder.input.extend_from_slice(&[*byte]);
            while let Some(message) = decoder.next_message(noise)? {
                messages.push(message);
            }
        }
        Ok(messages)
    }

    /// A reset socket is always writable. The writer must exit instead of spinning and starving the
    /// thread.
    #[test]
    fn writer_exits_after_connection_reset() {
        let (done, ended) = std::sync::mpsc::channel();
        std::thread::spawn(move || {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("runtime");
            runtime.block_on(async {
                let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("bound");
                let stream = TcpStream::connect(listener.local_addr().expect("address")).await.expect("connected");
                let (other, _) = listener.accept().await.expect("accepted");
                socket2::SockRef::from(&other).set_linger(Some(std::time::Duration::ZERO)).expect("set");
                drop(other);
                let link = Link::new(stream, transports().0, 0);
                link.send_queue.lock().expect("lock").buffer.extend_from_slice(b"waiting");
                link.data_queued.notify_one();
                done.send(link.write().await.to_string()).expect("send the result");
            });
        });
        ended.recv_timeout(std::time::Duration::from_secs(30)).expect("the writer exits");
    }

    #[test]
    fn fragmented_frames_are_reassembled() {
        let (one, two) = transports();
        let input = [frame(&one, 0, b"\0ab"), frame(&one, 1, b"\x01cd"), frame(&one, 2, b"\x01")].concat();
        assert_eq!(decode_all(&two, &input).expect("valid"), ["abcd", ""]);
    }

    #[test]
    fn forged_replayed_or_empty_frame_closes_the_connection() {
        let (one, two) = transports();
        let good = frame(&one, 0, b"\x01ab");
        for bit in 16..good.len() * 8 {
            let mut forged = good.clone();
            forged[bit / 8] ^= 1 << (bit % 8);
            assert!(matches!(decode_all(&two, &forged), Err(DisconnectReason::Ciphertext)), "bit {bit}");
        }
        assert!(matches!(decode_all(&two, &[&good[..], &good[..]].concat()), Err(DisconnectReason::Ciphertext)));
        assert!(matches!(decode_all(&two, &frame(&one, 0, b"")), Err(DisconnectReason::Message)));
    }

    #[test]
    fn oversized_message_is_rejected() {
        let (one, two) = transports();
        let mut decoder = FrameDecoder::new(0);
        let chunk = vec![0; CHUNK_BYTES_MAX + 1];
        let end = (0..1000).find_map(|nonce| {
            decoder.input.extend_from_slice(&frame(&one, nonce, &chunk));
            decoder.next_message(&two).err()
        });
        assert!(matches!(end, Some(DisconnectReason::Message)));
        assert!(decoder.message.len() <= MESSAGE_BYTES_MAX);
    }

    proptest! {
        #[test]
        fn random_bytes_are_never_a_message(input: Vec<u8>) {
            let (_, two) = transports();
            let opened = decode_all(&two, &input);
            prop_assert!(opened.is_err() || opened.is_ok_and(|messages| messages.is_empty()));
        }
    }
}
