//! Two groups use one HAProxy on each node.

use anyhow::{Result, ensure};
use baton_lab::booted_site::client::request;

use super::{Balancers, CFG};

const SECOND_VIP: &str = "192.0.2.20";

#[test]
fn active_active_groups_share_one_supervisor_and_one_reload() -> Result<()> {
    let pair =
        Balancers::with_haproxy_installed("shared")?.form(&format!("--haproxy --vip www={SECOND_VIP}/24"), "")?;
    pair.run("lb1", "baton move www lb1")?;
    pair.expect("lb1", "grep -hx haproxy /proc/$(systemctl show -P MainPID baton)/task/*/comm | wc -l", 0, "1 exit")?;

    // A reload would close this idle connection of the group that stays.
    let idle = pair.connect_to(&format!("{SECOND_VIP}:80"), "lb1")?;
    let worker = pair.worker("lb1")?;
    pair.run("lb1", "baton move web; sleep 2")?;
    pair.await_service("lb2")?;
    request(&idle, "lb1")?;
    ensure!(pair.worker("lb1")? == worker);

    let reloads =
        || Ok::<_, anyhow::Error>(pair.run("lb1", "journalctl -u haproxy")?.matches("Loading success").count());
    let before = reloads()?;
    pair.run("lb1", "echo /new >/run/new; baton config apply --yes --file /var/lib/haproxy/blocked.acl=/run/new")?;
    ensure!(pair.https("/new")?.ends_with("403") && reloads()? == before + 1);

    pair.run("lb1", &format!("echo '# edited' >>{CFG}"))?;
    pair.await_status("has changed since HAProxy loaded it")?;
    let status = pair.run("lb1", "sleep 1; baton status || true")?;
    ensure!(status.matches("haproxy.cfg on lb1 has changed since").count() == 1, "{status}");

    pair.run("lb1", &format!("kill -KILL {}", pair.worker("lb1")?))?;
    pair.await_service_at(SECOND_VIP, "lb2")?;
    pair.run("lb2", "systemctl stop haproxy")?;
    pair.await_service("lb1")?;
    pair.await_service_at(SECOND_VIP, "lb1")
}
