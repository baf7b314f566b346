//! Servers that identify themselves, and clients that verify every byte.

#![allow(dead_code, reason = "each test uses only some helpers")]

use std::{
    io::{Read, Write},
    net::{SocketAddr, TcpListener, TcpStream, UdpSocket},
    thread,
    time::Duration,
};

const TIMEOUT: Duration = Duration::from_secs(20);
const CHUNK: usize = 64 * 1024;

/// Returns the byte at an offset of the test stream.
fn pattern(at: usize) -> u8 {
    (at.wrapping_mul(31) >> 3) as u8
}

fn chunk(at: usize, length: usize) -> Vec<u8> {
    (at..at + length).map(pattern).collect()
}

/// Writes `length` bytes of the pattern.
fn write(stream: &mut TcpStream, length: usize) -> std::io::Result<()> {
    for at in (0..length).step_by(CHUNK) {
        stream.write_all(&chunk(at, CHUNK.min(length - at)))?;
    }
    Ok(())
}

/// Reads `length` bytes and returns whether they match the pattern.
fn read(stream: &mut TcpStream, length: usize) -> std::io::Result<bool> {
    let mut intact = true;
    for at in (0..length).step_by(CHUNK) {
        let mut bytes = vec![0; CHUNK.min(length - at)];
        stream.read_exact(&mut bytes)?;
        intact &= bytes == chunk(at, bytes.len());
    }
    Ok(intact)
}

/// Serves requests until the connection closes. Each request is an upload, answered by the server's
/// name, whether the upload was intact, and a download.
fn serve(mut stream: TcpStream, name: u8) -> std::io::Result<()> {
    loop {
        let mut lengths = [0; 8];
        stream.read_exact(&mut lengths)?;
        let [a, b, c, d, e, f, g, h] = lengths;
        let intact = read(&mut stream, u32::from_le_bytes([a, b, c, d]) as usize)?;
        stream.write_all(&[name, u8::from(intact)])?;
        write(&mut stream, u32::from_le_bytes([e, f, g, h]) as usize)?;
    }
}

/// Serves TCP and UDP on background threads in the caller's network namespace. The UDP response has
/// only the name and the intact flag, so it does not depend on the path MTU.
pub fn start(address: SocketAddr, name: u8) {
    let listener = TcpListener::bind(address).expect("bound");
    thread::spawn(move || {
        for stream in listener.incoming().flatten() {
            thread::spawn(move || serve(stream, name));
        }
    });
    let socket = UdpSocket::bind(address).expect("bound");
    thread::spawn(move || {
        let mut packet = vec![0; CHUNK];
        while let Ok((length, from)) = socket.recv_from(&mut packet) {
            let intact = packet[..length] == chunk(0, length);
            socket.send_to(&[name, u8::from(intact)], from).ok();
        }
    });
}

/// A TCP client.
pub struct Stream(TcpStream);

impl Stream {
    pub fn open(to: SocketAddr) -> Self {
        let stream = TcpStream::connect_timeout(&to, TIMEOUT).expect("connected");
        stream.set_read_timeout(Some(TIMEOUT)).expect("set timeout");
        stream.set_write_timeout(Some(TIMEOUT)).expect("set timeout");
        Self(stream)
    }

    /// Uploads `up` bytes, downloads `down` bytes, and returns the server's name.
    pub fn request(&mut self, up: usize, down: usize) -> char {
        let stream = &mut self.0;
        stream.write_all(&(up as u32).to_le_bytes()).expect("sent");
        stream.write_all(&(down as u32).to_le_bytes()).expect("sent");
        write(stream, up).expect("sent");
        let mut answer = [0; 2];
        stream.read_exact(&mut answer).expect("answered");
        assert_eq!(answer[1], 1, "the upload is corrupt");
        assert!(read(stream, down).expect("download"), "the download is corrupt");
        answer[0].into()
    }
}

/// Receives a datagram, retrying on EINTR. The kernel does not restart a receive on a socket with a
/// timeout (signal(7)).
pub fn receive(socket: &UdpSocket, buffer: &mut [u8]) -> std::io::Result<usize> {
    loop {
        match socket.recv(buffer) {
            Err(e) if e.kind() == std::io::ErrorKind::Interrupted => {}
            received => return received,
        }
    }
}

/// A UDP client.
pub struct Datagrams(UdpSocket);

impl Datagrams {
    pub fn open(to: SocketAddr) -> Self {
        let any: SocketAddr = if to.is_ipv4() { ([0; 4], 0).into() } else { ([0u16; 8], 0).into() };
        let socket = UdpSocket::bind(any).expect("bound");
        socket.connect(to).expect("connected");
        socket.set_read_timeout(Some(TIMEOUT)).expect("set timeout");
        Self(socket)
    }

    /// Sends a datagram of the given length and returns the server's name.
    pub fn request(&self, length: usize) -> char {
        self.0.send(&chunk(0, length)).expect("sent");
        let mut answer = [0; 2];
        assert_eq!(receive(&self.0, &mut answer).expect("answered"), answer.len());
        assert_eq!(answer[1], 1, "the datagram is corrupt");
        answer[0].into()
    }
}
