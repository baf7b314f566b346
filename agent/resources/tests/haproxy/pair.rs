//! Two HAProxy instances that copy their runtime changes.

use std::{thread::sleep, time::Duration};

use baton_haproxy::changes::describe;
use baton_host::process::Process;
use baton_resources::{HealthEvent, Resource as _, Standby as _, Stateful as _, haproxy};
use baton_types::ids::VoterId;
use rustix::process::Signal;

use crate::lab::{Lab, Node, context, echo_server, until};

pub const CFG: &str = "global
    stats socket DIR/NODE.sock mode 600 level admin
defaults
    mode http
    timeout connect 1s
    timeout client 60s
    timeout server 60s
    option idle-close-on-response
frontend f
    bind DIR/NODE.http
    bind DIR/NODE.https ssl crt DIR/site.pem
    http-request deny if { path -f DIR/a.acl }
    http-request return status 200 hdr x %[path,map_beg(DIR/a.map,none)]
backend b
    balance roundrobin
    server s1 127.0.0.1:9001 check inter 100ms
    server s2 127.0.0.1:9002 weight 50
    server s3 127.0.0.1:9003 disabled
    server s4 DIR/s4.sock
    server s5 127.0.0.1:9005 agent-check agent-port 9
    server s6 127.0.0.1:9006 track s7
    server s7 127.0.0.1:9007 check inter 100ms
";

pub fn certificate() -> String {
    let request = "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=lab -keyout - -out -";
    let generate = || std::process::Command::new("openssl").args(request.split(' ')).output().unwrap().stdout;
    // The lab would take these letters for its placeholder, and about one certificate in 400 has them.
    std::iter::repeat_with(|| String::from_utf8(generate()).unwrap()).find(|pem| !pem.contains("DIR")).unwrap()
}

impl Lab {
    pub fn write_data(&self) {
        echo_server(9001);
        self.write("a.map", "/x/ first\n/x second\n/ rest\n");
        self.write("a.acl", "/private\n");
        self.write("site.pem", &certificate());
    }

    /// Returns the owner and the standby.
    pub fn pair(&self) -> (Node, Node) {
        self.write_data();
        (self.serving(self.start("lb1", CFG)), self.start("lb2", CFG))
    }

    pub fn start(&self, name: &str, cfg: &str) -> Node {
        self.write(&format!("{name}.cfg"), &cfg.replace("NODE", name));
        self.adopt(name, self.spec(name))
    }

    /// Starts a node's agent, and waits until it knows the worker.
    pub fn adopt(&self, name: &str, spec: baton_config::Haproxy) -> Node {
        let mut node = self.node(name, spec);
        self.complete(node.haproxy.start_standby()).unwrap();
        self.ready(&mut node);
        node.changes();
        node
    }

    pub fn serving(&self, mut node: Node) -> Node {
        self.complete(node.haproxy.start(&context())).unwrap();
        node
    }

    /// Prepares a move, and returns what it would skip.
    pub fn hand_over(&self, from: &mut Node, to: &mut Node) -> String {
        let export = self.complete(from.haproxy.export()).unwrap();
        let skipped = self.complete(to.haproxy.import(&export.state)).unwrap();
        [export.skipped, skipped].concat().join("; ")
    }

    /// Runs commands in which `DIR` stands for the test's directory.
    pub fn api(&self, node: &Node, command: &str) -> String {
        node.query(&command.replace("DIR/", self.path("").to_str().unwrap()))
    }

    /// Returns the entries of `a.map` or `a.acl`.
    pub fn entries(&self, node: &Node, kind: &str) -> Vec<String> {
        let dump = self.api(node, &format!("show {kind} DIR/a.{kind}"));
        dump.lines().filter_map(|line| Some(line.split_once(' ')?.1.to_owned())).collect()
    }

    /// Changes a file so that its time is later than the start of HAProxy.
    pub fn edit(&self, name: &str, text: &str) {
        sleep(Duration::from_millis(20));
        self.write(name, text);
    }
}

impl Node {
    /// Reads everything now, and lists the runtime changes.
    pub fn changes(&self) -> Vec<String> {
        let report = haproxy::list_changes(self.id, VoterId(1), self.haproxy.name()).unwrap();
        report.items.iter().map(|item| describe(&item.part, &item.key)).collect()
    }

    /// Returns the address, the weight and the state of a server.
    pub fn server(&self, name: &str) -> String {
        let text = self.query("show servers state");
        let it = baton_haproxy::servers::parse(&text).into_iter().find(|server| server.name == name).unwrap();
        format!("{}:{} {} {}", it.address, it.port, it.weight, it.state())
    }

    /// Reloads as an operator does, without asking Baton.
    pub fn reload(&self) {
        let old = Process::open(self.worker()).unwrap();
        let master = Process::open(old.parent().unwrap()).unwrap();
        // A master that has only just started can lose the signal.
        sleep(Duration::from_millis(300));
        master.signal(Signal::USR2).unwrap();
        until(|| old.has_exited() && self.worker() != old.pid(), || "no new worker".into());
        self.changes();
    }

    /// Waits for the next change of the warning that the nodes differ.
    pub fn warning(&self) -> String {
        loop {
            if let HealthEvent::Conditions { conditions, .. } = self.event() {
                return conditions.iter().map(|condition| format!("{condition:?}")).collect();
            }
        }
    }
}
