//! Runs the image with Podman and runc, from the shipped files and with the manual's commands.

use std::{
    fs,
    os::unix::fs::symlink,
    path::PathBuf,
    process::Command,
    sync::atomic::{AtomicBool, Ordering::Relaxed},
    thread,
    time::Duration,
};

use anyhow::{Result, anyhow, ensure};
use baton_lab::{
    lock::Exclusive,
    manual_page::Page,
    process::Proc,
    safety::ensure_one_holder,
    sites::{Product, Site, Trait, service::Connection},
    topology::Lab,
    wait,
    wire::WireObserver,
};

use super::{await_text, output, release_file, token};

pub const PAGE: &str = include_str!("../../../docs/how-to/containers.md");
pub const COMPOSE: &str = include_str!("../../../config/container/compose.yaml");
const STATIC_POD: &str = include_str!("../../../config/container/static-pod.yaml");
/// Where a version from PyPI is installed. That of Debian 12 cannot use the host's network.
const PODMAN_COMPOSE: &str = concat!(env!("CARGO_TARGET_TMPDIR"), "/podman-compose");
const TIMEOUT: Duration = Duration::from_secs(60);

/// Two machines, each with its own Podman and the site's service.
struct Hosts {
    wire: WireObserver,
    site: Site,
    lab: Lab,
}

impl Hosts {
    /// Follows the manual up to a healthy cluster.
    fn create(compose: &str, page: &mut Page) -> Result<Self> {
        let (site, builder) = Site::build(&[Trait::OneInterface], Product::NetworkPair)?;
        let hosts = Self { wire: WireObserver::start(&builder.lab, &[site.vip])?, site, lab: builder.lab };
        let load = page.take("docker load")?;
        for node in 0..2 {
            hosts.install_podman(node)?;
            fs::write(hosts.dir(node).join("compose.yaml"), compose)?;
            symlink(release_file("BATON_IMAGE")?, hosts.dir(node).join("baton-test.oci.tar"))?;
            hosts.run(node, &load)?;
        }
        let command = hosts.command(0, &page.take("cluster init")?);
        let mut init = Proc::spawn(hosts.lab.dir(), &hosts.lab.nodes[0].ns, "init", command)?;
        let joined = hosts.run(1, &page.take("cluster join")?.replace("TOKEN", &token(&init)?))?;
        ensure!(joined.contains("podman-compose up") && !joined.contains("FAIL"), "{joined}");
        wait::until(TIMEOUT, "`init` to end", || Ok(!init.is_running()))?;
        let start = page.take("up --detach")?;
        (0..2).try_for_each(|node| hosts.run(node, &start).map(drop))?;
        let status = page.take("baton status")?.replace("exec", "exec -T");
        println!("{joined}{}", await_text(TIMEOUT, "Health: OK", || hosts.run(0, &status))?);
        Ok(hosts)
    }

    fn dir(&self, node: usize) -> PathBuf {
        self.lab.dir().path().join(&self.lab.nodes[node].name)
    }

    /// Keeps all of Podman's state in the lab, and avoids what needs systemd or high limits.
    fn install_podman(&self, node: usize) -> Result<()> {
        if !fs::exists(PODMAN_COMPOSE)? {
            output(Command::new("python3").args([
                "-m",
                "pip",
                "install",
                "--target",
                PODMAN_COMPOSE,
                "podman-compose~=1.5.0",
            ]))?;
        }
        let dir = self.dir(node);
        fs::create_dir_all(&dir)?;
        let base = dir.display();
        let storage = format!("[storage]\ndriver = 'vfs'\ngraphroot = '{base}/images'\nrunroot = '{base}/r'\n");
        let engine = format!(
            "[containers]\ndefault_ulimits = ['nofile=8192:8192', 'nproc=1024:1024']\nlog_driver = 'k8s-file'\n\
             [engine]\nruntime = 'runc'\ncgroup_manager = 'cgroupfs'\nevents_logger = 'file'\nlock_type = 'file'\n\
             tmp_dir = '{base}/tmp'\n[network]\nnetwork_config_dir = '{base}/networks'\n"
        );
        fs::write(dir.join("storage.conf"), storage)?;
        Ok(fs::write(dir.join("containers.conf"), engine)?)
    }

    fn command(&self, node: usize, script: &str) -> Command {
        let machine = &self.lab.nodes[node];
        let script = script.replace("docker compose", "python3 -m podman_compose").replace("docker ", "podman ");
        let mut command = machine.ns.command("unshare");
        command
            .args(["--uts", "sh", "-ec", &format!("hostname {}\n{script}", machine.name)])
            .current_dir(self.dir(node));
        command.env("PYTHONPATH", PODMAN_COMPOSE);
        command.env("CONTAINERS_CONF", self.dir(node).join("containers.conf"));
        command.env("CONTAINERS_STORAGE_CONF", self.dir(node).join("storage.conf"));
        command
    }

    fn run(&self, node: usize, script: &str) -> Result<String> {
        output(&mut self.command(node, script))
    }

    fn connect(&self) -> Result<Connection> {
        Connection::open(&self.site.clients[0], self.site.vip)
    }

    /// Waits until both nodes are healthy and use this gate, and returns the owner.
    fn await_healthy(&self, gate: &str) -> Result<usize> {
        for node in 0..2 {
            let status = || self.run(node, "podman exec --latest baton status --verbose");
            let text = await_text(TIMEOUT, "Health: OK", status)?;
            ensure!(text.contains(&format!("remaining ({gate})")), "{text}");
        }
        Ok(self.connect()?.node)
    }

    /// Freezes and then kills the owner's container, which leaves the VIP on its host.
    fn ensure_failed_owners_fall_silent(&self, gate: &str) -> Result<()> {
        for (fault, repair) in [("pause", "unpause"), ("kill", "start")] {
            let owner = self.await_healthy(gate)?;
            self.run(owner, &format!("podman {fault} --latest"))?;
            wait::until(TIMEOUT, "a failover", || Ok(self.connect().is_ok_and(|it| it.node != owner)))?;
            ensure!(self.run(owner, "ip address")?.contains(&self.site.vip.to_string()), "the VIP is gone");
            self.site.ensure_silent(&self.lab, owner)?;
            self.run(owner, &format!("podman {repair} --latest"))?;
        }
        self.await_healthy(gate)?;
        ensure_one_holder("answered ARP", &self.wire.tenures(self.site.vip, 0, u64::MAX))
    }

    /// Fails if a request fails during `work`. Each request has its own connection.
    fn under_load(&self, work: impl FnOnce() -> Result<()>) -> Result<()> {
        let is_done = AtomicBool::new(false);
        let (client, vip) = (&self.site.clients[0], self.site.vip);
        thread::scope(|scope| {
            let load = scope.spawn(|| -> Result<()> {
                while !is_done.load(Relaxed) {
                    let mut request = Connection::open(client, vip)?;
                    thread::sleep(Duration::from_millis(5));
                    request.exchange()?;
                    drop(request);
                    thread::sleep(Duration::from_millis(5));
                }
                Ok(())
            });
            let result = work();
            is_done.store(true, Relaxed);
            result.and(load.join().map_err(|_| anyhow!("the client panicked"))?)
        })
    }
}

impl Drop for Hosts {
    fn drop(&mut self) {
        for node in 0..2 {
            let script =
                "podman logs --latest || true; podman pod rm --all --force --time 0; podman rm --all --force --time 0";
            println!("{}", self.run(node, script).unwrap_or_else(|error| error.to_string()));
        }
    }
}

// Support: platforms, real: Podman with runc
// Tested: The Compose file, an upgrade under load, and a frozen and a killed container.
#[test]
#[ignore = "needs the image; run `cargo xtask package --test`"]
fn containers_are_replaced_without_losing_a_request() -> Result<()> {
    let _lock = Exclusive::take()?;
    let mut page = Page::commands(PAGE);
    let hosts = Hosts::create(COMPOSE, &mut page)?;
    let advice = hosts.run(0, "podman exec --latest sh -c 'baton doctor; baton status'")?;
    ensure!(!advice.contains("sets this at startup") && !advice.contains("tracked by polling"), "{advice}");
    let replace = page.take("--force-recreate")?;
    ensure!(page.remaining().is_empty(), "these commands were not run: {:?}", page.remaining());
    hosts.under_load(|| {
        for _ in 0..2 {
            let owner = hosts.await_healthy("eBPF")?;
            let newer =
                "podman commit --quiet $(podman create localhost/baton:$(podman images --format {{.Tag}})) baton:next";
            hosts.run(owner, &format!("{newer}\nsed -i 's|/baton:.*|/baton:next|' compose.yaml\n{replace}"))?;
            ensure!(hosts.await_healthy("eBPF")? != owner, "the container was not replaced");
        }
        Ok(())
    })?;
    hosts.ensure_failed_owners_fall_silent("eBPF")
}

#[test]
#[ignore = "needs the image; run `cargo xtask package --test`"]
fn the_capabilities_of_keepalived_suffice_and_removal_leaves_nothing() -> Result<()> {
    let _lock = Exclusive::take()?;
    let lines = COMPOSE.lines().filter(|line| !line.contains("- SYS_") && !line.contains("- IPC_"));
    let hosts = Hosts::create(&lines.collect::<Vec<_>>().join("\n"), &mut Page::commands(PAGE))?;
    hosts.ensure_failed_owners_fall_silent("nftables")?;
    for node in 0..2 {
        hosts.run(node, "docker compose down")?;
        let left = hosts.run(node, "nft list ruleset; ip address")?;
        ensure!(!left.contains("baton") && !left.contains(&hosts.site.vip.to_string()), "{left}");
    }
    Ok(())
}

// Support: platforms, imitated: Kubernetes
// Tested: The static pod, under `podman kube play`.
// Not tested: kubelet, kubeadm.
#[test]
#[ignore = "needs the image; run `cargo xtask package --test`"]
fn static_pods_take_over_from_the_containers() -> Result<()> {
    let _lock = Exclusive::take()?;
    let hosts = Hosts::create(COMPOSE, &mut Page::commands(PAGE))?;
    hosts.under_load(|| {
        for node in 0..2 {
            let dir = hosts.dir(node);
            fs::write(dir.join("pod.yaml"), STATIC_POD.replace("/opt/baton", &dir.to_string_lossy()))?;
            hosts.run(node, "docker compose down; podman kube play pod.yaml")?;
            hosts.await_healthy("eBPF")?;
        }
        Ok(())
    })?;
    hosts.ensure_failed_owners_fall_silent("eBPF")
}
