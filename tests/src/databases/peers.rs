//! Patroni and Redis Sentinel, for comparison. They have no VIP, so the
//! client tries both nodes.

use std::path::Path;

use anyhow::Result;

use super::{DatabaseSite, Engine, HOSTS, TIMEOUT, Writer, engine::PASSWORD};
use crate::{booted::Booted, manual::Manual, scene::Scene, topology::Spec, wait};

const ETCD: &str = "/usr/bin/etcd --data-dir /var/lib/peer --listen-client-urls http://10.77.0.3:2379 --advertise-client-urls http://10.77.0.3:2379";

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum PeerTiming {
    Default,
    /// The shortest timeouts that tolerate a pause of 3 s, as Baton's examples do.
    Tuned,
}

impl DatabaseSite {
    /// Runs Redis under Sentinel, or PostgreSQL under Patroni in synchronous mode.
    pub fn with_peer(engine: Engine, timing: PeerTiming) -> Result<Self> {
        let scene = Scene::builder(Spec::standard("database-peer"))?
            .without_probe()
            .start(Box::new(Manual { lease: TIMEOUT }))?;
        let mut peer_machines = Vec::new();
        for (position, machine) in scene.lab.voters().enumerate() {
            let (process, booted) = Booted::boot(&scene.lab, machine, Path::new("/"), "")?;
            peer_machines.push(process);
            booted.write("/etc/hosts", 0o644, HOSTS)?;
            let commands = if engine == Engine::Redis {
                sentinel(&booted, position, timing)?
            } else {
                patroni(&booted, position, timing)?
            };
            for (unit, command) in ["peer", "peer-server"].into_iter().zip(commands) {
                booted.write(
                    &format!("/etc/systemd/system/{unit}.service"),
                    0o644,
                    format!("[Service]\nExecStart={command}\n"),
                )?;
            }
            booted.run(&["systemctl", "start", "peer", "peer-server"])?;
        }
        let hosts = scene.lab.nodes.iter().filter_map(|node| Some(node.client_addresses?.0)).collect();
        let site = Self { writer: Writer::start(scene.client()?, engine, hosts), peer_machines, scene, engine };
        let create =
            format!("psql -U postgres 'host=lb1,lb2 target_session_attrs=read-write' -c '{}'", engine.schema());
        wait::until(TIMEOUT, "the first primary", || Ok(engine == Engine::Redis || site.run(0, &create).is_ok()))?;
        Ok(site)
    }
}

fn patroni(machine: &Booted, position: usize, timing: PeerTiming) -> Result<[&'static str; 2]> {
    let name = format!("lb{}", position + 1);
    // Patroni cannot take its lock with a shorter `retry_timeout`, and `ttl` must cover two of them and a loop.
    let times = if timing == PeerTiming::Tuned { "ttl: 5, loop_wait: 1, retry_timeout: 2, " } else { "" };
    let settings = format!(
        "scope: lab\nname: {name}\nrestapi: {{listen: '0.0.0.0:8008', connect_address: '{name}:8008'}}\n\
        etcd3: {{host: '10.77.0.3:2379'}}\nwatchdog: {{mode: 'off'}}\n\
        bootstrap: {{dcs: {{{times}synchronous_mode: true, postgresql: {{use_pg_rewind: true}}}}}}\n\
        postgresql:\n  listen: '0.0.0.0:5432'\n  connect_address: '{name}:5432'\n  data_dir: /var/lib/postgresql/peer\n  \
        bin_dir: /usr/lib/postgresql/15/bin\n  parameters: {{unix_socket_directories: ''}}\n  \
        remove_data_directory_on_rewind_failure: true\n  remove_data_directory_on_diverged_timelines: true\n  \
        pg_hba: ['host all,replication all all trust']\n  \
        authentication: {{superuser: {{username: postgres}}, replication: {{username: replicator}}}}\n"
    );
    machine.write("/etc/peer.yml", 0o644, settings)?;
    Ok([if position < 2 { "/usr/bin/patroni /etc/peer.yml\nUser=postgres" } else { ETCD }, "/bin/true"])
}

fn sentinel(machine: &Booted, position: usize, timing: PeerTiming) -> Result<[&'static str; 2]> {
    let role = if position == 0 { "" } else { "echo replicaof 10.77.0.1 6379 >>/etc/redis/redis.conf" };
    let link = "ln -s /usr/bin/redis-server /usr/local/bin/redis-sentinel";
    machine.run(&["sh", "-ec", &[&Engine::Redis.preparation()?, role, link].join("\n")])?;
    let times = if timing == PeerTiming::Tuned {
        "sentinel down-after-milliseconds lab 3000\nsentinel failover-timeout lab 10000\n"
    } else {
        ""
    };
    machine.write(
        "/etc/peer.conf",
        0o644,
        format!("sentinel monitor lab 10.77.0.1 6379 2\nsentinel auth-pass lab {PASSWORD}\n{times}"),
    )?;
    let server = if position < 2 { "/usr/bin/redis-server /etc/redis/redis.conf --daemonize no" } else { "/bin/true" };
    Ok(["/usr/local/bin/redis-sentinel /etc/peer.conf", server])
}

pub(super) fn redundant_primary(site: &DatabaseSite) -> Option<usize> {
    let is_current_replica = if site.engine == Engine::Redis {
        format!(
            "redis-cli -a {PASSWORD} INFO | grep -q master_link_status:up; for node in lb1 lb2 lb3; do \
            redis-cli -h $node -p 26379 SENTINEL REPLICAS lab | paste -s | grep -q 'flags.slave\\s.*master-link-status.ok'; \
            redis-cli -h $node -p 26379 SENTINEL CKQUORUM lab | grep -q 'OK 3'; done"
        )
    } else {
        "curl --silent --fail http://127.0.0.1:8008/sync".to_owned()
    };
    (0..2).find(|primary| site.run(1 - primary, &is_current_replica).is_ok())
}

pub(super) fn switch_over(site: &DatabaseSite, primary: usize) -> Result<()> {
    let command = if site.engine == Engine::Redis {
        format!(
            "redis-cli -e -p 26379 SENTINEL FAILOVER lab; \
            timeout 60 sh -c 'until redis-cli -a {PASSWORD} INFO | grep -q role:slave; do sleep 0.2; done'"
        )
    } else {
        format!(r#"curl --silent --fail http://127.0.0.1:8008/switchover --data '{{"leader": "lb{}"}}'"#, primary + 1)
    };
    site.run(primary, &command).map(drop)
}
