//! Each network manager configures both interfaces of the nodes, and the owner runs the actions
//! from the manual's table.

use std::process::Command;

use anyhow::{Context as _, Result, ensure};
use baton_lab::{
    booted_site::{BootedSite, NODES},
    manual_page::blocks,
    process::Proc,
};

use self::Object::{Route, Rule, Vip};
use crate::{CACHE, PAGE, cluster::Cluster};

/// The unit counts as started before the daemon can store a connection.
const NETWORK_MANAGER: &str = "systemctl start NetworkManager
settings='org.freedesktop.NetworkManager /org/freedesktop/NetworkManager/Settings org.freedesktop.NetworkManager.Settings'
timeout 60 sh -c \"until busctl call $settings ListConnections; do sleep 0.1; done\"
nmcli connection add type ethernet con-name front0 ifname front0 ip4 192.0.2.1$N/24 gw4 192.0.2.31 ip6 2001:db8::1$N/64
nmcli connection add type ethernet con-name bp0 ifname bp0 ip4 10.0.0.$N/24 ipv6.method link-local
nmcli connection up front0
nmcli connection up bp0";

const NETWORKD: &str = "cat >/etc/systemd/network/front0.network <<END
[Match]
Name=front0
[Network]
Address=192.0.2.1$N/24
Address=2001:db8::1$N/64
Gateway=192.0.2.31
END
cat >/etc/systemd/network/bp0.network <<END
[Match]
Name=bp0
[Network]
Address=10.0.0.$N/24
END
systemctl start systemd-networkd";

/// The machines have no udev, because their devices are those of the host.
const NETPLAN: &str = "ln -s /bin/true /usr/local/bin/udevadm
install -m 0600 /dev/stdin /etc/netplan/lab.yaml <<END
network:
  version: 2
  ethernets:
    front0:
      addresses: [192.0.2.1$N/24, '2001:db8::1$N/64']
      routes: [{to: default, via: 192.0.2.31}]
    bp0:
      addresses: [10.0.0.$N/24]
END
netplan generate
systemctl start systemd-networkd";

const IFUPDOWN: &str = "cat >/etc/network/interfaces <<END
auto front0 bp0
iface front0 inet static
    address 192.0.2.1$N/24
    gateway 192.0.2.31
iface front0 inet6 static
    address 2001:db8::1$N/64
iface bp0 inet static
    address 10.0.0.$N/24
END
systemctl start networking";

/// Something that Baton adds to the owner's network configuration.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Object {
    Vip,
    Route,
    Rule,
}

impl Object {
    /// Returns whether the output of `ip monitor` reports the removal.
    fn was_removed(self, events: &str) -> bool {
        let text = match self {
            Vip => "inet 192.0.2.10/32",
            Route => "203.0.113.0/24",
            Rule => "198.51.100.0/24",
        };
        // To put a VIP behind the node's own address, Baton adds it again, with a copy on the loopback interface.
        let mut has_copy = false;
        for line in events.lines().filter(|line| line.contains(text)) {
            let is_deleted = line.starts_with("Deleted");
            if line.ends_with(" lo") {
                has_copy = !is_deleted;
            } else if is_deleted && !has_copy {
                return true;
            }
        }
        false
    }
}

/// Removes the lab's addresses and the host's settings, and lets `setup` configure node number `$N`.
fn managed_cluster(site: BootedSite, setup: &str) -> Result<Cluster> {
    site.run_on_nodes(
        "ip address flush scope global
         rm -rf /etc/systemd/network/* /etc/netplan/* /etc/NetworkManager/system-connections/*",
    )?;
    for (node, number) in NODES.into_iter().zip(1..) {
        site.run(node, &format!("N={number}\n{setup}"))?;
        site.await_service_at(&format!("192.0.2.1{number}"), node)?;
        site.await_output(node, "ip address show bp0", "inet 10.0.0.")?;
    }
    Cluster::create(site)
}

/// Returns a text that the manual must contain, with the lab's name for the interface.
fn documented(text: &str) -> Result<String> {
    ensure!(PAGE.contains(&format!("`{text}`")), "the manual does not mention `{text}`");
    Ok(text.replace("eth0", "front0"))
}

/// Runs an action and returns the objects that were removed. Baton must restore them before a request fails.
fn removed_during(cluster: &Cluster, action: &str) -> Result<Vec<Object>> {
    let site = &cluster.site;
    site.run(
        "lb1",
        "systemd-run --unit monitor -p StandardOutput=truncate:/run/events ip -4 monitor address route rule",
    )?;
    // The monitor does not report when it has subscribed.
    site.await_output("lb1", "ip rule add table 99; ip rule del table 99; cat /run/events", "lookup 99")?;
    cluster.tolerate(&documented(action)?)?;
    let events = site.run("lb1", "systemctl stop monitor; cat /run/events; rm /run/events")?;
    Ok([Vip, Route, Rule].into_iter().filter(|object| object.was_removed(&events)).collect())
}

fn ensure_removes(cluster: &Cluster, action: &str, expected: &[Object]) -> Result<()> {
    let removed = removed_during(cluster, action)?;
    ensure!(removed == expected, "`{action}` has removed {removed:?} instead of {expected:?}");
    Ok(())
}

// Support: hosts, real: NetworkManager
// Tested: Restart, `device reapply` and `connection up` on the owner, switchover and failover.
// Not tested: DHCP.
#[test]
fn vips_survive_network_manager() -> Result<()> {
    let site = BootedSite::with_arbiter("nm")?;
    site.install(CACHE, "network-manager")?;
    let cluster = managed_cluster(site, NETWORK_MANAGER)?;
    ensure_removes(&cluster, "systemctl restart NetworkManager", &[])?;
    ensure_removes(&cluster, "nmcli device reapply eth0", &[Vip, Route])?;
    ensure_removes(&cluster, "nmcli connection up eth0", &[Vip, Route])?;
    cluster.switch_and_fail_over()
}

// Support: hosts, real: systemd-networkd
// Tested: Restart, `reconfigure` and `reload` on the owner, the manual's settings, switchover and failover.
#[test]
fn vips_survive_networkd() -> Result<()> {
    let cluster = managed_cluster(BootedSite::with_arbiter("networkd")?, NETWORKD)?;
    let append = |line: &str| cluster.site.run("lb1", &format!("echo {line} >>/etc/systemd/network/front0.network"));
    ensure_removes(&cluster, "systemctl restart systemd-networkd", &[])?;
    ensure_removes(&cluster, "networkctl reconfigure eth0", &[Vip, Route, Rule])?;
    append("LLDP=no")?;
    ensure_removes(&cluster, "networkctl reload", &[Vip, Route, Rule])?;

    let path = documented("/etc/systemd/networkd.conf.d/baton.conf")?;
    cluster.site.members["lb1"].write(&path, 0o644, blocks(PAGE, &["ini"]).concat())?;
    append(&documented("KeepConfiguration=dhcp")?)?;
    ensure_removes(&cluster, "systemctl restart systemd-networkd", &[])?;
    append("LLDP=yes")?;
    // Baton may replace its own route when an address changes, so another one shows what networkd does.
    cluster.site.run("lb1", "ip route add 198.18.0.0/24 dev front0 table 8 proto 250")?;
    let removed = removed_during(&cluster, "networkctl reload")?;
    ensure!(!removed.contains(&Vip) && !removed.contains(&Rule), "networkd has removed {removed:?}");
    cluster.site.expect("lb1", "ip route show table 8", 0, "198.18.0.0/24")?;
    cluster.switch_and_fail_over()
}

#[test]
fn a_backplane_address_that_was_missing_for_a_moment_refuses_no_move() -> Result<()> {
    let cluster = Cluster::create(BootedSite::with_arbiter("readded")?)?;
    // The dry run looks for a transparent proxy at once.
    cluster.site.run(
        "lb1",
        "ip route add 192.0.2.0/25 dev front0
         ip address delete 192.0.2.11/24 dev front0
         baton move web lb2 --dry-run || true
         ip address add 192.0.2.11/24 dev front0",
    )?;
    cluster.switch_and_fail_over()
}

// Support: hosts, real: DHCP with systemd-networkd and dnsmasq
// Tested: A renewal on the owner, switchover and failover, with reserved addresses.
#[test]
fn vips_survive_the_renewal_of_a_leased_address() -> Result<()> {
    let site = BootedSite::with_arbiter("dhcp")?;
    let mut dnsmasq = Command::new("dnsmasq");
    dnsmasq.args(["--no-daemon", "--conf-file=/dev/null", "--port=0", "--leasefile-ro", "--interface=front0"]);
    dnsmasq.args(["--dhcp-range=192.0.2.0,static", "--dhcp-host=lb1,192.0.2.11", "--dhcp-host=lb2,192.0.2.12"]);
    let server = Proc::spawn(site.scene.lab.dir(), &site.scene.client()?, "dnsmasq", dnsmasq)?;
    let setup = NETWORKD
        .replace("Address=192.0.2.1$N/24", "DHCP=ipv4")
        .replace("Gateway=192.0.2.31", "[DHCPv4]\nClientIdentifier=mac\nUseHostname=no");
    let cluster = managed_cluster(site, &setup).with_context(|| server.output())?;
    let leases = || server.output().matches("DHCPACK(front0) 192.0.2.11").count();
    let before = leases();
    cluster.tolerate("networkctl renew front0")?;
    ensure!(leases() > before, "the lease was not renewed:\n{}", server.output());
    cluster.switch_and_fail_over()
}

// Support: hosts, real: netplan
// Tested: `netplan apply` with networkd on the owner, switchover and failover.
// Not tested: DHCP, its calls to udev, the NetworkManager renderer.
#[test]
fn vips_survive_netplan() -> Result<()> {
    let site = BootedSite::with_arbiter("netplan")?;
    site.install(CACHE, "netplan.io")?;
    let cluster = managed_cluster(site, NETPLAN)?;
    ensure_removes(&cluster, "netplan apply", &[Vip, Route, Rule])?;
    cluster.switch_and_fail_over()
}

// Support: hosts, real: ifupdown
// Tested: `ifdown`, `ifup` and a restart on the owner, switchover and failover.
// Not tested: DHCP, ifupdown2.
#[test]
fn ifdown_moves_the_vips() -> Result<()> {
    let site = BootedSite::with_arbiter("ifupdown")?;
    site.install(CACHE, "ifupdown")?;
    let cluster = managed_cluster(site, IFUPDOWN)?;
    cluster.site.run("lb1", &format!("{} 2>&1", documented("ifdown eth0")?))?;
    cluster.await_owner("lb2")?;
    cluster.site.run("lb1", "ifup front0")?;
    cluster.await_health()?;
    // Whether a restart moves the group depends on how long the links stay down.
    cluster.site.run("lb2", &documented("systemctl restart networking")?)?;
    cluster.move_to("lb1")?;
    cluster.switch_and_fail_over()
}
