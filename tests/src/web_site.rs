//! A scene for changes of files. Each machine has its own files under the same path, and HAProxy
//! responds with the word in its configuration.

use std::{
    fs,
    io::{self, Read as _, Write as _},
    net::TcpStream,
    path::Path,
    sync::mpsc::{self, RecvTimeoutError},
    thread,
    time::{Duration, Instant, UNIX_EPOCH},
};

use anyhow::{Result, anyhow};

use crate::{
    baton::Baton,
    scene::Scene,
    topology::{Spec, VIP4},
    wait,
};
use baton_host::clock;

/// A health check that every node runs.
pub const NODE_CHECK: &str = "[[group.resource]]\nname = \"page\"\nkind = \"check\"\nscope = \"node\"\nrequires = []\nhttp = \"http://127.0.0.1:80/\"\n";
/// A health check that only the owner runs, so that no standby can reveal a fault.
pub const OWNER_CHECK: &str =
    "[[group.resource]]\nname = \"page\"\nkind = \"check\"\nscope = \"group\"\nhttp = \"http://127.0.0.1:80/\"\n";

const TIMEOUT: Duration = Duration::from_secs(90);
const REQUEST_INTERVAL: Duration = Duration::from_millis(10);

pub struct WebSite {
    pub scene: Scene,
    /// The position of the first owner.
    pub owner: usize,
}

/// What a client has seen.
#[derive(Debug, Default)]
pub struct Visits {
    pub requests: u64,
    pub failures: u64,
    /// The longest time without a page, and the time of day at which it ended.
    pub longest_gap: Duration,
    pub gap_ended: Duration,
}

impl WebSite {
    /// `sections` are added to the group.
    pub fn start(name: &str, agents: Baton, sections: &str) -> Result<Self> {
        let builder = Scene::builder(Spec::standard(name))?.without_probe();
        let shared = builder.lab.dir().path().join("etc");
        fs::create_dir(&shared)?;
        for machine in builder.lab.voters() {
            let own = Baton::dir(&builder.lab, machine).join("etc");
            fs::create_dir_all(&own)?;
            fs::write(own.join("haproxy.cfg"), configuration(&shared, &page_rule("first")))?;
            machine.ns.mount_privately(&own, &shared)?;
        }
        let resources = format!("[[group.haproxy]]\nconfig = \"{{lab}}/etc/haproxy.cfg\"\n{sections}");
        let mut scene = builder.start(Box::new(agents.with_resources(&resources)))?;
        let site = Self { owner: scene.wait_until_steady(TIMEOUT)?, scene };
        site.wait_for_page("first").map(|()| site)
    }

    /// Returns the path under which every machine sees its own file.
    pub fn path(&self, name: &str) -> String {
        self.scene.lab.dir().path().join("etc").join(name).display().to_string()
    }

    /// Returns the option of `baton config apply` that gives a file new contents.
    pub fn carry(&self, name: &str, contents: impl AsRef<[u8]>) -> Result<String> {
        let draft = self.scene.lab.dir().path().join(format!("draft-{}", clock::now()));
        fs::write(&draft, contents)?;
        Ok(format!("--file={}={}", self.path(name), draft.display()))
    }

    /// Like [`Self::carry`], for a `haproxy.cfg` with these lines. Without any, it responds with 503.
    pub fn carry_rules(&self, rules: &str) -> Result<String> {
        self.carry("haproxy.cfg", configuration(self.path("").as_ref(), rules))
    }

    pub fn wait_for_page(&self, word: &str) -> Result<()> {
        wait::until(TIMEOUT, &format!("the page `{word}`"), || {
            Ok(self.scene.client()?.run(request)?.is_ok_and(|page| page == word))
        })
    }

    /// Requests the page throughout a change.
    pub fn visit<T>(&self, change: impl FnOnce() -> Result<T>) -> Result<(T, Visits)> {
        let (client, (stop, stopped)) = (self.scene.client()?, mpsc::channel::<()>());
        let visitor = thread::spawn(move || -> Result<Visits> {
            client.enter()?;
            let (mut visits, mut last, mut is_over) = (Visits::default(), Instant::now(), false);
            while !is_over {
                is_over = stopped.recv_timeout(REQUEST_INTERVAL) == Err(RecvTimeoutError::Disconnected);
                let is_served = request().is_ok();
                visits.requests += 1;
                visits.failures += u64::from(!is_served);
                if last.elapsed() > visits.longest_gap {
                    (visits.longest_gap, visits.gap_ended) = (last.elapsed(), UNIX_EPOCH.elapsed()?);
                }
                if is_served {
                    last = Instant::now();
                }
            }
            Ok(visits)
        });
        let result = change();
        drop(stop);
        let visits = visitor.join().map_err(|_panic| anyhow!("the client panicked"))??;
        Ok((result?, visits))
    }
}

pub fn page_rule(word: &str) -> String {
    format!("http-request return status 200 content-type text/plain lf-string \"{word}\"")
}

fn configuration(dir: &Path, rules: &str) -> String {
    format!(
        "global\n  stats socket {} mode 600 level admin\n  nbthread 1\n  maxconn 200\n\
         defaults\n  mode http\n  option idle-close-on-response\n  timeout client 1m\n\
         frontend web\n  bind :80\n  {rules}\n",
        dir.join("admin.sock").display()
    )
}

fn request() -> io::Result<String> {
    // The kernel completes the handshake, so only the response can be late on a busy machine.
    let mut stream = TcpStream::connect_timeout(&(VIP4, 80).into(), Duration::from_millis(250))?;
    stream.set_read_timeout(Some(Duration::from_secs(5)))?;
    stream.write_all(b"GET / HTTP/1.0\r\n\r\n")?;
    let mut response = String::new();
    stream.read_to_string(&mut response)?;
    match response.split_once("\r\n\r\n") {
        Some((head, body)) if head.split(' ').nth(1) == Some("200") => Ok(body.to_owned()),
        _ => Err(io::Error::other(response)),
    }
}
