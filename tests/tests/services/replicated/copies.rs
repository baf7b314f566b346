//! Rebuilds are exact, keep the previous data, and do not fill the disk.

use super::*;

/// Makes the data directory a small filesystem of its own.
const SMALL_DISK: &str = r#"cp -a "$data" /root/data; mount -t tmpfs -o size=900M none "$data"; cp -a /root/data/. "$data"; rm -r /root/data"#;

fn rebuild_repeatedly(site: &mut DatabaseSite, primary: usize) -> Result<()> {
    expect_refusal(operate(site, "rebuild", &on(primary)), "has the primary")?;
    for _ in 0..3 {
        operate(site, "rebuild", &on(1 - primary))?;
    }
    wait_for_status(site, primary, " MiB) and /var/lib/")?;
    ensure!(site.take_diverged(1 - primary)?.lines().count() == 2);
    operate(site, "rebuild", &format!("{} --discard", on(1 - primary)))?;
    ensure!(site.take_diverged(1 - primary)?.is_empty());
    survive(site, &[Fault::Move])
}

#[test]
fn postgresql_is_rebuilt_exactly_and_keeps_two_copies() -> Result<()> {
    scenario(Engine::PostgreSql, rebuild_repeatedly)
}

#[test]
fn mariadb_is_rebuilt_exactly_and_keeps_two_copies() -> Result<()> {
    scenario(Engine::MariaDb, rebuild_repeatedly)
}

#[test]
fn mariadb_is_copied_in_a_cluster_with_an_admin_key() -> Result<()> {
    scenario(Engine::MariaDb, |site, primary| {
        let key = site.run(0, "baton key generate /etc/baton/admin.key >&2; base64 /etc/baton/admin.key")?;
        site.run(1, &format!("echo '{key}' | base64 -d | install -m 600 /dev/stdin /etc/baton/admin.key"))?;
        change_configuration(site, r#"s|^.cluster.$|&\nadmin_key_file = "/etc/baton/admin.key"|"#)?;
        // Only a copy brings this table to the replica.
        site.sql(primary, "SET sql_log_bin = 0; CREATE TABLE own (n int)")?;
        operate(site, "rebuild", &on(1 - primary))?;
        site.sql(1 - primary, "SELECT 1 FROM own")?;
        survive(site, &[Fault::Move])
    })
}

#[test]
fn redis_is_rebuilt_exactly_and_keeps_two_copies() -> Result<()> {
    scenario(Engine::Redis, rebuild_repeatedly)
}

/// The old primary has confirmed writes that exist nowhere else, so it must not be rewound.
fn accept_a_loss(site: &mut DatabaseSite, primary: usize) -> Result<()> {
    lose_the_only_copy(site, primary)?;
    site.run(primary, "for dir in /var/lib/mysql /var/lib/postgresql/*/main; do touch $dir/original; done")?;
    site.baton(&["group", "accept-loss", GROUP, &site.scene.lab.nodes[1 - primary].name])?;
    site.writer.wait_for_writes(TIMEOUT)?;
    site.restore(primary)?;
    ensure!(site.wait_for_redundancy()? != primary && site.writer.take_lost()? > 0);
    site.run(primary, "find /var/lib/mysql* /var/lib/postgresql -path '*.diverged-*/original' | grep .")?;
    let events = site.baton(&["events"])?;
    ensure!(site.engine == Engine::MariaDb || events.contains("because nothing proves"), "{events}");
    survive(site, &[Fault::Move])
}

/// Each failure comes as soon as the status is `OK`, so the replica has only just started.
#[test]
fn postgresql_is_rewound_after_each_of_several_failovers_in_a_row() -> Result<()> {
    scenario(Engine::PostgreSql, |site, primary| {
        site.take_diverged(1 - primary)?;
        for _ in 0..4 {
            ensure!(site.trial(Fault::Crash, TIMEOUT)?.is_some(), "no write was accepted after the crash");
        }
        let copies = site.take_diverged(0)? + &site.take_diverged(1)?;
        ensure!(copies.is_empty(), "a failover has ended in a full copy:\n{}", site.baton(&["events"])?);
        Ok(())
    })
}

#[test]
fn postgresql_sets_the_data_of_an_accepted_loss_aside() -> Result<()> {
    scenario(Engine::PostgreSql, accept_a_loss)
}

#[test]
fn mariadb_sets_the_data_of_an_accepted_loss_aside() -> Result<()> {
    scenario(Engine::MariaDb, accept_a_loss)
}

fn use_a_small_disk(engine: Engine, data: &str) -> Result<()> {
    // The first start finds data only on the second node.
    let commands =
        format!("data=$(echo {data}); {SMALL_DISK}; [ $(hostname) = lb2 ] || find $data -mindepth 1 -delete");
    varied(engine, &Variation { commands: &commands, ..Variation::default() }, |site, primary| {
        ensure!(primary == 1);
        let fill = format!("cd {data}; fallocate -l $(($(df -m --output=avail . | tail -n 1) - 200))M filler");
        let before = server_pid(site, 0)?;
        site.run(0, &fill)?;
        expect_refusal(operate(site, "rebuild", &on(0)), "of free space")?;
        ensure!(server_pid(site, 0)? == before);
        site.run(0, &format!("rm {data}/filler"))?;
        operate(site, "rebuild", &on(0))?;
        survive(site, &[Fault::Move])?;

        // The primary's kept data is not copied to a replica whose disk was replaced.
        site.inject(Fault::ReplicaLost, 0)?;
        site.run(1, &format!("find {data} -mindepth 1 -delete"))?;
        site.writer.wait_for_writes(TIMEOUT)?;
        site.restore(1)?;
        audit(site)?;
        let copies = format!("find {data} -maxdepth 2 -name '*.diverged-*'");
        ensure!(site.run(1, &copies)?.is_empty() && !site.run(0, &copies)?.is_empty());
        site.run(0, "baton maintenance on")?;
        site.run(0, &fill)?;
        // This outlasts two checks of the free space.
        std::thread::sleep(Duration::from_secs(5));
        ensure!(!site.run(0, &copies)?.is_empty(), "a copy was deleted in maintenance");
        site.run(0, "baton maintenance off")?;
        wait::until(TIMEOUT, "the copy to make way", || Ok(site.run(0, &copies)?.is_empty()))
    })
}

#[test]
fn postgresql_is_rebuilt_on_a_small_disk_of_its_own() -> Result<()> {
    use_a_small_disk(Engine::PostgreSql, "/var/lib/postgresql/*/main")
}

#[test]
fn mariadb_is_rebuilt_on_a_small_disk_of_its_own() -> Result<()> {
    use_a_small_disk(Engine::MariaDb, "/var/lib/mysql")
}

#[test]
fn a_rewind_that_fails_is_followed_by_a_full_copy() -> Result<()> {
    scenario(Engine::PostgreSql, |site, primary| {
        // The checkpoint reaches no replica, and pg_rewind cannot delete the directory.
        site.inject(Fault::Partition, primary)?;
        site.sql(primary, "CHECKPOINT")?;
        site.inject(Fault::PowerCut, primary)?;
        site.run(primary, "cd /var/lib/postgresql/*/main; mkdir -p of/root")?;
        site.writer.wait_for_writes(TIMEOUT)?;
        site.restore(primary)?;
        audit(site)?;
        site.run(primary, "journalctl -u baton | grep 'cannot rewind'")?;
        survive(site, &[Fault::Move])
    })
}

#[test]
fn a_file_that_the_settings_name_survives_a_copy_and_a_rewind() -> Result<()> {
    const FILE: &str = "/var/lib/postgresql/15/main/keys/$(hostname)";
    let commands = format!(
        "install -d -o postgres $(dirname {FILE}); install -o postgres /etc/hosts {FILE}
        echo \"krb_server_keyfile = 'FILE:{FILE}'\" >>/etc/postgresql/15/main/postgresql.conf"
    );
    varied(Engine::PostgreSql, &Variation { commands: &commands, ..Variation::default() }, |site, primary| {
        site.inject(Fault::Partition, primary)?;
        site.sql(primary, "CHECKPOINT")?;
        site.inject(Fault::PowerCut, primary)?;
        site.writer.wait_for_writes(TIMEOUT)?;
        site.restore(primary)?;
        audit(site)?;
        (0..2).try_for_each(|node| site.run(node, &format!("cmp /etc/hosts {FILE}")).map(drop))
    })
}

/// Gives both servers the same system identifier and position, as on cloned machines.
const START_AS_CLONE: &str = "data=$(echo /var/lib/postgresql/*/main); version=$(cat $data/PG_VERSION)
printf an-image | dd of=$data/global/pg_control conv=notrunc
runuser -u postgres -- /usr/lib/postgresql/$version/bin/pg_resetwal -f -l 000000010000000000000080 $data
pg_ctlcluster $version main start";
/// The two servers write their last checkpoints in different seconds.
const STOP_IN_TURN: &str = "until [ $(($(date +%s) % 8 / 2)) = $(hostname | tr -d lb | tr 1 0) ]; do sleep 0.1; done
pg_ctlcluster $version main stop";

fn start_clones(writes: &str) -> Result<()> {
    let commands = [START_AS_CLONE, writes, STOP_IN_TURN].join("\n");
    varied(Engine::PostgreSql, &Variation { commands: &commands, ..Variation::default() }, |site, primary| {
        let password = "SELECT rolpassword FROM pg_authid WHERE rolname = 'replicator'";
        ensure!(site.sql(0, password)? == site.sql(1, password)?, "the replica has kept its own data");
        ensure!(site.take_diverged(1 - primary)?.lines().count() == 1);
        let events = site.baton(&["events"])?;
        ensure!(!["failover", "had restarted", "unhealthy on"].iter().any(|text| events.contains(text)), "{events}");

        survive(site, &[Fault::Move])?;
        operate(site, "restart", &on(primary))?;
        ensure!(site.take_diverged(primary)?.is_empty(), "a true replica was taken for a clone");
        Ok(())
    })
}

#[test]
fn a_clone_at_the_position_of_the_primary_is_rebuilt() -> Result<()> {
    start_clones("")
}

#[test]
fn a_clone_with_fewer_writes_passes_the_group_on_and_is_rebuilt() -> Result<()> {
    start_clones(
        r#"runuser -u postgres -- psql -c "CREATE TABLE own AS SELECT generate_series(1, $(hostname | tr -d lb)000)""#,
    )
}

#[test]
fn an_operator_chooses_between_two_mariadb_servers_with_data() -> Result<()> {
    let _lock = Exclusive::take()?;
    let commands = "systemctl start mariadb
        mariadb -e \"SET sql_log_bin = 0; CREATE TABLE app.origin AS SELECT '$(hostname)' AS name\"
        systemctl stop mariadb";
    let variation = Variation { commands, ..Variation::default() };
    let mut site = DatabaseSite::with_variation(Engine::MariaDb, patient_profile(), &variation)?;
    let result = choose_the_other_server(&mut site);
    site.with_logs(result)
}

fn choose_the_other_server(site: &mut DatabaseSite) -> Result<()> {
    let asks = |node: &usize| {
        let status = site.run(*node, "sleep 0.2; baton status --json || true");
        status.is_ok_and(|status| {
            status.contains(&format!("to keep that of lb{}, run `baton group accept-loss", node + 1))
        })
    };
    let first = wait::until_some(TIMEOUT, "a node to ask", || Ok((0..2).find(asks)))?;
    let chosen = format!("lb{}", 2 - first);
    site.baton(&["group", "stop", GROUP])?;
    site.baton(&["group", "accept-loss", GROUP, &chosen])?;
    site.baton(&["group", "start", GROUP])?;
    ensure!(site.wait_for_redundancy()? == 1 - first);
    ensure!(site.sql(first, "SELECT name FROM app.origin")? == chosen);
    ensure!(site.take_diverged(first)?.lines().count() == 1);
    Ok(())
}
