//! Baton reaches the servers whatever the clients and the passwords do.

use baton_lab::topology::VIP4;

use super::*;

/// A full server is no reason for a failover, and its commits must not wait for a dead replica.
fn lose_the_replica_of_a_full_server(site: &mut DatabaseSite, primary: usize) -> Result<()> {
    let before = server_pid(site, primary)?;
    let (limit, clients) = match site.engine {
        Engine::MariaDb => ("GRANT ALL ON *.* TO app; SET GLOBAL max_connections = 10", 14),
        Engine::Redis => ("CONFIG SET maxclients 10", 14),
        _ => ("", 20),
    };
    let client = site.engine.client(VIP4);
    // This session commits once the replica is gone.
    let write = if site.engine == Engine::Redis { "SET late 1" } else { "CREATE TABLE late (n int);" };
    let late = format!(
        "(until test -e /run/go; do sleep 0.1; done; echo \"{write}\"; echo \"SELECT 1;\"; sleep 600) | {client} >/run/done"
    );
    site.run(primary, &format!("systemd-run --unit late sh -c '{late}'; sleep 1"))?;
    site.sql(primary, limit)?;
    let hog =
        format!("for n in `seq {clients}`; do while :; do {client} <>/run/idle; sleep 0.5; done & done; sleep 600");
    site.run(primary, &format!("mkfifo /run/idle; systemd-run --unit hog sh -c '{hog}'"))?;
    wait_for_status(site, 1 - primary, "refuses new connections")?;
    site.inject(Fault::ReplicaLost, primary)?;
    site.run(primary, "touch /run/go; timeout 60 sh -c 'until test -s /run/done; do sleep 0.1; done'")?;
    wait_for_status(site, primary, "until its replica is in sync")?;
    if site.engine == Engine::PostgreSql {
        // Its replicas have connections of their own, so one can catch up while the server is full.
        site.restore(1 - primary)?;
        wait::until(TIMEOUT, "the replica to be in sync", || {
            let status = site.run(primary, "sleep 0.2; baton status --json || true")?;
            Ok(status.contains("refuses new connections") && !status.contains("until its replica is in sync"))
        })?;
    }
    site.run(primary, "systemctl stop hog late")?;
    site.restore(1 - primary)?;
    ensure!(site.wait_for_redundancy()? == primary && server_pid(site, primary)? == before);
    Ok(())
}

#[test]
fn postgresql_commits_resume_although_no_connection_is_left() -> Result<()> {
    let commands = "echo max_connections = 16 >>conf.d/baton.conf
        for action in start stop; do pg_ctlcluster $(ls /etc/postgresql) main $action; done";
    let variation = Variation { commands, ..Variation::default() };
    varied(Engine::PostgreSql, &variation, lose_the_replica_of_a_full_server)
}

#[test]
fn mariadb_commits_resume_although_no_connection_is_left() -> Result<()> {
    scenario(Engine::MariaDb, lose_the_replica_of_a_full_server)
}

#[test]
fn redis_commits_resume_although_no_connection_is_left() -> Result<()> {
    scenario(Engine::Redis, lose_the_replica_of_a_full_server)
}

#[test]
fn redis_survives_a_rewritten_configuration() -> Result<()> {
    scenario(Engine::Redis, |site, _| {
        for node in 0..2 {
            ensure!(site.sql(node, "CONFIG REWRITE")? == "OK");
        }
        survive(site, &[Fault::PowerCut, Fault::Crash])
    })
}

fn deny_baton(site: &mut DatabaseSite, primary: usize) -> Result<()> {
    let before = server_pid(site, primary)?;
    let rules = |edit| format!("sed -i '{edit}' /etc/postgresql/*/main/pg_hba.conf; pkill -HUP -ox postgres; sleep 1");
    site.run(primary, &rules("1i local all all scram-sha-256"))?;
    // Baton has no session yet if it was refused a moment ago.
    site.run(primary, "pkill -x psql || true")?;
    wait_for_status(site, 1 - primary, "Baton cannot query the server")?;
    // This outlasts `monitor_timeout`.
    std::thread::sleep(Duration::from_secs(13));
    site.run(primary, &rules("1d"))?;
    ensure!(site.wait_for_redundancy()? == primary && server_pid(site, primary)? == before);
    Ok(())
}

#[test]
fn a_primary_that_denies_baton_is_reported_and_keeps_serving() -> Result<()> {
    scenario(Engine::PostgreSql, deny_baton)
}

#[test]
fn postgresql_with_translated_messages_is_replaced_only_if_it_fails() -> Result<()> {
    let commands = "localedef -i de_DE -f UTF-8 de_DE.UTF-8; echo \"lc_messages = 'de_DE.UTF-8'\" >>conf.d/baton.conf";
    varied(Engine::PostgreSql, &Variation { commands, ..Variation::default() }, |site, primary| {
        expect_refusal(site.sql(primary, "SELECT 1 / 0"), "Division durch Null")?;
        site.run(primary, "sed -i '1i local all all reject' /etc/postgresql/*/main/pg_hba.conf")?;
        site.run(primary, "pkill -HUP -ox postgres; sleep 1; pkill -x psql")?;
        wait_for_status(site, 1 - primary, "lehnt Verbindung ab")?;
        site.run(primary, "sed -i 1d /etc/postgresql/*/main/pg_hba.conf")?;
        deny_baton(site, primary)?;
        survive(site, &[Fault::Move, Fault::Crash])
    })
}

#[test]
fn postgresql_uses_the_monitor_password_and_reports_an_outdated_password_file() -> Result<()> {
    let commands = r#"version=$(ls /etc/postgresql); pg_ctlcluster $version main start
        runuser -u postgres -- psql -c "ALTER ROLE postgres PASSWORD 'other'"; pg_ctlcluster $version main stop
        sed -i '/^local/s/peer/scram-sha-256/' pg_hba.conf"#;
    let parameters = "monitor_user = \"postgres\"\nmonitor_password = \"other\"\nreplication_slot_name = \"pair\"";
    varied(Engine::PostgreSql, &Variation { commands, parameters, ..Variation::default() }, |site, primary| {
        site.run(primary, &format!(r#"{} -c "ALTER ROLE replicator PASSWORD 'second'""#, site.engine.client(VIP4)))?;
        wait_for_audit(site, primary, "could not reconnect")?;
        for node in 0..2 {
            site.run(node, "sed -i s/CHANGE-ME/second/ ~postgres/.pgpass")?;
        }
        survive(site, &[Fault::Move])
    })
}

#[test]
fn a_changed_password_reaches_a_mariadb_replica_without_any_host_name() -> Result<()> {
    let commands = "hostname $(hostname).example.test; echo 127.0.0.1 localhost >/etc/hosts; sed -i '/^hosts/c hosts: files' /etc/nsswitch.conf";
    varied(Engine::MariaDb, &Variation { commands, ..Variation::default() }, |site, primary| {
        let before = [server_pid(site, 0)?, server_pid(site, 1)?];
        site.sql(primary, "ALTER USER replicator IDENTIFIED BY 'second'")?;
        wait_for_audit(site, primary, "could not reconnect")?;
        change_configuration(site, "s/CHANGE-ME/second/")?;
        site.sql(primary, "KILL USER replicator")?;
        audit(site)?;
        ensure!(site.wait_for_redundancy()? == primary && before == [server_pid(site, 0)?, server_pid(site, 1)?]);
        Ok(())
    })
}

#[test]
fn an_agent_that_restarts_beside_a_full_redis_leaves_it_alone() -> Result<()> {
    scenario(Engine::Redis, |site, primary| {
        let before = server_pid(site, primary)?;
        // No connection that ends can be replaced.
        site.sql(primary, "CONFIG SET maxclients 1")?;
        site.run(primary, "baton restart")?;
        wait_for_status(site, 1 - primary, "refuses new connections")?;
        let status = site.run(primary, "baton status || true")?;
        ensure!(status.contains("serving") && server_pid(site, primary)? == before, "{status}");
        site.inject(Fault::Crash, primary)?;
        site.writer.wait_for_writes(TIMEOUT)?;
        site.baton(&["group", "cleanup", GROUP]).map(drop)
    })
}

#[test]
fn a_primary_steps_down_although_its_mark_cannot_be_removed() -> Result<()> {
    scenario(Engine::Redis, |site, primary| {
        // A mount point can be neither deleted nor replaced.
        let mark = site.run(primary, "ls /run/baton/*.serving")?.trim().to_owned();
        site.run(primary, &format!("mount --bind {mark} {mark}"))?;
        site.baton(&["group", "stop", GROUP])?;
        ensure_safe!(!site.sql(primary, "ROLE").is_ok_and(|role| role.contains("master")), "it is still the primary");
        site.run(primary, &format!("umount {mark}"))?;
        site.baton(&["group", "start", GROUP])?;
        site.wait_for_redundancy().map(drop)
    })
}
