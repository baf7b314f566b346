//! The nodes join and serve behind firewalls in which only the manual's ports and HTTP are open.

use anyhow::Result;
use baton_lab::{booted_site::BootedSite, manual_page::Page};

use crate::{CACHE, PAGE, cluster::Cluster};

/// Shows that the firewalls are in effect, before they allow HTTP.
fn ensure_http_is_blocked(site: &BootedSite) -> Result<()> {
    for address in ["192.0.2.11", "192.0.2.12"] {
        site.expect("arb", &format!("curl --silent --max-time 1 http://{address}/ || echo blocked"), 0, "blocked")?;
    }
    Ok(())
}

// Support: hosts, real: ufw
// Tested: The manual's rules, reload, disable and enable, switchover and failover.
#[test]
fn ufw_reloads_without_a_failed_request() -> Result<()> {
    let site = BootedSite::with_arbiter("ufw")?;
    site.install(CACHE, "ufw")?;
    let rules = Page::commands(PAGE).take("ufw allow")?;
    for interface in ["bp0", "front0"] {
        site.run_on_nodes(&rules.replace("eth1", interface))?;
    }
    site.run_on_nodes("ufw --force enable")?;
    ensure_http_is_blocked(&site)?;
    site.run_on_nodes("ufw allow 80/tcp")?;
    let cluster = Cluster::create(site)?;
    cluster.tolerate("ufw reload")?;
    cluster.tolerate("ufw disable; ufw --force enable")?;
    cluster.switch_and_fail_over()
}

// Support: hosts, real: firewalld
// Tested: The manual's rules, reload, restart, switchover and failover.
#[test]
fn firewalld_reloads_without_a_failed_request() -> Result<()> {
    let site = BootedSite::with_arbiter("firewalld")?;
    site.install(CACHE, "firewalld")?;
    site.run_on_nodes("systemctl start firewalld")?;
    site.run_on_nodes(&Page::commands(PAGE).take("firewall-cmd")?)?;
    ensure_http_is_blocked(&site)?;
    site.run_on_nodes("firewall-cmd --permanent --add-service=http; firewall-cmd --reload")?;
    let cluster = Cluster::create(site)?;
    cluster.tolerate("firewall-cmd --reload")?;
    cluster.tolerate("systemctl restart firewalld; firewall-cmd --list-services")?;
    cluster.switch_and_fail_over()
}
