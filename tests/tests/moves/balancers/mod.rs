//! The pair that the README installs, with systemd and a production-style HAProxy or nginx. Each node's
//! nginx responds with the node's name.

mod changes;
mod files;
mod overload;
mod protocols;
mod readiness;
mod restarts;
mod shared;
mod slow;
mod verifier;
mod workers;

use std::{net::TcpStream, ops::Deref, path::Path};

use anyhow::{Context, Result, ensure};
use baton_lab::{
    booted_site::{BootedSite, NODES, PATIENT, TIMEOUT, VIP, client::request},
    load::{
        production::{self, Production},
        proxy,
    },
};

const BINARY: &str = "/usr/sbin/haproxy";
const CFG: &str = "/etc/haproxy/haproxy.cfg";
/// Leads to nginx without HTTP processing, so that HAProxy never closes an idle connection.
const TCP_PORT: u16 = 7000;
const README_CHECK: &str =
    "[[group.resource]]\nname = 'page'\nkind = 'check'\nscope = 'node'\nhttp = 'http://127.0.0.1/'\n";
const NGINX: &str = "[[group.resource]]\nname = 'nginx'\nkind = 'systemd'\nunit = 'nginx.service'\neverywhere = true\n";

/// A pair whose group `web` is on lb1.
struct Balancers(BootedSite);

impl Deref for Balancers {
    type Target = BootedSite;

    fn deref(&self) -> &BootedSite {
        &self.0
    }
}

impl Balancers {
    /// `sections` are appended to the group.
    fn haproxy(name: &str, sections: &str) -> Result<Self> {
        Self::with_haproxy_installed(name)?.form("--haproxy", sections)
    }

    fn nginx(name: &str, sections: &str) -> Result<Self> {
        Self::boot(name, "listen 7000; &")?.form("", sections)
    }

    /// `listeners` replaces those of nginx, as in sed.
    fn boot(name: &str, listeners: &str) -> Result<Self> {
        let site = BootedSite::pair(name)?;
        let edit = format!("s/listen 80.*:80;/{listeners} keepalive_timeout 1h;/");
        site.run_on_nodes(&format!("sed -i '{edit}' /etc/nginx/nginx.conf; systemctl restart nginx"))?;
        Ok(Self(site))
    }

    fn with_haproxy_installed(name: &str) -> Result<Self> {
        let pair = Self::boot(name, "listen 8080;")?;
        for node in NODES {
            let production = Production {
                directory: Path::new("/var/lib/haproxy"),
                socket: Path::new("/run/haproxy/admin.sock"),
                node,
                peers: vec![("lb1", [192, 0, 2, 11].into()), ("lb2", [192, 0, 2, 12].into())],
                hosts: &["*".to_owned()],
                server_port: 8080,
                global: "",
                defaults: "  timeout client 1h\n  timeout server 1h\n",
            };
            let tcp = format!("listen tcp\n  mode tcp\n  bind *:{TCP_PORT}\n  server local 127.0.0.1:8080\n");
            // `cargo xtask haproxy` mounts another version here, which the machine would not see.
            pair.members[node].write(BINARY, 0o755, std::fs::read(BINARY)?)?;
            pair.members[node].write(CFG, 0o644, production.text()? + &tcp)?;
            for (file, text) in production::data_files()? {
                pair.members[node].write(&format!("/var/lib/haproxy/{file}"), 0o600, text)?;
            }
            pair.members[node].write(
                "/etc/systemd/system/haproxy.service.d/lab.conf",
                0o644,
                "[Unit]\nStartLimitBurst=100\n",
            )?;
        }
        pair.run_on_nodes("mkdir -p /run/haproxy; systemctl daemon-reload; systemctl start haproxy")?;
        Ok(pair)
    }

    fn form(self, options: &str, sections: &str) -> Result<Self> {
        self.form_on(["192.0.2.11", "192.0.2.12"], options, sections)
    }

    fn form_on(self, [lb1, lb2]: [&str; 2], options: &str, sections: &str) -> Result<Self> {
        self.create(&format!(
            "baton cluster init --node lb1={lb1} --node lb2={lb2} --vip web={VIP}/24 --tie-breaker network \
             --accept-changes --admin-key {options}"
        ))?;
        let file = "/etc/baton/baton.toml";
        self.run_on_nodes(&format!("{PATIENT} {file}; cat >>{file} <<'END'\n{sections}\nEND\nsystemctl start baton"))?;
        self.await_health()?;
        self.run("lb1", "baton move web lb1")?;
        self.await_health()?;
        Ok(self)
    }

    fn set_drain_timeout(&self, seconds: u32) -> Result<()> {
        self.edit(&format!(r#"sed -i "/^drain_timeout/d; s/^..group..$/&\ndrain_timeout = \"{seconds}s\"/""#))?;
        self.await_health()
    }

    fn await_health(&self) -> Result<()> {
        NODES.iter().try_for_each(|node| self.await_output(node, "baton status", "Health: OK").map(drop))
    }

    /// Sends a command to HAProxy's runtime API.
    fn api(&self, node: &str, command: &str) -> Result<String> {
        proxy::query(&self.socket(node), command)
    }

    fn socket(&self, node: &str) -> std::path::PathBuf {
        self.members[node].root().join("run/haproxy/admin.sock")
    }

    fn worker(&self, node: &str) -> Result<i32> {
        Ok(proxy::worker_at(&self.socket(node))?.as_raw_nonzero().get())
    }

    /// Returns a number that grows by one with each change of owner.
    fn epoch(&self) -> Result<u64> {
        self.status("lb1")?["groups"][0]["epoch"].as_u64().context("the status has no epoch")
    }

    fn expect_epoch(&self, expected: u64) -> Result<()> {
        let epoch = self.epoch()?;
        ensure!(epoch == expected, "{}\nthe epoch is {epoch} instead of {expected}", self.journals());
        Ok(())
    }

    /// Opens a connection that `node` serves.
    fn connect(&self, node: &str) -> Result<TcpStream> {
        self.connect_to(&format!("{VIP}:{TCP_PORT}"), node)
    }

    fn connect_to(&self, address: &str, node: &str) -> Result<TcpStream> {
        let address = address.parse()?;
        let stream = self.scene.client()?.run(move || TcpStream::connect_timeout(&address, TIMEOUT))??;
        request(&stream, node)?;
        Ok(stream)
    }

    /// Runs a command on the owner that moves the group, and checks that an open connection survives.
    fn leave(&self, owner: &str, command: &str, expected: &str) -> Result<()> {
        let open = self.connect(owner)?;
        self.expect(owner, command, 0, expected)?;
        self.await_service(if owner == "lb1" { "lb2" } else { "lb1" })?;
        request(&open, owner).with_context(|| format!("{}\n`{command}` has broken a connection", self.journals()))
    }

    /// Returns the protocol, the status and the body of a response over TLS.
    fn https(&self, path: &str) -> Result<String> {
        let mut curl = self.scene.client()?.command("curl");
        curl.args(["--silent", "--insecure", "--noproxy", "*", "--max-time", "30", "--header", "Host: site1.example"]);
        let output = curl
            .args(["--write-out", " HTTP/%{http_version} %{http_code}", &format!("https://{VIP}{path}")])
            .output()?;
        Ok(String::from_utf8(output.stdout)?)
    }
}
