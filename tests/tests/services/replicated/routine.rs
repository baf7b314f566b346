//! Restarts, changed settings and planned absences.

use super::*;

fn configure(site: &DatabaseSite, edit: &str) -> Result<()> {
    let file = match site.engine {
        Engine::PostgreSql | Engine::Paf => "/etc/postgresql/*/main/conf.d/baton.conf",
        Engine::MariaDb => "/etc/mysql/mariadb.conf.d/90-baton.cnf",
        Engine::Redis => "/etc/redis/redis.conf",
    };
    (0..2).try_for_each(|node| site.run(node, &format!("sed -i '{edit}' {file}")).map(drop))
}

fn restart_with_a_new_setting(site: &mut DatabaseSite, primary: usize) -> Result<()> {
    let before = server_pid(site, primary)?;
    configure(site, "$a no_such_setting = 1")?;
    ensure!(operate(site, "restart", "").is_err() && server_pid(site, primary)? == before);
    site.writer.wait_for_writes(TIMEOUT)?;

    let (setting, query) = match site.engine {
        Engine::PostgreSql | Engine::Paf => ("max_connections = 123", "SHOW max_connections"),
        Engine::MariaDb => ("back_log = 123", "SELECT @@back_log"),
        Engine::Redis => ("tcp-backlog 123", "CONFIG GET tcp-backlog"),
    };
    configure(site, &format!("$c {setting}"))?;
    operate(site, "restart", "")?;
    ensure!(site.sql(0, query)?.ends_with("123") && site.sql(1, query)?.ends_with("123"));
    let replica = primary;
    let primary = site.wait_for_redundancy()?;

    configure(site, "$s/123/77/")?;
    if site.engine == Engine::PostgreSql {
        expect_refusal(operate(site, "restart", ""), "lowered on the primary first")?;
    }
    operate(site, "restart", "--in-place")?;
    ensure!(site.wait_for_redundancy()? == primary && site.sql(primary, query)?.ends_with("77"));
    site.take_diverged(replica)?;
    operate(site, "restart", &on(replica))?;
    ensure!(site.sql(replica, query)?.ends_with("77"));
    ensure!(site.take_diverged(replica)?.is_empty());
    Ok(())
}

#[test]
fn postgresql_restarts_with_a_new_setting_and_survives_a_wrong_one() -> Result<()> {
    scenario(Engine::PostgreSql, restart_with_a_new_setting)
}

#[test]
fn a_postgresql_replica_names_a_limit_that_is_too_low_and_follows_a_lowered_one() -> Result<()> {
    scenario(Engine::PostgreSql, |site, primary| {
        let replica = 1 - primary;
        let raise = "ALTER SYSTEM SET max_connections = 150";
        site.sql(primary, raise)?;
        ensure!(operate(site, "restart", "--in-place 2>&1")?.contains("is down while its primary restarts"));
        wait_for_status(site, primary, "paused, because `max_connections` is 100 here and 150 on the primary")?;
        site.run(primary, "! baton status | grep 'is damaged'")?;
        expect_refusal(operate(site, "restart", &on(replica)), "set it to 150 on this node")?;
        site.sql(replica, raise)?;
        operate(site, "restart", &on(replica))?;
        site.wait_for_redundancy()?;

        for node in 0..2 {
            site.sql(node, "ALTER SYSTEM SET max_connections = 80")?;
        }
        // The replica learns of the lower limit only after its restart has been requested.
        site.sql(replica, "SELECT pg_wal_replay_pause()")?;
        wait_for_status(site, primary, "pg_wal_replay_resume")?;
        operate(site, "restart", "--in-place")?;
        site.run(replica, "systemd-run --uid postgres psql -c 'SELECT pg_sleep(3), pg_wal_replay_resume()'")?;
        operate(site, "restart", &on(replica))?;
        ensure!(site.sql(replica, "SHOW max_connections")? == "80");
        site.run(primary, "! journalctl -u baton | grep 'did not step down'").map(drop)
    })
}

#[test]
fn mariadb_restarts_with_a_new_setting_and_survives_a_wrong_one() -> Result<()> {
    scenario(Engine::MariaDb, restart_with_a_new_setting)
}

#[test]
fn redis_restarts_with_a_new_setting_and_survives_a_wrong_one() -> Result<()> {
    scenario(Engine::Redis, restart_with_a_new_setting)
}

#[test]
fn commits_do_not_wait_for_a_replica_whose_agent_has_stopped() -> Result<()> {
    scenario(Engine::MariaDb, |site, primary| {
        site.run(1 - primary, "cp /usr/sbin/mariadbd /usr/sbin/new; mv /usr/sbin/new /usr/sbin/mariadbd")?;
        wait_for_status(site, primary, "has been replaced")?;
        site.run(1 - primary, "systemctl stop baton")?;
        ensure!(site.sql(primary, "SELECT @@rpl_semi_sync_master_enabled")? == "0");
        expect_refusal(site.run(primary, &format!("baton resource restart {GROUP} mariadb")), "nothing was restarted")?;
        site.restore(1 - primary)
    })
}

#[test]
fn a_move_neither_waits_for_the_archive_nor_leaves_a_gap_in_it() -> Result<()> {
    let commands = r#"echo "archive_mode = on
        archive_command = 'while test -e /run/stuck; do sleep 0.1; done'" >>conf.d/baton.conf"#;
    varied(Engine::PostgreSql, &Variation { commands, ..Variation::default() }, |site, primary| {
        site.run(primary, "touch /run/stuck")?;
        site.inject(Fault::Move, primary)?;
        site.writer.wait_for_writes(TIMEOUT)?;
        wait_for_status(site, 1 - primary, "still archiving")?;
        site.run(primary, "rm /run/stuck")?;
        ensure!(site.wait_for_redundancy()? != primary && site.take_diverged(primary)?.is_empty());
        site.run(primary, "! ls /var/lib/postgresql/*/main/pg_wal/archive_status/*.ready")?;

        // After a crash, the rewind keeps what the archive lacks.
        let primary = 1 - primary;
        site.run(primary, "touch /run/stuck")?;
        site.inject(Fault::Partition, primary)?;
        site.sql(primary, "CHECKPOINT; SELECT pg_switch_wal()")?;
        site.inject(Fault::PowerCut, primary)?;
        site.writer.wait_for_writes(TIMEOUT)?;
        site.restore(primary)?;
        site.wait_for_redundancy()?;
        site.run(primary, "ls /var/lib/postgresql/*/main.diverged-*/unarchived_wal/0*").map(drop)
    })
}

#[test]
fn redis_is_restored_from_a_snapshot_and_hides_a_rejected_password() -> Result<()> {
    scenario(Engine::Redis, |site, primary| {
        site.run(1 - primary, "systemctl stop baton")?;
        site.run(primary, "systemctl stop baton")?;
        for (node, files) in [(1 - primary, "*"), (primary, "appendonlydir")] {
            site.sql(node, "SHUTDOWN SAVE")?;
            site.run(node, &format!("rm -r /var/lib/redis/{files}"))?;
        }
        (0..2).try_for_each(|node| site.restore(node))?;
        audit(site)?;

        configure(site, "$a masterauth hunter2 # comment")?;
        let error = format!("{:?}", operate(site, "restart", ""));
        ensure!(error.contains("wrong number of arguments") && !error.contains("hunter2"), "{error}");
        configure(site, "$d")
    })
}
