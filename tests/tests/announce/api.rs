//! The cloud APIs of the tests. Each node reaches its API only on its own loopback interface.

use std::{
    io::{BufRead as _, BufReader, Read as _, Write as _},
    net::{TcpListener, TcpStream},
    path::Path,
    process::Command,
    sync::{Arc, Mutex},
    thread,
};

use anyhow::{Context as _, Result, ensure};
use baton_lab::{netns::NetNs, process::Proc, topology::Lab, wait};

use super::TIMEOUT;

pub const ENDPOINT: &str = "http://127.0.0.1:8700";

#[derive(Clone, Debug)]
pub struct Request {
    pub method: String,
    pub path: String,
    pub body: String,
}

/// Serves [`ENDPOINT`] on every node. The handler gets the node's index, and returns the status and
/// the body.
pub fn serve(lab: &Lab, handler: impl Fn(usize, Request) -> (u16, String) + Send + Sync + 'static) -> Result<()> {
    let handler = Arc::new(handler);
    for (node, machine) in lab.nodes.iter().enumerate() {
        let (listener, handler) = (machine.ns.run(|| TcpListener::bind("127.0.0.1:8700"))??, Arc::clone(&handler));
        thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                let handler = Arc::clone(&handler);
                thread::spawn(move || -> Result<()> {
                    let (status, body) = handler(node, read_request(&stream)?);
                    let kind = if body.starts_with('{') { "application/json" } else { "text/xml" };
                    let head = format!("Content-Type: {kind}\r\nContent-Length: {}\r\nConnection: close", body.len());
                    Ok(write!(&stream, "HTTP/1.1 {status} -\r\n{head}\r\n\r\n{body}")?)
                });
            }
        });
    }
    Ok(())
}

fn read_request(stream: &TcpStream) -> Result<Request> {
    let mut reader = BufReader::new(stream);
    let head: Vec<String> = reader.by_ref().lines().map_while(Result::ok).take_while(|line| !line.is_empty()).collect();
    let length = head.iter().find_map(|line| line.to_lowercase().strip_prefix("content-length: ")?.parse().ok());
    let mut body = String::new();
    reader.take(length.unwrap_or(0)).read_to_string(&mut body)?;
    let mut words = head.first().context("the request is empty")?.split(' ').map(str::to_owned);
    Ok(Request { method: words.next().unwrap_or_default(), path: words.next().unwrap_or_default(), body })
}

/// What the proxy in front of moto does with a node's requests.
#[derive(Debug, Default)]
pub struct Faults {
    pub is_throttling: bool,
    /// This node fails the check of its permissions.
    pub denies: Option<usize>,

    /// Changes from this node are kept in `delayed`, and their callers wait.
    pub delays: Option<usize>,
    pub delayed: Vec<String>,
    /// The number of changes that were passed on.
    pub changes: usize,
}

/// moto's emulation of EC2, behind a proxy.
pub struct Ec2 {
    pub faults: Arc<Mutex<Faults>>,
    ns: NetNs,
    _server: Proc,
}

impl Ec2 {
    pub fn start(lab: &Lab) -> Result<Self> {
        let target = Path::new(env!("CARGO_TARGET_TMPDIR")).parent().context("CARGO_TARGET_TMPDIR has no parent")?;
        let mut command = Command::new(target.join("moto/bin/moto_server"));
        command.args(["-H", "127.0.0.1", "-p", "5000"]).env_clear();
        command.env("MOTO_EC2_LOAD_DEFAULT_AMIS", "false").env("AWS_EC2_METADATA_DISABLED", "true");
        let (ns, faults) = (lab.observer.ns.clone(), Arc::new(Mutex::new(Faults::default())));
        let server = Proc::spawn(lab.dir(), &ns, "moto", command)?;
        wait::until(2 * TIMEOUT, "moto to start", || Ok(post(&ns, "Action=DescribeVpcs").is_ok()))?;
        let (upstream, shared) = (ns.clone(), Arc::clone(&faults));
        serve(lab, move |node, Request { body, .. }| {
            let (is_change, mut faults) = (!body.contains("Action=Describe"), shared.lock().unwrap());
            if faults.is_throttling {
                let error = "<Error><Code>RequestLimitExceeded</Code><Message>Slow down</Message></Error>";
                return (503, format!("<Response><Errors>{error}</Errors></Response>"));
            }
            // moto ignores `DryRun` in some calls.
            if body.contains("DryRun=true") {
                let code = if faults.denies == Some(node) { "UnauthorizedOperation" } else { "DryRunOperation" };
                return (
                    412,
                    format!(
                        "<Response><Errors><Error><Code>{code}</Code><Message>-</Message></Error></Errors></Response>"
                    ),
                );
            }
            if is_change && faults.delays == Some(node) {
                faults.delayed.push(body);
                drop(faults);
                thread::sleep(TIMEOUT);
                return (504, String::new());
            }
            faults.changes += usize::from(is_change);
            drop(faults);
            post(&upstream, &body).unwrap_or_else(|error| (502, error.to_string()))
        })?;
        Ok(Self { faults, ns, _server: server })
    }

    /// Calls the API past the proxy, and returns the first value of an element in the response.
    pub fn call(&self, query: &str, element: &str) -> Result<String> {
        let (status, body) = post(&self.ns, query)?;
        ensure!(status == 200, "{query}: {body}");
        let value = body.split_once(&format!("<{element}>")).and_then(|(_, rest)| rest.split('<').next());
        Ok(value.unwrap_or_default().to_owned())
    }
}

fn post(ns: &NetNs, query: &str) -> Result<(u16, String)> {
    let body = if query.contains("Version=") { query.to_owned() } else { format!("{query}&Version=2016-11-15") };
    let mut stream = ns.run(|| TcpStream::connect("127.0.0.1:5000"))??;
    // moto takes the service and the region from the signature's scope.
    write!(
        stream,
        "POST / HTTP/1.0\r\nHost: 127.0.0.1:5000\r\nContent-Type: application/x-www-form-urlencoded\r\n\
         Authorization: AWS4-HMAC-SHA256 Credential=testing/20260101/us-east-1/ec2/aws4_request, \
         SignedHeaders=host, Signature=0\r\nContent-Length: {}\r\n\r\n{body}",
        body.len()
    )?;
    let mut response = String::new();
    stream.read_to_string(&mut response)?;
    let (head, body) = response.split_once("\r\n\r\n").context("the response has no body")?;
    Ok((head.split(' ').nth(1).context("the response has no status")?.parse()?, body.to_owned()))
}
