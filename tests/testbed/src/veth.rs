//! Two network namespaces connected by a veth pair, named `front` locally and `peer` on the other
//! side. Each namespace lives as long as its thread.

use std::{
    io,
    net::IpAddr,
    os::fd::{AsRawFd, FromRawFd, OwnedFd},
    process::Command,
    sync::mpsc,
    thread,
    time::{Duration, Instant},
};

use baton_netlink::{
    RequestSocket,
    link::{self, Link, Mac},
};

pub const TIMEOUT: Duration = Duration::from_secs(30);

type Job = Box<dyn FnOnce() + Send>;

/// The peer namespace, which is destroyed on drop.
pub struct Lab {
    jobs: mpsc::Sender<Job>,
}

/// Runs a test in a new namespace with 192.0.2.1 and 2001:db8::1. The peer namespace has 192.0.2.2
/// and 2001:db8::2.
pub fn run(test: impl FnOnce(&Lab) + Send + 'static) {
    let here = thread::spawn(move || {
        isolate();
        let (jobs, queue) = mpsc::channel::<Job>();
        let (sender, receiver) = mpsc::channel();
        let there = thread::spawn(move || {
            isolate();
            sender.send(rustix::thread::gettid().as_raw_nonzero()).unwrap();
            queue.into_iter().for_each(|job| job());
        });
        let tid = receiver.recv().unwrap();
        // Link-local addresses and their multicast groups derive from these, and must not vary between runs.
        ip("link add front address 02:1a:b0:fe:ed:01 type veth peer name peer address 02:1a:b0:fe:ed:02");
        ip(&format!("link set peer netns {tid}"));
        let lab = Lab { jobs };
        for (device, last) in [("front", 1), ("peer", 2)] {
            let configure = move || {
                write_sysctl(&format!("ipv6/conf/{device}/accept_dad"), "0");
                ip(&format!("link set {device} up"));
                ip(&format!("address add 192.0.2.{last}/24 dev {device}"));
                ip(&format!("address add 2001:db8::{last}/64 dev {device} nodad"));
            };
            if device == "front" { configure() } else { lab.in_peer(configure) }
        }
        wait_until("the link is ready", || link().ready());
        test(&lab);
        drop(lab);
        there.join().expect("the peer namespace's thread");
    });
    if let Err(panic) = here.join() {
        std::panic::resume_unwind(panic);
    }
}

impl Lab {
    /// Runs a closure in the peer namespace and returns its result.
    pub fn in_peer<T: Send + 'static>(&self, job: impl FnOnce() -> T + Send + 'static) -> T {
        let (sender, receiver) = mpsc::channel();
        self.jobs.send(Box::new(move || drop(sender.send(job())))).unwrap();
        receiver.recv().expect("the job in the peer namespace panicked")
    }

    /// Returns the peer's neighbor cache entry for an address, as `ip neigh` prints it.
    pub fn neighbour(&self, address: IpAddr) -> String {
        self.in_peer(move || ip(&format!("neigh show to {address} dev peer")))
    }

    /// Makes the peer resolve an address by sending a packet to it.
    pub fn resolve(&self, address: IpAddr, expect: Mac) {
        wait_until("the peer resolves the address", || {
            self.in_peer(move || {
                let any: IpAddr = if address.is_ipv4() { "0.0.0.0".parse() } else { "::".parse() }.unwrap();
                let socket = std::net::UdpSocket::bind((any, 0)).unwrap();
                drop(socket.send_to(b"who are you", (address, 9)));
            });
            self.neighbour(address).contains(&expect.to_string())
        });
    }
}

/// Returns the current state of the local interface.
pub fn link() -> Link {
    link::by_name(&mut RequestSocket::open().unwrap(), "front").unwrap()
}

/// Opens a packet socket that receives all protocols on an interface.
pub fn listen(index: u32) -> OwnedFd {
    let protocol = (libc::ETH_P_ALL as u16).to_be();
    // SAFETY: socket(2) takes no pointers.
    let fd = unsafe { libc::socket(libc::AF_PACKET, libc::SOCK_RAW | libc::SOCK_CLOEXEC, i32::from(protocol)) };
    assert!(fd >= 0, "{}", io::Error::last_os_error());
    // SAFETY: The descriptor is new and has no other owner.
    let socket = unsafe { OwnedFd::from_raw_fd(fd) };
    // SAFETY: All-zero bytes are a valid `sockaddr_ll`.
    let mut address: libc::sockaddr_ll = unsafe { std::mem::zeroed() };
    address.sll_family = libc::AF_PACKET as u16;
    address.sll_protocol = protocol;
    address.sll_ifindex = index as i32;
    // SAFETY: The pointer and length describe a live `sockaddr_ll`.
    let bound = unsafe {
        libc::bind(socket.as_raw_fd(), (&raw const address).cast(), size_of_val(&address) as libc::socklen_t)
    };
    assert_eq!(bound, 0, "{}", io::Error::last_os_error());
    rustix::net::sockopt::set_socket_recv_buffer_size_force(&socket, 16 << 20).unwrap();
    rustix::net::sockopt::set_socket_timeout(&socket, rustix::net::sockopt::Timeout::Recv, Some(TIMEOUT)).unwrap();
    socket
}

/// Receives frames until `wanted` returns a value.
pub fn receive_frame<T>(socket: &OwnedFd, mut wanted: impl FnMut(&[u8]) -> Option<T>) -> T {
    let deadline = Instant::now() + TIMEOUT;
    let mut buffer = [0; 2048];
    while Instant::now() < deadline {
        // The kernel does not restart an interrupted receive on a socket with a timeout.
        let received =
            rustix::io::retry_on_intr(|| rustix::net::recv(socket, &mut buffer[..], rustix::net::RecvFlags::empty()));
        let (length, _) = received.expect("a frame");
        if let Some(found) = wanted(&buffer[..length]) {
            return found;
        }
    }
    panic!("timed out waiting for the frame");
}

/// Runs ip(8) in the calling thread's namespace, and panics if it fails.
pub fn ip(arguments: &str) -> String {
    let output = Command::new("ip").args(arguments.split_whitespace()).output().expect("ip(8) is installed");
    assert!(output.status.success(), "ip {arguments}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8_lossy(&output.stdout).into_owned()
}

/// Writes a sysctl below /proc/sys/net in the calling thread's namespace.
pub fn write_sysctl(path: &str, value: &str) {
    std::fs::write(format!("/proc/sys/net/{path}"), value).unwrap_or_else(|e| panic!("{path}: {e}"));
}

pub fn wait_until(what: &str, mut condition: impl FnMut() -> bool) {
    let deadline = Instant::now() + TIMEOUT;
    while !condition() {
        assert!(Instant::now() < deadline, "timed out: {what}");
        thread::sleep(Duration::from_millis(5));
    }
}

fn isolate() {
    // SAFETY: unshare(2) with CLONE_NEWNET moves only the calling thread.
    let result = unsafe { libc::unshare(libc::CLONE_NEWNET) };
    assert_eq!(result, 0, "unshare(CLONE_NEWNET), which needs root: {}", io::Error::last_os_error());
    ip("link set lo up");
}
