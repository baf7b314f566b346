//! The fixture for HAProxy tests: a network namespace with HAProxy instances and backend servers.

use std::{
    cell::RefCell,
    fs,
    io::{Read as _, Write as _},
    net::{SocketAddr, TcpListener, TcpStream},
    os::unix::net::UnixStream,
    path::{Path, PathBuf},
    sync::{
        Arc,
        mpsc::{Receiver, channel},
    },
    thread,
    time::{Duration, Instant},
};

use baton_config::{self as config, DrainMode, HaproxyFailurePolicy, ManagedBy};
use baton_host::process::{Identity, Process};
use baton_kernel::{Chain, ExitMonitor, KernelConfig, test_run::Programs};
use baton_resources::{
    Context, Drainable as _, HealthEvent, NodeService as _, Notifier, Operation, ResourceError, ResourceEvent,
    ServiceHealth, Work,
    haproxy::{self, Contact, Courier, Haproxy, Setup},
};
use baton_types::ids::{GroupId, VoterId};
use futures::future::BoxFuture;
use rustix::process::Signal;
use tempfile::TempDir;

use crate::namespace::Namespace;

/// The timeout of every wait.
pub const TIMEOUT: Duration = Duration::from_secs(20);

/// Runs a test in its own network namespace.
pub fn isolated(test: impl FnOnce(&mut Lab) + Send + 'static) {
    Namespace::new().run(move || test(&mut Lab::new()));
}

/// Loads the BPF programs only for their early notification of process exits.
fn exits() -> ExitMonitor {
    let config = KernelConfig {
        cluster: "test".into(),
        cluster_id: 1,
        node: "one".into(),
        bpffs: "/sys/fs/bpf".into(),
        me: VoterId(1),
        voters: vec![VoterId(1)],
        key: [0; 2],
        other_key: None,
        port: 7700,
        incarnation: 1,
        links: Vec::new(),
        client_interfaces: Vec::new(),
        others: Vec::new(),
        vips: Vec::new(),
        macs: Vec::new(),
        chain: Chain::Auto,
        realtime: false,
    };
    Programs::load(&config)
        .and_then(|mut programs| programs.exits())
        .expect("run as root, in the initial PID namespace")
}

/// Connects the nodes within the test's process.
struct Direct(VoterId, Contact);

impl Courier for Direct {
    fn contact(&self, _node: VoterId) -> Contact {
        self.1
    }

    fn deliver(&self, node: VoterId, resource: String, page: Vec<u8>) -> BoxFuture<'_, Result<(), String>> {
        Box::pin(async move { haproxy::accept_changes(node, self.0, &resource, &page) })
    }
}

/// The files of a test. Dropping it stops the HAProxy instances that were started.
pub struct Lab {
    dir: TempDir,
    /// Detects a process exit as it begins. If this is `None`, an exit is detected once it is
    /// complete.
    pub exits: Option<Arc<ExitMonitor>>,
    /// How new nodes see each other.
    pub contact: Contact,
    runtime: tokio::runtime::Runtime,
}

impl Lab {
    fn new() -> Self {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        Self { dir: tempfile::tempdir().unwrap(), exits: Some(Arc::new(exits())), contact: Contact::Ready, runtime }
    }

    /// Returns a path in the test's temporary directory.
    pub fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    /// Writes a file, replacing `DIR` with the test's directory.
    pub fn write(&self, name: &str, text: &str) -> PathBuf {
        let path = self.path(name);
        fs::write(&path, text.replace("DIR", self.dir.path().to_str().unwrap())).unwrap();
        path
    }

    /// Returns the default HAProxy settings for a node.
    pub fn spec(&self, node: &str) -> config::Haproxy {
        config::Haproxy {
            config: [1, 2].map(|id| (VoterId(id), self.path(&format!("{node}.cfg")))).into(),
            binary: "/usr/sbin/haproxy".into(),
            managed: ManagedBy::Process,
            socket: None,
            backends_min: 1,
            is_backends_min_explicit: false,
            peers: None,
            on_failure: HaproxyFailurePolicy::Move,
            restarts: 3,
            restart_window: 60_000_000_000,
            drain: DrainMode::Soft,
            copy_changes: true,
        }
    }

    /// Creates the resource of a node without starting HAProxy.
    pub fn node(&self, node: &str, spec: config::Haproxy) -> Node {
        let (sender, events) = channel();
        let setup = Setup {
            group: GroupId::new("web"),
            // Tests in one process must not find each other's instances.
            name: format!("web/haproxy-{}", self.dir.path().display()),
            instance: format!("web/haproxy-{node}"),
            node: node.to_owned(),
            node_id: VoterId(if node == "lb1" { 1 } else { 2 }),
            config: self.path(&format!("{node}.cfg")),
            run_dir: self.path("run"),
            spec,
            realtime: false,
        };
        let notifier = Notifier::new(move |event| drop(sender.send(event)))
            .with_courier(Arc::new(Direct(setup.node_id, self.contact)));
        Node {
            id: setup.node_id,
            haproxy: Haproxy::new(setup, notifier, self.exits.clone()),
            events,
            socket: self.path(&format!("{node}.sock")),
        }
    }

    /// Runs an operation to completion.
    pub fn complete<T>(&self, work: Work<'_, T>) -> Result<T, ResourceError> {
        self.runtime.block_on(work.within(TIMEOUT * 2, "haproxy", Operation::Monitor))
    }

    /// Waits until a node is ready.
    pub fn ready(&self, node: &mut Node) {
        let last = RefCell::new(String::new());
        until(
            || {
                last.replace(self.reason(node));
                *last.borrow() == "ready"
            },
            || format!("not ready: {:?}", last.borrow()),
        );
    }

    /// Returns what a fresh survey finds.
    pub fn health(&self, node: &mut Node) -> ServiceHealth {
        // The health shows the result.
        drop(self.complete(node.haproxy.examine()));
        node.haproxy.health()
    }

    /// Returns the first thing that does not work on a node, or "ready".
    pub fn reason(&self, node: &mut Node) -> String {
        match self.health(node) {
            ServiceHealth::Up(faults) => faults.shortfalls.first().map_or("ready", |(it, _)| &it.text).to_owned(),
            other => other.outage().unwrap().to_owned(),
        }
    }

    /// Drains a node, and waits for its soft stop.
    pub fn drain(&self, node: &mut Node) -> Result<(), ResourceError> {
        self.complete(node.haproxy.drain(&context()))?;
        self.runtime.block_on(node.haproxy.finish_drain())
    }
}

impl Drop for Lab {
    fn drop(&mut self) {
        let Ok(files) = fs::read_dir(self.path("run")) else { return };
        for file in files.filter_map(|f| Some(f.ok()?.path())).filter(|f| f.extension().is_some_and(|e| e == "json")) {
            let record: serde_json::Value = serde_json::from_slice(&fs::read(file).unwrap()).unwrap();
            let master: Identity = serde_json::from_value(record["master"].clone()).unwrap();
            if let Ok(process) = Process::find(&master) {
                drop(process.signal(Signal::TERM));
                process.terminate(Duration::from_secs(2));
            }
        }
    }
}

/// One node's HAProxy.
pub struct Node {
    pub id: VoterId,
    pub haproxy: Haproxy,
    pub events: Receiver<ResourceEvent>,
    pub socket: PathBuf,
}

impl Node {
    /// Returns the next event of this resource.
    pub fn event(&self) -> HealthEvent {
        let event = self.events.recv_timeout(TIMEOUT).expect("an event");
        assert_eq!((event.group.to_string().as_str(), event.resource.starts_with("web/haproxy-")), ("web", true));
        if event.kind == HealthEvent::Changed { self.event() } else { event.kind }
    }

    /// Returns the next exit or restart event, skipping changes in health.
    pub fn lifecycle_event(&self) -> HealthEvent {
        loop {
            match self.event() {
                HealthEvent::Degraded(_) | HealthEvent::Recovered => {}
                what => return what,
            }
        }
    }

    /// Runs a command of the runtime API.
    pub fn query(&self, command: &str) -> String {
        query(&self.socket, command)
    }

    /// Returns the PID of the current worker. A slow start continues after its operation has returned.
    pub fn worker(&self) -> u32 {
        let mut worker = None;
        until(
            || {
                worker = self.haproxy.worker();
                worker.is_some()
            },
            || format!("HAProxy is not running: {:?}", self.haproxy.health()),
        );
        worker.unwrap()
    }
}

/// Makes an old worker keep listening for a second after a reload. It has one thread, because a second
/// thread of HAProxy 2.6 occasionally spins instead of exiting when that time is up.
pub fn with_grace(cfg: &str) -> String {
    cfg.replace("global", "global\n    grace 1s\n    nbthread 1")
}

pub fn context() -> Context {
    Context::new(GroupId::new("web"), 7)
}

/// Runs a command of the runtime API, and panics if there is no response.
pub fn query(socket: &Path, command: &str) -> String {
    let mut stream = UnixStream::connect(socket).unwrap();
    writeln!(stream, "{command}").unwrap();
    let mut response = Vec::new();
    stream.read_to_end(&mut response).unwrap();
    String::from_utf8_lossy(&response).into_owned()
}

/// Sends SIGKILL to a process.
pub fn kill(pid: u32) {
    Process::open(pid).unwrap().signal(Signal::KILL).unwrap();
}

/// Waits for a condition.
pub fn until(mut condition: impl FnMut() -> bool, on_timeout: impl FnOnce() -> String) {
    let limit = Instant::now() + TIMEOUT;
    while !condition() {
        if Instant::now() > limit {
            panic!("timed out: {}", on_timeout());
        }
        thread::sleep(Duration::from_millis(5));
    }
}

/// Starts an echo server on this loopback port. It runs until the test process exits.
pub fn echo_server(port: u16) {
    let listener = TcpListener::bind(("127.0.0.1", port)).unwrap();
    thread::spawn(move || {
        for stream in listener.incoming() {
            let Ok(mut stream) = stream else { return };
            thread::spawn(move || {
                let mut buffer = [0; 4096];
                while let Ok(n @ 1..) = stream.read(&mut buffer) {
                    if stream.write_all(&buffer[..n]).is_err() {
                        return;
                    }
                }
            });
        }
    });
}

/// A client of an echo server.
pub struct Client(TcpStream);

impl Client {
    pub fn connect(port: u16) -> Self {
        let address = SocketAddr::from(([127, 0, 0, 1], port));
        let stream = TcpStream::connect_timeout(&address, TIMEOUT).unwrap();
        stream.set_read_timeout(Some(TIMEOUT)).unwrap();
        Self(stream)
    }

    pub fn send(&mut self, text: &str) {
        self.0.write_all(text.as_bytes()).unwrap();
    }

    pub fn receive(&mut self, length: usize) -> String {
        let mut bytes = vec![0; length];
        self.0.read_exact(&mut bytes).unwrap();
        String::from_utf8(bytes).unwrap()
    }

    pub fn echo(&mut self, text: &str) {
        self.send(text);
        assert_eq!(self.receive(text.len()), text);
    }
}
