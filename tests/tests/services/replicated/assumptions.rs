//! The status names every setting with which a failover can lose writes, and the state that stays behind.

use super::*;

/// Breaks an assumption on a running server, and repairs it once another node has reported it.
fn expect_warning(site: &mut DatabaseSite, node: usize, [change, undo]: [&str; 2], reason: &str) -> Result<()> {
    site.sql(node, change)?;
    wait_for_status(site, 1 - node, &format!("a failover can lose writes, because {reason}"))?;
    site.run(1 - node, "baton status | grep 'Health: DEGRADED'")?;
    site.sql(node, undo)?;
    site.wait_for_redundancy().map(drop)
}

#[test]
fn postgresql_reports_unsafe_settings_and_unreplicated_state() -> Result<()> {
    scenario(Engine::PostgreSql, |site, primary| {
        let reset = "ALTER SYSTEM RESET ALL; SELECT pg_reload_conf()";
        for (node, name, value) in [(1 - primary, "fsync", "off"), (primary, "synchronous_commit", "local")] {
            let change = format!("ALTER SYSTEM SET {name} = {value}; SELECT pg_reload_conf()");
            expect_warning(site, node, [&change, reset], &format!("`{name}` is {value}"))?;
        }
        let role = ["CREATE ROLE batch; ALTER ROLE batch SET synchronous_commit = off", "DROP ROLE batch"];
        expect_warning(site, primary, role, "`synchronous_commit` is off or local for batch")?;

        site.sql(primary, "SELECT pg_create_physical_replication_slot('backup'); CREATE DATABASE shop;\n\\c shop\nCREATE UNLOGGED TABLE carts ()")?;
        wait_for_audit(site, 1 - primary, "public.carts in shop")?;
        wait_for_status(site, 1 - primary, "slots behind: backup")?;
        site.run(1 - primary, &format!("baton move {GROUP} --dry-run 2>&1 | grep 'empties the unlogged tables'"))
            .map(drop)
    })
}

#[test]
fn mariadb_reports_unsafe_settings_and_a_foreign_replica() -> Result<()> {
    scenario(Engine::MariaDb, |site, primary| {
        for (node, name, values) in
            [(primary, "rpl_semi_sync_master_timeout", [1_000, 86_400_000]), (1 - primary, "sync_binlog", [0, 1])]
        {
            let [change, undo] = values.map(|value| format!("SET GLOBAL {name} = {value}"));
            expect_warning(site, node, [&change, &undo], &format!("`{name}`"))?;
        }
        let third = format!(
            "mariadb-install-db --user=mysql --datadir=/srv/third --skip-log-bin
            systemd-run --unit third mariadbd --user=mysql --datadir=/srv/third --port=3307 --socket=/srv/third/s \
                --pid-file=/srv/third/p --server-id=3
            timeout 60 sh -c 'until mariadb-admin -S /srv/third/s status; do sleep 0.3; done'
            mariadb -S /srv/third/s -e \"CHANGE MASTER TO master_host = 'lb{}', master_user = 'replicator', \
                master_password = 'CHANGE-ME'; START SLAVE IO_THREAD\"",
            primary + 1
        );
        site.run(1 - primary, &third)?;
        wait_for_status(site, 1 - primary, "a server outside the group acknowledges commits")?;
        site.run(1 - primary, "systemctl stop third").map(drop)
    })
}

#[test]
fn mariadb_runs_events_only_on_the_primary() -> Result<()> {
    let commands = "echo event_scheduler = ON >>/etc/mysql/mariadb.conf.d/90-baton.cnf";
    varied(Engine::MariaDb, &Variation { commands, ..Variation::default() }, |site, primary| {
        site.sql(
            primary,
            "CREATE TABLE ticks (n int); CREATE USER jobs@localhost; GRANT ALL ON app.* TO jobs@localhost; \
             CREATE DEFINER = jobs@localhost EVENT tick ON SCHEDULE EVERY 1 SECOND DO INSERT INTO ticks VALUES (1); \
             CREATE EVENT wipe ON SCHEDULE EVERY 1 SECOND DISABLE DO DELETE FROM ticks",
        )?;
        for (old, new) in [(primary, 1 - primary), (1 - primary, primary)] {
            std::thread::sleep(std::time::Duration::from_secs(5));
            survive(site, &[Fault::Move])?;
            let scheduler = "SELECT @@event_scheduler";
            ensure!(site.sql(old, scheduler)? == "OFF" && site.sql(new, scheduler)? == "ON");
            let enabled =
                site.sql(new, "SELECT CONCAT(name, ' ', definer) FROM mysql.event WHERE status = 'ENABLED'")?;
            ensure!(enabled == "tick jobs@localhost", "{enabled}");
            let count = || site.sql(new, "SELECT COUNT(*) FROM ticks");
            let before = count()?;
            let limit = std::time::Duration::from_secs(30);
            baton_lab::wait::until(limit, "the event to run", || Ok(count()? != before))?;
        }
        Ok(())
    })
}

#[test]
fn redis_keeps_its_writes_when_both_servers_die_and_reports_a_setting_that_would_not() -> Result<()> {
    scenario(Engine::Redis, |site, primary| {
        expect_warning(
            site,
            1 - primary,
            ["CONFIG SET appendfsync everysec", "CONFIG SET appendfsync always"],
            "`appendfsync`",
        )?;
        site.inject(Fault::PowerCut, primary)?;
        site.inject(Fault::ReplicaLost, primary)?;
        site.restore(1 - primary)?;
        wait_for_status(site, 1 - primary, "may have newer writes")?;
        site.restore(primary)
    })
}

#[test]
fn postgresql_reports_rules_and_settings_that_only_one_node_has() -> Result<()> {
    let commands = r#"echo "host all all 10.77.0.$(hostname | tr -d lb | tr 12 21)/32 md5" >>pg_hba.conf"#;
    let parameters = r#"start_opt = '-c log_line_prefix="%m %p "'"#;
    varied(Engine::PostgreSql, &Variation { commands, parameters, ..Variation::default() }, |site, primary| {
        let allow = "echo 'host app app 198.51.100.0/24 ldap ldapserver=localhost ldapbasedn=x ldapbindpasswd=hunter2' \
            | tee -a /etc/postgresql/*/main/pg_hba.conf";
        site.run(primary, allow)?;
        site.sql(
            primary,
            "ALTER SYSTEM SET shared_buffers = '64MB'; ALTER SYSTEM SET ssl_passphrase_command = 'echo hunter2';
            SELECT pg_reload_conf()",
        )?;
        wait_for_status(site, primary, "has `host app app 198.51.100.0/24 ldap` only on the primary")?;
        wait_for_status(site, primary, "settings: the rules in pg_hba.conf, `ssl_passphrase_command`\"")?;
        wait_for_status(site, primary, "`ALTER SYSTEM` changes only one")?;
        site.run(primary, "baton status | grep 'Health: DEGRADED'; ! baton status --json | grep hunter2")?;
        site.run(primary, &format!("baton move {GROUP} --dry-run 2>&1 | grep pg_hba.conf"))?;

        site.run(1 - primary, allow)?;
        site.wait_for_redundancy()?;
        operate(site, "restart", "")?;
        wait_for_status(site, primary, "settings: `shared_buffers` from")?;
        let output = site.run(primary, "baton standby; baton status; baton online")?;
        ensure!(output.contains("as a replica") && output.contains("1/1 groups serving"), "{output}");
        Ok(())
    })
}
