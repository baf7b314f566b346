//! Stops of volumes of LVM that do not go well. Files stand for those of the kernel's device mapper, and scripts for the tools.

use std::{fs, path::Path, time::Duration};

use baton_config::kinds::{self, Mark};
use baton_resources::{Health, Resource as _, lvm::Lvm};

use crate::lab::{Lab, PATIENCE, context, isolated, run};

/// Enough for scripts on a busy machine; a stop that does not go well takes half of it.
const LIMIT: Duration = Duration::from_secs(12);

/// For scripts in place of `lvm`: a volume of this node as `lvs` reports it, and its pool.
const ROW: &str = r#"row() { echo "{\"vg_systemid\":\"n1\",\"vg_tags\":\"\",\"lv_name\":\"$1\",\"lv_layout\":\"linear\",\"pool_lv\":\"$2\",\"lv_skip_activation\":\"\",\"lv_health_status\":\"\",\"data_percent\":\"\",\"metadata_percent\":\"\"}"; }"#;

/// The volume group "store" without a device yet.
fn empty(lab: &Lab) {
    for folder in ["/sys/block", "/sys/dev/block"] {
        run("mount", &["-t", "tmpfs", "devices", folder]);
    }
    lab.lend_programs();
}

/// A device of the mapper, and those that stand on it.
fn device(number: u32, name: &str, holders: &[&str]) {
    let folder = format!("/sys/block/dm-{number}");
    for part in ["dm", "slaves", "holders"] {
        fs::create_dir_all(Path::new(&folder).join(part)).unwrap();
    }
    let shown = format!("/sys/dev/block/4095:{number}/holders");
    fs::create_dir_all(&shown).unwrap();
    for holder in holders {
        fs::write(format!("{folder}/holders/{holder}"), "").unwrap();
        fs::write(format!("{shown}/{holder}"), "").unwrap();
    }
    for (file, text) in [("dm/name", name), ("dm/uuid", "LVM-x"), ("dev", &format!("4095:{number}"))] {
        fs::write(Path::new(&folder).join(file), format!("{text}\n")).unwrap();
    }
}

fn spec(volumes: &[&str]) -> kinds::Lvm {
    kinds::Lvm {
        vg: "store".to_owned(),
        volumes: volumes.iter().map(|volume| (*volume).to_owned()).collect(),
        mark: Mark::SystemId,
        devices: Vec::new(),
        beside: Vec::new(),
    }
}

#[test]
fn a_pool_that_stays_active_for_a_snapshot_is_no_clean_stop() {
    isolated(|lab| {
        empty(lab);
        device(0, "store-db", &[]);
        device(1, "store-backup", &[]);
        device(2, "store-pool-tpool", &["dm-0", "dm-1"]);
        // LVM deactivates what it is told to, and keeps the pool for the snapshot.
        lab.program(
            "lvm",
            &format!(
                "{ROW}\n{}",
                r#"case "$1" in
lvs) echo "{\"report\":[{\"lv\":[$(row db pool),$(row backup pool),$(row pool)]}]}" ;;
lvchange) rm -rf /sys/block/dm-0 /sys/block/dm-2/holders/dm-0 /sys/dev/block/4095:2/holders/dm-0 ;;
esac"#
            ),
        );
        // The second agent finds the volume inactive, and knows of no start.
        for agent in ["the first", "the second"] {
            let mut volumes = Lvm::new(&lab.common(LIMIT), &spec(&["db"]));
            let error = lab.settle(volumes.stop(&context())).unwrap_err().to_string();
            assert!(error.contains("pool-tpool is in use by dm-1 (store-backup)"), "{agent}: {error}");
            assert!(!Path::new("/sys/block/dm-0").exists());
        }
        // Where the other volume is the group's own, its own stop comes after this one.
        let with_backup = kinds::Lvm { beside: vec!["backup".to_owned()], ..spec(&["db"]) };
        lab.settle(Lvm::new(&lab.common(PATIENCE), &with_backup).stop(&context())).unwrap();
        for gone in ["/sys/block/dm-1", "/sys/block/dm-2"] {
            fs::remove_dir_all(gone).unwrap();
        }
        lab.settle(Lvm::new(&lab.common(PATIENCE), &spec(&["db"])).stop(&context())).unwrap();
    });
}

#[test]
fn volumes_are_taken_out_of_the_mapper_where_lvm_hangs() {
    isolated(|lab| {
        empty(lab);
        device(0, "store-db", &[]);
        lab.program("lvm", "exec sleep 600");
        lab.program("dmsetup", "[ \"$1 $3 $5\" = \"remove --major --minor\" ] && rm -r /sys/block/dm-$6");
        lab.settle(Lvm::new(&lab.common(LIMIT), &spec(&[])).stop(&context())).unwrap();
        assert!(!Path::new("/sys/block/dm-0").exists());
    });
}

#[test]
fn a_volume_that_was_removed_is_missed_by_nobody() {
    isolated(|lab| {
        empty(lab);
        device(0, "store-db", &[]);
        device(1, "store-backup", &[]);
        lab.program(
            "lvm",
            &format!(
                "{ROW}\n{}",
                r#"[ "$1" = lvs ] || exit 0
backup=
[ ! -e /sys/block/dm-1 ] || backup=,$(row backup)
echo "{\"report\":[{\"lv\":[$(row db)$backup]}]}""#
            ),
        );
        let mut volumes = Lvm::new(&lab.common(PATIENCE), &spec(&[]));
        lab.settle(volumes.start(&context())).unwrap();
        // `lvremove store/backup`
        fs::remove_dir_all("/sys/block/dm-1").unwrap();
        assert_eq!(lab.settle(volumes.monitor()).unwrap(), Health::Running);
        // What LVM still has must be active.
        device(2, "store-other", &[]);
        fs::remove_dir_all("/sys/block/dm-0").unwrap();
        let Health::Failed(why) = lab.settle(volumes.monitor()).unwrap() else { panic!("db is not active") };
        assert_eq!(why, "db in volume group store is not active");
    });
}
