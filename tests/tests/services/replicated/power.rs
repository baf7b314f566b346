//! Both nodes lose power at once, and with it everything that was not synced to their disks.

use baton_lab::{booted::Booted, disk::Disk};

use super::*;

const DISK_BYTES: u64 = 2 << 30;

fn lose_unsynced_writes(engine: Engine, dir: &str) -> Result<()> {
    let disks = [Disk::new("ext4", DISK_BYTES)?, Disk::new("ext4", DISK_BYTES)?];
    let additions = disks[0].device_node_script("/dev/lb1") + &disks[1].device_node_script("/dev/lb2");
    let mount = format!("mount /dev/$(hostname) {dir}");
    let commands =
        format!("cp -a {dir} /root/data; {mount}; rmdir {dir}/lost+found; cp -a /root/data/. {dir}; sync -f {dir}");
    varied(
        engine,
        &Variation { commands: &commands, additions: &additions, ..Variation::default() },
        |site, primary| {
            let lab = &site.scene.lab;
            site.inject(Fault::Partition, primary)?;
            for (node, machine) in lab.nodes.iter().enumerate() {
                site.run(node, &format!("echo text >{dir}/unsynced"))?;
                Disk::cut_power(&Booted::of(lab, machine)?.root().join(&dir[1..]))?;
                site.inject(Fault::PowerCut, node)?;
            }
            for node in 0..2 {
                site.run(node, &format!("timeout 60 sh -c 'until umount {dir}; do sleep 0.1; done'; {mount}"))?;
                ensure!(site.run(node, &format!("test -s {dir}/unsynced")).is_err(), "the disk has lost nothing");
            }
            (0..2).try_for_each(|node| site.restore(node))
        },
    )
}

#[test]
fn postgresql_keeps_its_confirmed_writes() -> Result<()> {
    lose_unsynced_writes(Engine::PostgreSql, "/var/lib/postgresql")
}

#[test]
fn mariadb_keeps_its_confirmed_writes() -> Result<()> {
    lose_unsynced_writes(Engine::MariaDb, "/var/lib/mysql")
}

#[test]
fn redis_keeps_its_confirmed_writes() -> Result<()> {
    lose_unsynced_writes(Engine::Redis, "/var/lib/redis")
}
