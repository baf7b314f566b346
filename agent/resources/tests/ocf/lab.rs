//! The fixture for OCF tests.

use std::{fs, ops::Deref, os::unix::fs::PermissionsExt as _, path::PathBuf, time::Duration};

use baton_resources::ocf::config::{self, ExplicitTimes, OCF_ROOT, OcfRole};
use baton_resources::{
    Capabilities as _, Context, Notifier, PeerNodes, Promotable as _, Resource as _, ResourceInfo, ocf::Ocf,
};
use baton_types::ids::GroupId;

use crate::resource_support::{self, Harness, timeouts};
pub use crate::resource_support::{TIMEOUT, output, text, until};

/// Runs a test in its own namespaces, including a network namespace.
pub fn isolated(test: impl FnOnce(&mut Lab)) {
    resource_support::isolated(&["--net"], || test(&mut Lab::new()));
}

/// The files of a test.
pub struct Lab {
    bench: Harness,
}

impl Deref for Lab {
    type Target = Harness;

    fn deref(&self) -> &Harness {
        &self.bench
    }
}

impl Lab {
    fn new() -> Self {
        Self { bench: Harness::new() }
    }

    /// Returns a path in the test's temporary directory.
    pub fn path(&self, name: &str) -> PathBuf {
        self.bench.dir.path().join(name)
    }

    /// Returns the configuration for one of the installed agents.
    pub fn spec(&self, agent: &str, parameters: &[(&str, &str)]) -> config::Ocf {
        config::Ocf {
            provider: "heartbeat".into(),
            agent: agent.into(),
            ocf_root: OCF_ROOT.into(),
            parameters: parameters.iter().map(|(n, v)| ((*n).to_owned(), (*v).to_owned())).collect(),
            role: OcfRole::Started,
            replicas: false,
            max_lag_ns: None,
            keep_copies: None,
            given: ExplicitTimes { start: true, stop: true, monitor: true, interval: true },
        }
    }

    /// Writes an agent that runs `body` before each action. `$1` is the action, and the file
    /// `$STATE` exists while the resource runs.
    pub fn broken(&self, body: &str) -> config::Ocf {
        let path = self.path("resource.d/test/Broken");
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        let script = format!(
            "#!/bin/sh\nSTATE={}\nmeta() {{ cat <<'X'\n<resource-agent name=\"Broken\"><parameters>\n\
             <parameter name=\"x\"><content type=\"integer\"/></parameter></parameters><actions>\n\
             <action name=\"start\" timeout=\"7s\"/><action name=\"stop\" timeout=\"8s\"/>\n\
             <action name=\"monitor\" timeout=\"9s\" interval=\"33s\"/></actions></resource-agent>\nX\n}}\n{body}\n\
             case $1 in meta-data) meta;; start) touch $STATE;; stop) rm -f $STATE;;\n\
             monitor) [ -e $STATE ] || exit 7;; *) exit 3;; esac\n",
            self.path("state").display()
        );
        fs::write(&path, script).unwrap();
        fs::set_permissions(&path, fs::Permissions::from_mode(0o755)).unwrap();
        config::Ocf {
            provider: "test".into(),
            agent: "Broken".into(),
            ocf_root: self.bench.dir.path().to_owned(),
            ..self.spec("", &[])
        }
    }

    pub fn resource_with_timeout(&self, spec: &config::Ocf, limit: Duration) -> Ocf {
        let common = ResourceInfo {
            group: GroupId::new("net"),
            name: "agent".into(),
            node: "n1".into(),
            nodes: vec!["n1".into(), "n2".into()],
            peers: PeerNodes::default(),
            timeouts: timeouts(limit),
            monitor_interval: Some(Duration::from_secs(10)),
            run_dir: self.path("run"),
            data_dir: self.path("data"),
            realtime: false,
        };
        Ocf::new(&common, spec, &Notifier::new(drop))
    }

    pub fn resource(&self, spec: &config::Ocf) -> Ocf {
        self.resource_with_timeout(spec, TIMEOUT)
    }

    /// Starts the resource and promotes it if it has roles, as the executor does.
    pub fn start(&self, resource: &mut Ocf) {
        self.complete(resource.start(&context())).unwrap();
        if resource.promotable().is_some() {
            self.complete(resource.promote(&context())).unwrap();
        }
    }

    /// Demotes the resource if it has roles and stops it, as the executor does.
    pub fn stop(&self, resource: &mut Ocf) {
        if resource.promotable().is_some() {
            self.complete(resource.demote(&context())).unwrap();
        }
        self.complete(resource.stop(&context())).unwrap();
    }

    /// Asserts that a start fails with a message that contains all of these strings.
    pub fn assert_start_fails(&self, resource: &mut Ocf, expected: &[&str]) {
        assert_contains(&self.complete(resource.start(&context())).unwrap_err().to_string(), expected);
    }
}

/// Asserts that a text contains all of these strings.
pub fn assert_contains(text: &str, expected: &[&str]) {
    for expected in expected {
        assert!(text.contains(expected), "no \"{expected}\" in {text}");
    }
}

pub fn context() -> Context {
    Context::new(GroupId::new("net"), 7)
}
