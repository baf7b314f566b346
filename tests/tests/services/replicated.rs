//! The replicated databases of docs/how-to/replicated-databases.md lose no confirmed write.

mod access;
mod assumptions;
mod copies;
mod power;
mod routine;

use std::time::Duration;

use anyhow::{Result, ensure};
use baton_lab::{
    baton::GROUP,
    databases::{DatabaseSite, Engine, Fault, TIMEOUT, Variation, patient_profile},
    ensure_safe,
    lock::Exclusive,
    wait,
};

/// Runs a scenario with the first primary, and then requires a complete pair without lost writes.
fn scenario(engine: Engine, steps: impl FnOnce(&mut DatabaseSite, usize) -> Result<()>) -> Result<()> {
    varied(engine, &Variation::default(), steps)
}

fn varied(
    engine: Engine,
    variation: &Variation<'_>,
    steps: impl FnOnce(&mut DatabaseSite, usize) -> Result<()>,
) -> Result<()> {
    let _lock = Exclusive::take()?;
    let mut site = DatabaseSite::with_variation(engine, patient_profile(), variation)?;
    let result =
        site.wait_for_redundancy().and_then(|primary| steps(&mut site, primary)).and_then(|()| audit(&mut site));
    site.with_logs(result)
}

fn audit(site: &mut DatabaseSite) -> Result<()> {
    let primary = site.wait_for_redundancy()?;
    let lost = site.writer.take_lost()?;
    ensure_safe!(lost == 0, "{lost} confirmed writes are lost");
    site.compare_servers(primary)
}

/// Runs `baton resource ACTION` for the database, and returns the output or the error.
fn operate(site: &DatabaseSite, action: &str, options: &str) -> Result<String> {
    let name = match site.engine {
        Engine::PostgreSql | Engine::Paf => "postgresql",
        Engine::MariaDb => "mariadb",
        Engine::Redis => "redis",
    };
    site.run(0, &format!("baton resource {action} {GROUP} {name} --timeout 5m {options}"))
}

/// Applies a `sed` script to the configuration of all members.
fn change_configuration(site: &mut DatabaseSite, script: &str) -> Result<()> {
    // The lab's arbiter has its key in another directory.
    let dir = site.scene.lab.dir().path().display();
    for node in 0..2 {
        site.run(node, &format!("install -D -m 600 -t {dir} /etc/baton/cluster.key"))?;
    }
    let edit = format!("sed 's|/etc/baton|{dir}|; {script}' /etc/baton/baton.toml >/root/new.toml");
    site.run(0, &format!("{edit}; baton config apply --yes /root/new.toml"))?;
    site.wait_for_redundancy().map(drop)
}

fn on(node: usize) -> String {
    format!("--node lb{}", node + 1)
}

fn server_pid(site: &DatabaseSite, node: usize) -> Result<String> {
    site.run(node, &format!("pgrep -ox {}", site.engine.process_name()))
}

fn expect_refusal(result: Result<String>, text: &str) -> Result<()> {
    ensure!(result.is_err() && format!("{result:?}").contains(text), "expected {text:?}, got {result:?}");
    Ok(())
}

fn survive(site: &mut DatabaseSite, faults: &[Fault]) -> Result<()> {
    faults.iter().try_for_each(|fault| {
        ensure!(site.trial(*fault, TIMEOUT)?.is_some(), "no write was accepted after {fault:?}");
        audit(site)
    })
}

fn status_contains(site: &DatabaseSite, node: usize, text: &str) -> Result<bool> {
    Ok(site.run(node, "sleep 0.2; baton status --json || true")?.contains(text))
}

fn wait_for_status(site: &DatabaseSite, node: usize, text: &str) -> Result<()> {
    wait::until(TIMEOUT, text, || status_contains(site, node, text))
}

/// The agent pauses its audit of the contents for 50 times the audit's duration, which is seconds on a busy machine.
fn wait_for_audit(site: &DatabaseSite, node: usize, text: &str) -> Result<()> {
    wait::until(4 * TIMEOUT, text, || status_contains(site, node, text))
}

/// Leaves only a replica that lacks writes, and checks that the group waits.
fn lose_the_only_copy(site: &DatabaseSite, primary: usize) -> Result<()> {
    site.inject(Fault::ReplicaLost, primary)?;
    site.writer.wait_for_writes(TIMEOUT)?;
    site.inject(Fault::PowerCut, primary)?;
    site.restore(1 - primary)?;
    wait_for_status(site, 1 - primary, "baton group accept-loss")?;
    ensure_safe!(site.writer.wait_for_writes(Duration::from_secs(3)).is_err(), "an outdated replica was promoted");
    Ok(())
}

const FAULTS: [Fault; 5] = [Fault::Move, Fault::Crash, Fault::Freeze, Fault::PowerCut, Fault::Partition];

// Support: services, real: PostgreSQL with the `pgsql` agent
// Tested: Switchover, crash, freeze, power loss and partition.
#[test]
fn postgresql_survives_each_fault() -> Result<()> {
    scenario(Engine::PostgreSql, |site, primary| {
        site.take_diverged(1 - primary)?;
        survive(site, &FAULTS)?;
        ensure!((site.take_diverged(0)? + &site.take_diverged(1)?).is_empty(), "a failover has ended in a full copy");
        Ok(())
    })
}

#[test]
fn the_example_keeps_its_primary_through_a_partition_that_outlasts_the_lease() -> Result<()> {
    scenario(Engine::PostgreSql, |site, primary| {
        site.inject(Fault::Partition, primary)?;
        wait_for_status(site, 1 - primary, "to return before it fails over")?;
        site.restore(primary)?;
        ensure!(site.wait_for_redundancy()? == primary);
        Ok(())
    })
}

// Support: services, real: MariaDB with the `mysql` agent
// Tested: Switchover, crash, freeze, power loss and partition.
// Not tested: MySQL, the `mariadb` agent.
#[test]
fn mariadb_survives_each_fault() -> Result<()> {
    scenario(Engine::MariaDb, |site, _| survive(site, &FAULTS))
}

// Support: services, real: Redis with the `redis` agent
// Tested: Switchover, crash, freeze, power loss and partition.
#[test]
fn redis_survives_each_fault() -> Result<()> {
    scenario(Engine::Redis, |site, _| survive(site, &FAULTS))
}

// Support: services, real: PostgreSQL with PAF
// Tested: Switchover and crash.
#[test]
fn asynchronous_postgresql_under_paf_loses_nothing_while_its_machine_lives() -> Result<()> {
    scenario(Engine::Paf, |site, primary| {
        wait_for_status(site, primary, "replicates asynchronously")?;
        survive(site, &[Fault::Move, Fault::Crash])?;
        // Stopping the agent hands over too, so the old primary needs no new copy.
        let primary = site.wait_for_redundancy()?;
        site.take_diverged(primary)?;
        site.run(primary, "systemctl stop baton; systemctl start baton")?;
        ensure!(site.wait_for_redundancy()? != primary && site.take_diverged(primary)?.is_empty());
        Ok(())
    })
}

#[test]
fn of_three_postgresql_nodes_the_one_that_has_all_writes_takes_over() -> Result<()> {
    varied(Engine::PostgreSql, &Variation { has_three_nodes: true, ..Variation::default() }, |site, _| {
        survive(site, &[Fault::Move, Fault::PowerCut])?;
        let primary = site.wait_for_redundancy()?;
        let (behind, current) = ((primary + 1) % 3, (primary + 2) % 3);
        site.inject(Fault::PowerCut, behind)?;
        site.writer.wait_for_confirmations(TIMEOUT)?;
        site.inject(Fault::PowerCut, primary)?;
        // The node that is behind completes the quorum.
        site.restore(behind)?;
        site.writer.wait_for_confirmations(TIMEOUT)?;
        site.restore(primary)?;
        ensure!(site.wait_for_redundancy()? == current);
        Ok(())
    })
}

#[test]
fn a_backup_that_blocks_commits_causes_no_failover() -> Result<()> {
    scenario(Engine::MariaDb, |site, primary| {
        let before = server_pid(site, primary)?;
        // This outlasts `monitor_timeout`.
        site.run(
            primary,
            "systemd-run --unit backup mariadb -e 'BACKUP STAGE START; BACKUP STAGE BLOCK_COMMIT; DO SLEEP(20)'",
        )?;
        wait::until(TIMEOUT, "commits to wait", || Ok(site.writer.wait_for_writes(Duration::from_secs(3)).is_err()))?;
        site.writer.wait_for_confirmations(TIMEOUT)?;
        ensure!(site.wait_for_redundancy()? == primary && server_pid(site, primary)? == before);
        survive(site, &[Fault::Move])
    })
}

#[test]
fn an_outdated_replica_waits_for_the_primary() -> Result<()> {
    scenario(Engine::PostgreSql, |site, primary| {
        lose_the_only_copy(site, primary)?;
        site.restore(primary)
    })
}

#[test]
fn a_restarted_redis_waits_for_the_replica_that_has_its_writes() -> Result<()> {
    scenario(Engine::Redis, |site, primary| {
        site.inject(Fault::Partition, 1 - primary)?;
        wait_for_status(site, primary, "until its replica is in sync")?;
        site.inject(Fault::Crash, primary)?;
        wait_for_status(site, primary, "may have newer writes")?;
        site.restore(1 - primary)
    })
}

#[test]
fn a_move_to_a_lagging_or_stopped_replica_is_refused() -> Result<()> {
    scenario(Engine::MariaDb, |site, primary| {
        site.run(1 - primary, "systemd-run --unit backup mariadb -e 'LOCK TABLES app.ledger READ; DO SLEEP(600)'")?;
        wait::until(TIMEOUT, "the lock", || {
            Ok(site.run(1 - primary, "mariadb -e 'SHOW PROCESSLIST'")?.contains("SLEEP"))
        })?;
        let refusal = site.inject(Fault::Move, primary);
        ensure!(format!("{refusal:?}").contains("has not applied the latest writes"), "{refusal:?}");
        site.writer.wait_for_confirmations(TIMEOUT)?;
        site.run(1 - primary, "systemctl stop backup; mariadb -e 'STOP SLAVE'")?;
        wait_for_status(site, primary, "until its replica is in sync")?;
        ensure!(site.inject(Fault::Move, primary).is_err());
        site.writer.wait_for_confirmations(TIMEOUT)?;
        site.run(1 - primary, "mariadb -e 'START SLAVE'")?;
        survive(site, &[Fault::Move])
    })
}

/// A wrong diagnosis must not cost a failover, and a failed move must not cost the service.
#[test]
fn a_reload_and_a_short_freeze_keep_the_primary_and_a_hung_shutdown_keeps_the_service() -> Result<()> {
    scenario(Engine::PostgreSql, |site, primary| {
        let before = server_pid(site, primary)?;
        site.run(primary, "cp /usr/bin/baton /usr/bin/new; mv /usr/bin/new /usr/bin/baton; baton reload")?;
        audit(site)?;
        site.run(primary, "! pgrep --runstates Z --older 1 psql")?;
        site.run(primary, "pkill -STOP -x postgres; sleep 3; pkill -CONT -x postgres")?;
        ensure!(site.wait_for_redundancy()? == primary && server_pid(site, primary)? == before);
        site.run(primary, "pkill -STOP -f '^postgres.*autovacuum launcher'")?;
        // Either node may continue: the replica is ahead if it has received the start of an unfinished WAL record.
        ensure!(site.inject(Fault::Move, primary).is_err(), "the move has succeeded without a shutdown");
        Ok(())
    })
}

#[test]
fn a_full_disk_moves_the_primary() -> Result<()> {
    scenario(Engine::Redis, |site, primary| {
        site.run(primary, "mount -t tmpfs -o size=1M none /var/lib/redis")?;
        wait_for_status(site, 1 - primary, "the disk is full")?;
        let other = 1 - primary;
        wait::until(TIMEOUT, "the failover", || Ok(site.scene.system.owner(&site.scene.lab)? == Some(other)))?;
        site.run(primary, "umount -l /var/lib/redis").map(drop)
    })
}
