//! The service runs in a Docker container with a published port.

use anyhow::Result;
use baton_lab::booted_site::BootedSite;

use crate::{CACHE, cluster::Cluster};

/// The container borrows the machine's nginx, so that the test needs no registry.
const PUBLISH: &str = "systemctl stop nginx
cd /
tar -c lib* etc/passwd etc/group etc/nginx var/lib/nginx var/log/nginx | docker import - web
docker run --detach --pull never --restart always --publish 80:80 --volume /usr:/usr:ro --tmpfs /run \
    web /usr/sbin/nginx -g 'daemon off;'";

// Support: hosts, real: Docker, with the service in a container
// Tested: A published port, a restart of the engine, a switchover that keeps connections, and failover.
// Not tested: Swarm, rootless Docker.
#[test]
fn a_published_port_follows_the_vip() -> Result<()> {
    let site = BootedSite::with_arbiter("docker")?;
    site.start_docker(CACHE)?;
    site.run_on_nodes(PUBLISH)?;
    site.expect("lb1", "iptables --list-rules FORWARD", 0, "-P FORWARD DROP")?;
    let cluster = Cluster::create(site)?;
    cluster.tolerate("systemctl reload docker; docker network create other; docker network rm other")?;
    cluster.site.run_on_nodes("systemctl restart docker")?;
    cluster.site.await_service_at("192.0.2.12", "lb2")?;
    cluster.await_owner("lb1")?;
    cluster.switch_and_fail_over()
}
