//! Tests of LVM failures. Regular files imitate the device mapper's sysfs files, and scripts
//! replace the tools.

use std::{fs, path::Path, time::Duration};

use baton_resources::lvm::config::{self, Mark};
use baton_resources::{Health, Resource as _, lvm::Lvm};

use crate::lab::{Lab, TIMEOUT, context, isolated, run};

/// Long enough for scripts on a busy machine. A failing stop takes half of it.
const LIMIT: Duration = Duration::from_secs(12);

/// A shell function for fake `lvm` scripts that prints the `lvs` row for a volume and its pool.
const ROW: &str = r#"row() { echo "{\"vg_systemid\":\"n1\",\"vg_tags\":\"\",\"lv_name\":\"$1\",\"lv_layout\":\"linear\",\"pool_lv\":\"$2\",\"lv_skip_activation\":\"\",\"lv_health_status\":\"\",\"data_percent\":\"\",\"metadata_percent\":\"\"}"; }"#;

/// Sets up the volume group "store" with no active devices.
fn empty(lab: &Lab) {
    for dir in ["/sys/block", "/sys/dev/block"] {
        run("mount", &["-t", "tmpfs", "devices", dir]);
    }
    lab.overlay_sbin();
}

/// Fakes a device-mapper device, with the devices that are stacked on it.
fn device(number: u32, name: &str, holders: &[&str]) {
    let dir = format!("/sys/block/dm-{number}");
    for part in ["dm", "slaves", "holders"] {
        fs::create_dir_all(Path::new(&dir).join(part)).unwrap();
    }
    let shown = format!("/sys/dev/block/4095:{number}/holders");
    fs::create_dir_all(&shown).unwrap();
    for holder in holders {
        fs::write(format!("{dir}/holders/{holder}"), "").unwrap();
        fs::write(format!("{shown}/{holder}"), "").unwrap();
    }
    for (file, text) in [("dm/name", name), ("dm/uuid", "LVM-x"), ("dev", &format!("4095:{number}"))] {
        fs::write(Path::new(&dir).join(file), format!("{text}\n")).unwrap();
    }
}

fn spec(volumes: &[&str]) -> config::Lvm {
    config::Lvm {
        vg: "store".to_owned(),
        volumes: volumes.iter().map(|volume| (*volume).to_owned()).collect(),
        mark: Mark::SystemId,
        devices: Vec::new(),
        sibling_volumes: Vec::new(),
    }
}

#[test]
fn stop_fails_if_a_snapshot_keeps_the_pool_active() {
    isolated(|lab| {
        empty(lab);
        device(0, "store-db", &[]);
        device(1, "store-backup", &[]);
        device(2, "store-pool-tpool", &["dm-0", "dm-1"]);
        // LVM deactivates the requested volume, and keeps the pool active for the snapshot.
        lab.fake_command(
            "lvm",
            &format!(
                "{ROW}\n{}",
                r#"case "$1" in
lvs) echo "{\"report\":[{\"lv\":[$(row db pool),$(row backup pool),$(row pool)]}]}" ;;
lvchange) rm -rf /sys/block/dm-0 /sys/block/dm-2/holders/dm-0 /sys/dev/block/4095:2/holders/dm-0 ;;
esac"#
            ),
        );
        // The second agent finds the volume inactive, and has no record of a start.
        for agent in ["the first", "the second"] {
            let mut volumes = Lvm::new(&lab.common(LIMIT), &spec(&["db"]));
            let error = lab.complete(volumes.stop(&context())).unwrap_err().to_string();
            assert!(error.contains("pool-tpool is in use by dm-1 (store-backup)"), "{agent}: {error}");
            assert!(!Path::new("/sys/block/dm-0").exists());
        }
        // If the other volume belongs to the same group, its own stop removes the pool later.
        let with_backup = config::Lvm { sibling_volumes: vec!["backup".to_owned()], ..spec(&["db"]) };
        lab.complete(Lvm::new(&lab.common(TIMEOUT), &with_backup).stop(&context())).unwrap();
        for gone in ["/sys/block/dm-1", "/sys/block/dm-2"] {
            fs::remove_dir_all(gone).unwrap();
        }
        lab.complete(Lvm::new(&lab.common(TIMEOUT), &spec(&["db"])).stop(&context())).unwrap();
    });
}

#[test]
fn volumes_are_removed_with_dmsetup_if_lvm_hangs() {
    isolated(|lab| {
        empty(lab);
        device(0, "store-db", &[]);
        lab.fake_command("lvm", "exec sleep 600");
        lab.fake_command("dmsetup", "[ \"$1 $3 $5\" = \"remove --major --minor\" ] && rm -r /sys/block/dm-$6");
        lab.complete(Lvm::new(&lab.common(LIMIT), &spec(&[])).stop(&context())).unwrap();
        assert!(!Path::new("/sys/block/dm-0").exists());
    });
}

#[test]
fn removed_volume_does_not_fail_the_monitor() {
    isolated(|lab| {
        empty(lab);
        device(0, "store-db", &[]);
        device(1, "store-backup", &[]);
        lab.fake_command(
            "lvm",
            &format!(
                "{ROW}\n{}",
                r#"[ "$1" = lvs ] || exit 0
backup=
[ ! -e /sys/block/dm-1 ] || backup=,$(row backup)
echo "{\"report\":[{\"lv\":[$(row db)$backup]}]}""#
            ),
        );
        let mut volumes = Lvm::new(&lab.common(TIMEOUT), &spec(&[]));
        lab.complete(volumes.start(&context())).unwrap();
        // Simulate `lvremove store/backup`.
        fs::remove_dir_all("/sys/block/dm-1").unwrap();
        assert_eq!(lab.complete(volumes.monitor()).unwrap(), Health::Running);
        // A volume that still exists must be active.
        device(2, "store-other", &[]);
        fs::remove_dir_all("/sys/block/dm-0").unwrap();
        let Health::Failed(reason) = lab.complete(volumes.monitor()).unwrap() else { panic!("db is not active") };
        assert_eq!(reason, "db in volume group store is not active");
    });
}
