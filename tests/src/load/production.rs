//! The lab's standard `haproxy.cfg`. Like a production file, it has Debian's defaults, `chroot` and `user`,
//! TLS and HTTP/2, `peers`, a map and an ACL, and many backends, of which one is down.

use std::{fmt::Write as _, net::IpAddr, path::Path, process::Command};

use anyhow::{Context, Result, ensure};

/// The number of backends that the map leads to, apart from the one that is down.
const SITES: usize = 20;

/// What differs between the nodes and the labs.
#[derive(Debug)]
pub struct Production<'a> {
    /// Holds the [`data_files`], and is the root directory of the workers.
    pub directory: &'a Path,
    pub socket: &'a Path,
    pub node: &'a str,
    pub peers: Vec<(&'a str, IpAddr)>,
    /// The addresses of the frontends, as `bind` takes them.
    pub hosts: &'a [String],
    /// The port of the server on 127.0.0.1.
    pub server_port: u16,
    /// Further lines of these two sections.
    pub global: &'a str,
    pub defaults: &'a str,
}

impl Production<'_> {
    /// The frontend on port 80 has no rules, because the benchmarks measure it.
    pub fn text(&self) -> Result<String> {
        let Self { node, server_port, global, defaults, .. } = self;
        let directory = self.directory.display();
        let socket = self.socket.display();
        let mut text = format!(
            "global\n  log /dev/log local1 notice\n  chroot {directory}\n  user haproxy\n  group haproxy\n  \
             stats socket {socket} mode 660 level admin\n  stats timeout 30s\n  maxconn 5000\n  localpeer {node}\n  \
             ssl-default-bind-options ssl-min-ver TLSv1.2 no-tls-tickets\n  max-spread-checks 200ms\n{global}\
             defaults\n  mode http\n  option dontlognull\n  timeout connect 5000\n  timeout client 50000\n  \
             timeout server 50000\n{defaults}\
             peers balancers\n"
        );
        for (name, address) in &self.peers {
            writeln!(text, "  peer {name} {address}:10000")?;
        }
        text.push_str("frontend web\n");
        for host in self.hosts {
            writeln!(text, "  bind {host}:80")?;
        }
        text.push_str("  default_backend here\nfrontend secure\n  log global\n  option httplog\n");
        for host in self.hosts {
            writeln!(text, "  bind {host}:443 ssl crt {directory}/site.pem alpn h2,http/1.1")?;
        }
        write!(
            text,
            "  stick-table type ipv6 size 10k expire 10m peers balancers store http_req_cnt\n  \
             http-request track-sc0 src\n  http-request deny if {{ path_beg -f {directory}/blocked.acl }}\n  \
             use_backend %[req.hdr(host),lower,map({directory}/sites.map,here)]\n\
             backend here\n  server local 127.0.0.1:{server_port}\n\
             backend staging\n  server gone 127.0.0.1:9 check\n"
        )?;
        for site in 1..=SITES {
            writeln!(text, "backend site{site}\n  server local 127.0.0.1:{server_port} check")?;
        }
        Ok(text)
    }
}

/// Returns the names and contents of the files that the configuration needs.
pub fn data_files() -> Result<[(&'static str, String); 3]> {
    let request =
        "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 365 -subj /CN=lab -keyout - -out -";
    let output = Command::new("openssl").args(request.split(' ')).output().context("cannot run openssl")?;
    ensure!(output.status.success(), "openssl has failed: {}", String::from_utf8_lossy(&output.stderr));
    let mut map = "staging.example staging\n".to_owned();
    for site in 1..=SITES {
        writeln!(map, "site{site}.example site{site}")?;
    }
    Ok([("site.pem", String::from_utf8(output.stdout)?), ("sites.map", map), ("blocked.acl", "/admin\n".to_owned())])
}
