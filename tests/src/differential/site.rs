//! The installation that a seed chooses, and its configuration files.

use rand::{RngExt as _, SeedableRng as _, rngs::SmallRng};

use super::{
    files::{ACL, CERTIFICATE, MAP},
    servers::{self, ADDRESS},
};
use crate::chaos::pair::schedule::Network;

/// The name and the VIP of each group. Roles refer to the first group.
const GROUPS: [(&str, &str); 2] = [("web", "192.0.2.10"), ("api", "192.0.2.100")];
/// The number of clients that a proxy serves at a time.
pub const MAX_CLIENTS: usize = 200;
/// HAProxy passes connections to this port on without reading them.
pub const TCP_PORT: u16 = 7000;
pub const FIREWALL: &str = "flush ruleset
table inet filter {
    chain input {
        type filter hook input priority 0; policy drop;
        ct state established,related accept
        ct state invalid drop
        iif lo accept
        meta l4proto { icmp, ipv6-icmp, vrrp } accept
        tcp dport { 80, 443, 7000, 7420, 7421, 10000 } accept
        udp dport 7420 accept
    }
}
";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Proxy {
    Haproxy,
    Nginx,
}

impl Proxy {
    /// The name of the program and of its unit.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Haproxy => "haproxy",
            Self::Nginx => "nginx",
        }
    }
}

/// A way in which installations differ.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Trait {
    Arbiter,
    /// A second network carries heartbeats.
    Backplane,
    /// A stateful firewall drops what it does not know.
    Firewall,
    /// Two groups share the proxy, and start on different nodes.
    ActiveActive,
    /// Baton has taken over from keepalived.
    Imported,
    /// The README's health check requests a page.
    PageCheck,
    /// The proxy listens on the VIPs instead of all addresses.
    BindsVips,
    IdleCloseOnResponse,
    CloseSpreadTime,
    HardStopAfter,
    Peers,
    ManyBackends,
}

/// Each trait, with the percentage of sites that have it.
const TRAITS: [(Trait, u32); 12] = [
    (Trait::Arbiter, 20),
    (Trait::Backplane, 60),
    (Trait::Firewall, 50),
    (Trait::ActiveActive, 30),
    (Trait::Imported, 40),
    (Trait::PageCheck, 60),
    (Trait::BindsVips, 40),
    (Trait::IdleCloseOnResponse, 60),
    (Trait::CloseSpreadTime, 20),
    (Trait::HardStopAfter, 20),
    (Trait::Peers, 50),
    (Trait::ManyBackends, 30),
];

#[derive(Clone, Debug)]
pub struct Site {
    pub proxy: Proxy,
    pub network: Network,
    traits: Vec<Trait>,
}

impl Site {
    pub fn of(seed: u64) -> Self {
        let mut random = SmallRng::seed_from_u64(!seed);
        let proxy = if random.random_ratio(1, 5) { Proxy::Nginx } else { Proxy::Haproxy };
        let traits = TRAITS.iter().filter(|(_, percent)| random.random_ratio(*percent, 100)).map(|(it, _)| *it);
        Self { proxy, network: Network::of(seed), traits: traits.collect() }
    }

    pub fn has(&self, wanted: Trait) -> bool {
        self.traits.contains(&wanted)
    }

    /// Returns `text` if the site has the trait.
    fn with<'a>(&self, wanted: Trait, text: &'a str) -> &'a str {
        if self.has(wanted) { text } else { "" }
    }

    pub fn groups(&self) -> &'static [(&'static str, &'static str)] {
        &GROUPS[..=usize::from(self.has(Trait::ActiveActive))]
    }

    /// Returns the proxy's configuration. Its version selects the port of the server.
    pub fn proxy_configuration(&self, version: u32) -> String {
        let mut hosts = vec!["0.0.0.0"];
        if self.has(Trait::BindsVips) {
            hosts = self.groups().iter().map(|(_, vip)| *vip).chain(["127.0.0.1"]).collect();
        }
        let for_each_host = |line: &str| hosts.iter().map(|host| line.replace("HOST", host)).collect::<String>();
        let server = format!("{ADDRESS}:{}", servers::port_of(version));
        match self.proxy {
            Proxy::Haproxy => format!("# version {version}\n{}", self.haproxy(&for_each_host, &server)),
            Proxy::Nginx => format!(
                "# version {version}\npid /run/nginx.pid;\nevents {{ worker_connections {}; }}\n\
                 http {{\n  access_log off;\n  server {{\n{}    ssl_certificate {CERTIFICATE};\n    \
                 ssl_certificate_key {CERTIFICATE};\n    add_header X-Node $hostname always;\n    \
                 include {MAP};\n    include {ACL};\n    location = /added {{ return 503; }}\n    \
                 location / {{ proxy_pass http://{server}; proxy_buffering off; }}\n  }}\n}}\n",
                2 * MAX_CLIENTS,
                for_each_host("    listen HOST:80;\n    listen HOST:443 ssl;\n"),
            ),
        }
    }

    fn haproxy(&self, for_each_host: &dyn Fn(&str) -> String, server: &str) -> String {
        let global = [
            self.with(Trait::CloseSpreadTime, "  close-spread-time 30s\n"),
            self.with(Trait::HardStopAfter, "  hard-stop-after 5m\n"),
        ];
        let peers = "  stick-table type ip size 10k expire 10m peers balancers store http_req_cnt\n  \
                     http-request track-sc0 src\n\
                     peers balancers\n  peer lb1 192.0.2.11:10000\n  peer lb2 192.0.2.12:10000\n";
        let sites: String =
            (1..=50).map(|n| format!("backend site{n}\n  server web {server} check inter 30s\n")).collect();
        format!(
            "global\n  stats socket /run/haproxy/admin.sock mode 660 level admin expose-fd listeners\n  \
             chroot /var/lib/haproxy\n  user haproxy\n  group haproxy\n  maxconn {MAX_CLIENTS}\n  \
             max-spread-checks 200ms\n{}\
             defaults\n  mode http\n  timeout connect 5s\n  timeout client 50s\n  timeout server 50s\n  \
             timeout http-keep-alive 10s\n{}\
             frontend web\n{}  http-request deny if {{ path -f {ACL} }}\n  \
             http-after-response set-header X-Node %H\n  \
             http-after-response set-header X-Word %[str(/word),map({MAP})]\n  \
             http-after-response set-header X-Live %[str(/live),map({MAP})]\n  \
             use_backend added if {{ path /added }}\n  use_backend staging if {{ path /staging }}\n  \
             default_backend app\n{}\
             backend app\n  server web {server} check\n\
             backend added\n  balance roundrobin\n\
             backend staging\n  option httpchk GET /staging\n  server web {server} check inter 500ms fall 2 rise 1\n\
             {}listen tcp\n  mode tcp\n{}  server web {server}\n",
            global.concat(),
            self.with(Trait::IdleCloseOnResponse, "  option idle-close-on-response\n"),
            for_each_host(&format!("  bind HOST:80\n  bind HOST:443 ssl crt {CERTIFICATE} alpn h2,http/1.1\n")),
            self.with(Trait::Peers, peers),
            self.with(Trait::ManyBackends, &sites),
            for_each_host(&format!("  bind HOST:{TCP_PORT}\n")),
        )
    }

    /// Returns a node's `keepalived.conf`. `more` goes into each instance, with its name in place of `GROUP`.
    pub fn keepalived_configuration(&self, node: usize, more: &str) -> String {
        let mut text = format!(
            "global_defs {{\n script_user root\n}}\n\
             vrrp_script running {{\n script \"/usr/bin/pgrep -x {}\"\n interval 2\n}}\n{}",
            self.proxy.name(),
            self.with(
                Trait::PageCheck,
                "vrrp_script page {\n script \"/usr/bin/curl -sf -m 1 -o /dev/null http://127.0.0.1/\"\n \
                 interval 2\n fall 3\n}\n"
            ),
        );
        for (number, (group, vip)) in self.groups().iter().enumerate() {
            text += &format!(
                "vrrp_instance {group} {{\n interface front0\n virtual_router_id 5{number}\n priority {}\n nopreempt\n \
                 virtual_ipaddress {{\n  {vip}/24\n }}\n track_script {{\n  running\n{} }}\n{}}}\n",
                if number == node { 150 } else { 100 },
                self.with(Trait::PageCheck, "  page\n"),
                more.replace("GROUP", group),
            );
        }
        text
    }

    /// Returns what a new user appends to each group of `baton.toml`.
    pub fn group_sections(&self) -> String {
        let proxy = match self.proxy {
            Proxy::Haproxy => "[[group.haproxy]]\nconfig = '/etc/haproxy/haproxy.cfg'\nmanaged = 'systemd'\n",
            Proxy::Nginx => {
                "[[group.resource]]\nname = 'nginx'\nkind = 'systemd'\nunit = 'nginx.service'\neverywhere = true\n"
            }
        };
        let check = "[[group.resource]]\nname = 'page'\nkind = 'check'\nscope = 'node'\nhttp = 'http://127.0.0.1/'\n";
        format!("\n{proxy}{}", self.with(Trait::PageCheck, check))
    }

    /// Returns the options of `baton cluster init` that name the members.
    pub fn member_options(&self) -> String {
        let addresses = |id: u8| {
            let backplane = format!("10.0.0.{id},");
            format!("{}192.0.2.1{id}", self.with(Trait::Backplane, &backplane))
        };
        let third = if self.has(Trait::Arbiter) {
            format!("--arbiter arb={}", addresses(3))
        } else {
            "--tie-breaker network".into()
        };
        format!("--node lb1={} --node lb2={} {third}", addresses(1), addresses(2))
    }
}
