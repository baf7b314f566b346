//! Follows docs/how-to/recipes.md.

use std::{env, fs, net::TcpStream};

use anyhow::{Context, Result, ensure};
use baton_lab::{
    booted_site::{BootedSite, NODES, PATIENT, TIMEOUT, VIP, client::request},
    manual_page::{Page, blocks},
    wait,
};

use crate::site::MEMBERS;

const PAGE: &str = include_str!("../../../docs/how-to/recipes.md");
/// Names a kube-apiserver on the root filesystem. Debian has none, so nginx stands in without this variable.
const KUBE_APISERVER: &str = "BATON_KUBE_APISERVER";
const CURL: &str = "curl --silent --fail --noproxy '*' --max-time 3";
const ETCD: &str = "http://192.0.2.13:2379";

/// A cluster whose group has the resources of one recipe.
struct Recipe {
    site: BootedSite,
    /// Shell commands for the client. Each prints the name of the node that has served it.
    queries: Vec<String>,
    owner: &'static str,
    standby: &'static str,
}

impl Recipe {
    /// Creates the cluster, and adds the block of the page that contains `text`.
    fn apply(site: BootedSite, text: &str, queries: Vec<String>) -> Result<Self> {
        site.create(&format!(
            "baton cluster init {MEMBERS} --arbiter arb=192.0.2.13 --vip web={VIP}/24 --accept-changes --admin-key"
        ))?;
        for member in site.members.keys() {
            site.run(member, "systemctl start baton")?;
        }
        site.await_status("Health: OK")?;
        site.edit(PATIENT)?;
        site.await_status("Health: OK")?;
        site.append(&Page::new(PAGE).take(text)?)?;
        site.await_status("Health: OK")?;
        let is_on_first = site.status("lb1")?["groups"][0]["owner"] == NODES[0];
        let [owner, standby] = if is_on_first { NODES } else { [NODES[1], NODES[0]] };
        let recipe = Self { site, queries, owner, standby };
        recipe.await_service(owner)?;
        Ok(recipe)
    }

    fn is_served_by(&self, node: &str, query: &str) -> Result<bool> {
        let output = self.site.scene.client()?.command("sh").args(["-c", query]).output()?;
        Ok(output.status.success() && String::from_utf8(output.stdout)?.contains(node))
    }

    fn await_service(&self, node: &str) -> Result<()> {
        for query in &self.queries {
            wait::until(TIMEOUT, &format!("{node} to answer `{query}`"), || self.is_served_by(node, query))
                .with_context(|| self.site.journals())?;
        }
        Ok(())
    }

    /// Moves the group, after which the first query must already reach the new owner.
    fn switch_over(&mut self) -> Result<()> {
        self.site.run(self.standby, &format!("baton move web {} --no-drain", self.standby))?;
        std::mem::swap(&mut self.owner, &mut self.standby);
        for query in &self.queries {
            ensure!(self.is_served_by(self.owner, query)?, "{} did not answer `{query}`", self.owner);
        }
        Ok(())
    }

    fn signal_on_owner(&self, unit: &str, signal: &str) -> Result<()> {
        self.site.run(self.owner, &format!("systemctl kill --signal {signal} {unit}")).map(drop)
    }
}

// Support: services, real: nginx
// Tested: A switchover that keeps a connection, a crash and a hang.
// Not tested: TLS.
#[test]
fn nginx_drains_restarts_after_a_crash_and_fails_over_when_it_hangs() -> Result<()> {
    let site = BootedSite::with_arbiter("nginx")?;
    let mut recipe = Recipe::apply(site, "nginx.service", vec![format!("{CURL} http://{VIP}/")])?;
    let connection = recipe.site.scene.client()?.run(|| TcpStream::connect((VIP, 80)))??;
    let first_owner = recipe.owner;
    request(&connection, first_owner)?;
    recipe.switch_over()?;
    request(&connection, first_owner)?;
    drop(connection);

    recipe.signal_on_owner("nginx", "KILL")?;
    recipe.site.await_output(recipe.owner, "baton events", "web/nginx was restarted")?;
    recipe.await_service(recipe.owner)?;

    recipe.signal_on_owner("nginx", "STOP")?;
    recipe.await_service(recipe.standby)
}

// Support: services, real: Unbound
// Tested: DNS over UDP and TCP after a switchover and a crash.
// Not tested: Recursion, and other servers.
#[test]
fn unbound_answers_from_the_vip_after_a_switchover_and_a_crash() -> Result<()> {
    let site = BootedSite::with_arbiter("dns")?;
    for node in NODES {
        let machine = &site.members[node];
        // Without a trust anchor and with a local root zone, Unbound asks no other server.
        site.run(node, "rm /etc/unbound/unbound.conf.d/*")?;
        let lab = format!("server:\nlocal-zone: . static\nlocal-data: \"node.test. TXT {node}\"\n");
        machine.write("/etc/unbound/unbound.conf.d/lab.conf", 0o644, lab)?;
        machine.write("/etc/unbound/unbound.conf.d/vip.conf", 0o644, blocks(PAGE, &["text"]).concat())?;
        // systemd would repair the crash before the check notices it.
        machine.write("/etc/systemd/system/unbound.service.d/lab.conf", 0o644, "[Service]\nRestart=no\n")?;
        site.run(node, "systemctl daemon-reload; systemctl restart unbound")?;
    }
    // dig discards a response from any other address than the one that it asked.
    let queries = ["+notcp", "+tcp"].map(|mode| format!("dig +short +tries=1 +time=2 {mode} @{VIP} node.test TXT"));
    let mut recipe = Recipe::apply(site, "health.test", queries.into())?;
    recipe.switch_over()?;
    recipe.signal_on_owner("unbound", "KILL")?;
    recipe.await_service(recipe.standby)
}

// Support: services, imitated: Kubernetes API server
// Tested: Switchover and crash. nginx stands in, unless `BATON_KUBE_APISERVER` names the real program.
// Not tested: kubeadm, kubelets, network plugins and watches.
#[test]
fn the_kubernetes_api_is_served_after_a_switchover_and_a_crash() -> Result<()> {
    let site = BootedSite::with_arbiter("kube")?;
    let mut certificates = String::new();
    for node in NODES {
        let create = format!(
            "openssl req -x509 -newkey rsa:2048 -nodes -subj /CN={node} -addext subjectAltName=IP:{VIP} \
             -keyout /run/api.key -out /run/api.crt; cat /run/api.crt"
        );
        certificates += &site.members[node].run(&["sh", "-ec", &create])?;
    }
    let trusted = site.scene.lab.dir().path().join("api.crt");
    fs::write(&trusted, certificates)?;
    match env::var(KUBE_APISERVER) {
        Ok(program) => start_api_servers(&site, &program)?,
        Err(_) => start_stand_ins(&site)?,
    }
    for node in NODES {
        site.await_output(node, &format!("{CURL} --insecure https://127.0.0.1:6443/readyz"), "ok")?;
    }
    // Only the certificate shows which API server has responded.
    let query = format!(
        "response=$({CURL} --cacert {} --oauth2-bearer secret --write-out '%{{certs}}' \
         https://{VIP}:6443/api/v1/namespaces/default) && echo \"$response\" | grep -o 'Subject:.*'",
        trusted.display()
    );
    let mut recipe = Recipe::apply(site, "/readyz", vec![query])?;
    recipe.switch_over()?;
    recipe.signal_on_owner("kube-apiserver", "KILL")?;
    recipe.await_service(recipe.standby)
}

fn start_api_servers(site: &BootedSite, program: &str) -> Result<()> {
    let etcd = format!("etcd --data-dir /run/etcd --listen-client-urls {ETCD} --advertise-client-urls {ETCD}");
    site.run("arb", &format!("systemd-run --service-type notify {etcd}"))?;
    let start = format!(
        "systemd-run --unit kube-apiserver {program} --etcd-servers {ETCD} --service-cluster-ip-range 10.96.0.0/24 \
         --tls-cert-file /run/api.crt --tls-private-key-file /run/api.key --authorization-mode RBAC \
         --token-auth-file /run/tokens --service-account-issuer https://{VIP}:6443 \
         --service-account-key-file /run/api.key --service-account-signing-key-file /run/api.key"
    );
    for node in NODES {
        site.members[node].write("/run/tokens", 0o600, "secret,admin,1,system:masters\n")?;
        site.run(node, &start)?;
    }
    Ok(())
}

fn start_stand_ins(site: &BootedSite) -> Result<()> {
    let configuration = "daemon off; pid /run/api.pid; events {} http { server { listen 6443 ssl; \
                         ssl_certificate /run/api.crt; ssl_certificate_key /run/api.key; \
                         location ~ ^/(readyz$|api/) { return 200 ok; } } }";
    for node in NODES {
        site.members[node].write("/run/api.conf", 0o644, configuration)?;
        site.run(node, "systemd-run --unit kube-apiserver nginx -c /run/api.conf")?;
    }
    Ok(())
}
