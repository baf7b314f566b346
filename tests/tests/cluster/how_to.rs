//! Follows the how-to pages on the quick start's cluster, and checks what a client sees.

use anyhow::{Context, Result, ensure};
use baton_lab::{lock::Exclusive, topology::CLIENT_NETWORK, wait};

use super::{
    TIMEOUT,
    how_to_coverage::ensure_only_exempt_blocks_remain,
    page::{Page, QUICK_START, TUTORIAL},
    site::{NODES, Site, VIP},
};

/// These options replace the reader's confirmation, and shorten the health gates.
const UNATTENDED: &str = "--yes --settle=200ms";
const GROUP: &str = "[[group]]\nname = \"web\"\n";
/// Makes nginx name its node. Port 8008 imitates Patroni, whose primary has the file /run/primary.
const NGINX: &str = "add_header x-node $hostname;\nserver { listen 127.0.0.1:8008; root /run; }\n";

/// Someone who has completed the quick start, and now follows a how-to page.
struct Reader {
    name: &'static str,
    page: Page,
    /// The configuration that the quick start has created.
    initial: String,
    site: Site,
}

impl Reader {
    fn new(name: &'static str, page: &str) -> Result<Self> {
        let mut site = Site::pair(name, QUICK_START)?;
        site.run_until("systemctl enable")?;
        for node in NODES {
            site.members[node].write("/etc/nginx/conf.d/node.conf", 0o644, NGINX)?;
            site.members[node].write("/var/www/html/index.html", 0o644, node)?;
        }
        site.wait_for_health("OK")?;
        site.run("lb1", "EDITOR='cp -t /root' baton config edit --dry-run")?;
        let initial = site.run("lb1", "cat /root/baton.toml")?;
        Ok(Self { name, page: Page::new(page), initial, site })
    }

    /// Runs the first unused shell block that contains `text`.
    fn run(&mut self, text: &str) -> Result<String> {
        let block = self.page.take(text)?;
        self.site.run_block(&block.replace("baton config apply", &format!("baton config apply {UNATTENDED}")))
    }

    /// Applies the initial configuration with the first unused TOML block that contains `text`. A
    /// block that shows the whole group replaces it, and any other block is appended.
    fn edit(&mut self, text: &str) -> Result<()> {
        let block = self.page.take(text)?;
        let (cluster, _) = self.initial.split_once("[[group]]").context("the quick start has created no group")?;
        let kept = if block.starts_with(GROUP) { cluster } else { &self.initial };
        self.site.members["lb1"].write("/root/edited.toml", 0o600, format!("{kept}\n{block}"))?;
        self.site.run("lb1", &format!("EDITOR='cp /root/edited.toml' baton config edit {UNATTENDED}")).map(drop)
    }

    /// Waits until the cluster is healthy and serves HTTP, and returns the owner and the standby.
    fn roles(&self) -> Result<(&'static str, &'static str)> {
        self.site.wait_for_health("OK")?;
        let owner = self.site.pinged_node()?;
        self.site.wait_for_http_from(NODES[owner])?;
        Ok((NODES[owner], NODES[1 - owner]))
    }

    fn wait_for_client(&self, script: &str) -> Result<()> {
        wait::until(TIMEOUT, &format!("`{script}` to succeed"), || Ok(self.site.on_client(script).is_ok()))
    }

    fn finish(self) -> Result<()> {
        ensure_only_exempt_blocks_remain(self.name, self.page.remaining())
    }
}

#[test]
fn each_kind_of_health_check_moves_the_vip() -> Result<()> {
    let _lock = Exclusive::take()?;
    let mut reader = Reader::new("health-checks", include_str!("../../../docs/how-to/health-checks.md"))?;
    reader.run("curl --fail")?;
    reader.edit("scope = \"node\"")?;
    let (_, standby) = reader.roles()?;
    reader.run("systemctl stop")?;
    reader.site.wait_for_http_from(standby)?;
    let output = reader.run("baton explain")?;
    ensure!(output.contains("page"), "the failed check is not named:\n{output}");
    reader.run("systemctl start")?;
    ensure!(reader.roles()?.0 == standby, "the group has failed back");

    reader.edit("start_timeout")?;
    let (owner, standby) = reader.roles()?;
    reader.site.run(owner, "systemctl stop nginx")?;
    reader.site.wait_for_http_from(standby)?;
    reader.site.run(owner, "systemctl start nginx")?;
    reader.run("baton group cleanup")?;
    reader.site.wait_for_health("OK")?;

    // The backend acts as the gateway that the weighted check pings.
    reader.site.scene.lab.backends[0].ns.ip("address add 192.0.2.1/24 dev front0")?;
    reader.edit("[[group.track]]")?;
    let (owner, standby) = reader.roles()?;
    reader.site.scene.lab.network_faults().cut_between(owner, "web1", &[CLIENT_NETWORK])?;
    reader.site.wait_for_http_from(standby)?;
    reader.site.scene.lab.network_faults().heal()?;

    reader.site.run("lb1", "install -m 644 /dev/null /run/primary")?;
    reader.edit("scope = \"primary\"")?;
    reader.site.wait_for_http_at("192.0.2.20", "lb1")?;
    reader.site.run("lb1", "rm /run/primary")?;
    reader.site.run("lb2", "install -m 644 /dev/null /run/primary")?;
    reader.site.wait_for_http_at("192.0.2.20", "lb2")?;
    reader.finish()
}

#[test]
fn haproxy_is_adopted_and_a_new_file_reaches_both_nodes() -> Result<()> {
    let _lock = Exclusive::take()?;
    let mut reader = Reader::new("haproxy", include_str!("../../../docs/how-to/haproxy.md"))?;
    let mut tutorial = Page::new(TUTORIAL);
    reader.site.run_block(&tutorial.take("http.server")?)?;
    reader.wait_for_client("curl -fs -m 2 http://192.0.2.21:8080/")?;
    reader.site.run_block(&tutorial.take("stats socket")?)?;

    reader.run("systemctl enable")?;
    reader.edit("[[group.haproxy]]")?;
    reader.roles()?;
    let output = reader.run("--dry-run")?;
    ensure!(output.contains("haproxy"), "the group has no HAProxy:\n{output}");
    reader.run("FDSize")?;
    ensure!(reader.run("baton resource changes")?.contains("no runtime changes on lb1, lb2"));

    reader.site.run("lb1", "sed -i 's/X-Node %H/X-Node new-%H/' /etc/haproxy/haproxy.cfg")?;
    reader.run("baton config apply")?;
    reader.site.wait_for_http_at("192.0.2.11", "new-lb1")?;
    reader.site.wait_for_http_at("192.0.2.12", "new-lb2")?;
    reader.site.wait_for_http_from("new-")?;
    reader.finish()
}

#[test]
fn a_service_runs_on_the_owner_and_then_on_every_node() -> Result<()> {
    let _lock = Exclusive::take()?;
    let mut reader = Reader::new("services", include_str!("../../../docs/how-to/services.md"))?;
    reader.run("systemctl disable")?;
    reader.edit("nginx.service")?;
    let (owner, standby) = reader.roles()?;
    reader.run("baton move")?;
    reader.site.wait_for_http_from(standby)?;
    let address = if owner == "lb1" { "192.0.2.11" } else { "192.0.2.12" };
    ensure!(reader.site.on_client(&format!("curl -s -m 2 http://{address}/")).is_err(), "{owner} still runs nginx");

    reader.site.wait_for_health("OK")?;
    reader.edit("everywhere = true")?;
    reader.site.wait_for_http_at(address, owner)?;
    reader.roles()?;
    reader.run("baton group cleanup")?;
    reader.finish()
}

#[test]
fn a_client_reaches_a_new_vip_a_routed_vip_and_a_virtual_mac() -> Result<()> {
    let _lock = Exclusive::take()?;
    let mut reader = Reader::new("virtual-ips", include_str!("../../../docs/how-to/virtual-ips.md"))?;
    reader.edit("192.0.2.20/24")?;
    reader.wait_for_client("ping -c1 -W1 192.0.2.20")?;
    let addresses = reader.run("address show")?;
    ensure!(addresses.contains("192.0.2.20/32"), "{addresses}");
    reader.run("ping -c 1 192.0.2.20")?;

    // The client also acts as the second gateway, and as a host that is reachable only through it.
    reader.site.on_client("ip address add 192.0.2.254/24 dev front0; ip address add 203.0.113.1/32 dev lo")?;
    let remote_ping = format!("ping -c1 -W1 -I 203.0.113.1 {VIP}");
    ensure!(reader.site.on_client(&remote_ping).is_err(), "the owner replies without the route");
    reader.edit("[[group.route]]")?;
    reader.wait_for_client(&remote_ping)?;
    let routes = reader.run("ip route show")?;
    ensure!(routes.contains("default via 192.0.2.254") && routes.contains("lookup 100"), "{routes}");

    reader.site.wait_for_health("OK")?;
    reader.edit("virtual_mac")?;
    let block = reader.page.take("ip neighbor show")?;
    let resolve = |reader: &mut Reader| {
        reader.site.wait_for_health("OK")?;
        reader.wait_for_client(&format!("ip neighbor flush to {VIP}; ping -c1 -W1 {VIP}"))?;
        let output = reader.site.run_block(&block)?;
        let mac = output.split_whitespace().skip_while(|word| *word != "lladdr").nth(1);
        mac.map(str::to_owned).with_context(|| format!("no MAC address in {output}"))
    };
    let before = resolve(&mut reader)?;
    reader.site.run("lb1", "baton move web")?;
    let after = resolve(&mut reader)?;
    ensure!(before == after, "the MAC address has changed from {before} to {after}");
    reader.finish()
}

// Support: hosts, real: nftables
// Tested: Creating a cluster and a switchover, behind the manual's rules.
#[test]
fn the_quick_start_works_behind_the_nftables_rules() -> Result<()> {
    let _lock = Exclusive::take()?;
    let mut page = Page::new(include_str!("../../../docs/how-to/firewalls-and-network-managers.md"));
    let rules = page.take("udp dport")?;
    // The filter is stateless, because connection tracking would accept heartbeats as replies.
    let table = format!(
        "table inet filter {{\nchain input {{\ntype filter hook input priority 0; policy drop;\n\
         iifname lo accept\nip protocol icmp accept\ntcp flags & (syn | ack) != syn accept\n{rules}}}\n}}\n"
    );
    let mut site = Site::pair("nftables", QUICK_START)?;
    for member in site.scene.lab.voters() {
        member.ns.run_with_input("nft", &["-f", "-"], &table)?;
    }
    site.run_until("systemctl enable")?;
    site.wait_for_health("OK")?;
    let first = site.pinged_node()?;
    site.run_until("baton move")?;
    ensure!(site.pinged_node()? != first, "the VIP did not move");
    // `hosts::firewalls` runs these blocks.
    page.take("ufw allow")?;
    page.take("firewall-cmd")?;
    ensure_only_exempt_blocks_remain("firewalls-and-network-managers", page.remaining())
}
