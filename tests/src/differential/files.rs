//! The versions of the proxy's files, and the responses that they must lead to.

use std::{collections::BTreeMap, process::Command};

use anyhow::{Context as _, Result, ensure};

use super::{
    servers,
    site::{Proxy, Site},
};
use crate::netns::NetNs;

pub const MAP: &str = "/etc/site/words.map";
pub const ACL: &str = "/etc/site/blocked.acl";
pub const CERTIFICATE: &str = "/etc/site/site.pem";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum File {
    Configuration,
    Map,
    Acl,
    Certificate,
}

pub const FILES: [File; 4] = [File::Configuration, File::Map, File::Acl, File::Certificate];

impl File {
    pub const fn path(self, proxy: Proxy) -> &'static str {
        match (self, proxy) {
            (Self::Configuration, Proxy::Haproxy) => "/etc/haproxy/haproxy.cfg",
            (Self::Configuration, Proxy::Nginx) => "/etc/nginx/nginx.conf",
            (Self::Map, _) => MAP,
            (Self::Acl, _) => ACL,
            (Self::Certificate, _) => CERTIFICATE,
        }
    }
}

/// Files that change together.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Part {
    Configuration,
    Certificate,
}

impl Part {
    pub fn files(self) -> &'static [File] {
        match self {
            Self::Configuration => &FILES[..3],
            Self::Certificate => &FILES[3..],
        }
    }
}

/// The version of each of the [`FILES`].
pub type Versions = [u32; 4];

/// The contents of every version.
#[derive(Default)]
pub struct Contents {
    certificates: BTreeMap<u32, String>,
}

impl Contents {
    pub fn of(&mut self, site: &Site, file: File, version: u32) -> Result<String> {
        let path = if version % 2 == 1 { "/blocked" } else { "/private" };
        Ok(match (file, site.proxy) {
            (File::Configuration, _) => site.proxy_configuration(version),
            (File::Map, Proxy::Haproxy) => format!("/word {version}\n/live 0\n"),
            (File::Map, Proxy::Nginx) => format!("add_header X-Word {version} always;\nadd_header X-Live 0 always;\n"),
            (File::Acl, Proxy::Haproxy) => format!("# version {version}\n{path}\n"),
            (File::Acl, Proxy::Nginx) => format!("# version {version}\nlocation = {path} {{ return 403; }}\n"),
            (File::Certificate, _) => self.certificate(version)?,
        })
    }

    fn certificate(&mut self, version: u32) -> Result<String> {
        if let Some(certificate) = self.certificates.get(&version) {
            return Ok(certificate.clone());
        }
        let request = "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 90 -keyout - -out - -subj";
        let output = Command::new("openssl").args(request.split(' ')).arg(format!("/CN={version}")).output()?;
        ensure!(output.status.success(), "openssl has failed: {}", String::from_utf8_lossy(&output.stderr));
        Ok(self.certificates.entry(version).or_insert(String::from_utf8(output.stdout)?).clone())
    }
}

/// The state of a running proxy, apart from what Baton copies.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Process {
    pub loaded: Versions,
    pub has_added_server: bool,
    pub runtime_certificate: Option<u32>,
}

impl Process {
    fn responses(self) -> Responses {
        let [configuration, map, acl, certificate] = self.loaded;
        Responses {
            port: servers::port_of(configuration),
            word: map,
            is_blocked: acl % 2 == 1,
            certificate: self.runtime_certificate.unwrap_or(certificate),
            has_added_server: self.has_added_server,
        }
    }
}

/// What the operator knows about the proxy of one node.
#[derive(Clone, Debug)]
pub struct Node {
    pub written: Versions,
    /// The states that the proxy may be in. There are several if the manual leaves open whether it was reloaded.
    pub processes: Vec<Process>,
}

impl Default for Node {
    fn default() -> Self {
        Self { written: Versions::default(), processes: vec![Process::default()] }
    }
}

impl Node {
    pub fn reload(&mut self) {
        self.processes.clear();
        self.perhaps_reload();
    }

    pub fn perhaps_reload(&mut self) {
        self.processes.push(Process { loaded: self.written, ..Process::default() });
    }

    /// Keeps the states that explain the responses.
    pub fn observe(&mut self, responses: Responses) -> Result<()> {
        let expected: Vec<_> = self.processes.iter().map(|process| process.responses()).collect();
        ensure!(expected.contains(&responses), "got {responses:?} instead of one of {expected:?}");
        self.processes.retain(|process| process.responses() == responses);
        Ok(())
    }
}

/// What a client can find out about the files and the runtime changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Responses {
    port: u16,
    word: u32,
    is_blocked: bool,
    certificate: u32,
    has_added_server: bool,
}

pub struct Visit {
    pub node: String,
    pub responses: Responses,
    /// The entry of the map that is changed at runtime. It is 0 in every file.
    pub live: u32,
}

/// Requests some pages over TLS.
pub fn visit(client: &NetNs, vip: &str) -> Result<Visit> {
    let mut curl = client.command("curl");
    curl.args(["--silent", "--insecure", "--noproxy", "*", "--max-time", "10", "--write-out"]);
    curl.arg("\npage %{http_code} %header{x-node} %header{x-word} %header{x-live} %header{x-port}\n%{certs}\n");
    let output = String::from_utf8(curl.arg(format!("https://{vip}/{{,blocked,added}}")).output()?.stdout)?;
    parse_visit(&output).with_context(|| format!("{vip} has not served the pages: {output}"))
}

fn parse_visit(output: &str) -> Option<Visit> {
    let pages: Vec<Vec<&str>> =
        output.lines().filter_map(|line| Some(line.strip_prefix("page ")?.split(' ').collect())).collect();
    let [root, blocked, added] = &pages[..] else { return None };
    let ["200", node, word, live, port] = root[..] else { return None };
    let subject = output.lines().find(|line| line.starts_with("Subject:"))?;
    let responses = Responses {
        port: port.parse().ok()?,
        word: word.parse().ok()?,
        is_blocked: blocked[0] == "403",
        certificate: subject.rsplit('=').next()?.trim().parse().ok()?,
        has_added_server: added[0] == "200",
    };
    Some(Visit { node: node.to_owned(), responses, live: live.parse().ok()? })
}
