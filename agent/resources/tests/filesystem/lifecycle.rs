//! Tests of mounting, monitoring and unmounting.

use std::{fs, time::Duration};

use baton_resources::filesystem::config::Fsck;
use baton_resources::{Health, Resource as _};

use crate::lab::{TIMEOUT, context, isolated, output, run, text};

#[test]
fn ext4_xfs_and_btrfs_are_mounted_and_are_gone_after_a_stop() {
    isolated(|lab| {
        for kind in ["ext4", "xfs", "btrfs"] {
            let device = lab.device(Some(kind));
            let mut spec = lab.spec(&device, kind);
            spec.options = vec!["noatime".into(), "nodev".into(), "nofail".into()];
            spec.monitor_write = true;
            let mut resource = lab.resource(&spec);
            assert_eq!(lab.complete(resource.probe()), Ok(Health::Stopped));
            lab.stop(&mut resource);
            lab.start(&mut resource);
            lab.start(&mut resource);
            let shown = output("findmnt", &["-no", "SOURCE,FSTYPE,OPTIONS", text(&spec.mount)]);
            for expected in [text(&device), kind, "noatime", "nodev"] {
                assert!(shown.contains(expected), "{shown}");
            }
            fs::write(spec.mount.join("file"), kind).unwrap();
            assert_eq!(
                fs::read_dir(&spec.mount).unwrap().filter(|e| e.as_ref().unwrap().file_name() != "lost+found").count(),
                1
            );
            // The next agent finds the mount without any saved state.
            drop(resource);
            let mut resource = lab.resource(&spec);
            assert_eq!(lab.complete(resource.probe()), Ok(Health::Running));
            lab.stop(&mut resource);
            lab.stop(&mut resource);
            assert_eq!(fs::read_dir(&spec.mount).unwrap().count(), 0);
            // Mount through a symbolic link to the device.
            let link = lab.path(&format!("by-name-{kind}"));
            std::os::unix::fs::symlink(&device, &link).unwrap();
            spec.device = text(&link).into();
            let mut resource = lab.resource(&spec);
            lab.start(&mut resource);
            assert_eq!(fs::read_to_string(spec.mount.join("file")).unwrap(), kind);
            // The link disappears, as it does when a disk is lost.
            fs::remove_file(&link).unwrap();
            assert_eq!(lab.complete(resource.monitor()), Ok(Health::Running));
            drop(resource);
            let mut resource = lab.resource(&spec);
            assert_eq!(lab.complete(resource.probe()), Ok(Health::Running));
            lab.stop(&mut resource);
        }
    });
}

#[test]
fn reused_device_number_is_not_mistaken_for_the_resource() {
    isolated(|lab| {
        let (first, second) = (lab.device(Some("ext4")), lab.device(Some("ext4")));
        let (name, other) = (lab.path("disk"), lab.path("other"));
        std::os::unix::fs::symlink(&first, &name).unwrap();
        let mut resource = lab.resource(&lab.spec(&name, "ext4"));
        lab.start(&mut resource);
        lab.stop(&mut resource);
        // Drivers reuse device numbers. The disk returns with a new number, and an unrelated disk
        // gets the old one.
        fs::remove_file(&name).unwrap();
        std::os::unix::fs::symlink(&second, &name).unwrap();
        fs::create_dir(&other).unwrap();
        run("mount", &[text(&first), text(&other)]);
        lab.stop(&mut resource);
        lab.start(&mut resource);
        lab.stop(&mut resource);
        run("umount", &[text(&other)]);
    });
}

#[test]
fn manual_unmount_forgets_the_device_number() {
    isolated(|lab| {
        let (device, name, other) = (lab.device(Some("ext4")), lab.path("disk"), lab.path("other"));
        std::os::unix::fs::symlink(&device, &name).unwrap();
        let spec = lab.spec(&name, "ext4");
        let mut resource = lab.resource(&spec);
        lab.start(&mut resource);
        run("umount", &[text(&spec.mount)]);
        assert_eq!(lab.complete(resource.probe()), Ok(Health::Stopped));
        // The disk disappears, and the disk of another group gets its number.
        fs::remove_file(&name).unwrap();
        fs::create_dir(&other).unwrap();
        run("mount", &[text(&device), text(&other)]);
        lab.stop(&mut resource);
        run("umount", &[text(&other)]);
    });
}

#[test]
fn lazily_unmounted_filesystem_is_not_stopped_while_in_use() {
    isolated(|lab| {
        let device = lab.device(Some("ext4"));
        let spec = lab.spec(&device, "ext4");
        let mut resource = lab.resource(&spec);
        lab.start(&mut resource);
        let file = fs::File::create(spec.mount.join("open")).unwrap();
        run("umount", &["--lazy", text(&spec.mount)]);
        let Ok(Health::Failed(reason)) = lab.complete(resource.probe()) else {
            panic!("an open file should fail the probe")
        };
        assert!(reason.contains("but still in use"), "{reason}");
        drop(file);
        // The kernel releases the filesystem shortly afterward.
        let end = std::time::Instant::now() + TIMEOUT;
        while lab.complete(resource.probe()) != Ok(Health::Stopped) {
            assert!(std::time::Instant::now() < end, "the filesystem was never released");
        }
    });
}

#[test]
fn start_waits_for_a_late_device_and_reports_a_missing_one() {
    isolated(|lab| {
        let device = lab.device(Some("ext4"));
        let link = lab.path("late");
        let spec = lab.spec(&link, "ext4");
        let mut resource = lab.resource_with_timeout(&spec, Duration::from_secs(1));
        let error = lab.start_error(&mut resource);
        let expected = format!("start of files/data ({}) failed: the device did not appear within 1s", link.display());
        assert!(error.starts_with(&expected), "{error}");
        let mut resource = lab.resource(&spec);
        assert!(lab.cancel_after(resource.start(&context()), Duration::from_millis(300)).is_none());
        lab.stop(&mut resource);
        let (from, to) = (device.clone(), link.clone());
        let later = std::thread::spawn(move || {
            std::thread::sleep(Duration::from_millis(300));
            std::os::unix::fs::symlink(from, to).unwrap();
        });
        lab.start(&mut resource);
        later.join().unwrap();
        lab.stop(&mut resource);
        let mut spec = lab.spec(&link, "ext4");
        spec.device = "LABEL=nothing has this label".into();
        let error = lab.start_error(&mut lab.resource_with_timeout(&spec, Duration::from_millis(300)));
        assert!(
            error.contains("/dev/disk/by-label/nothing\\x20has\\x20this\\x20label) failed: the device did not appear"),
            "{error}"
        );
    });
}

#[test]
fn filesystem_errors_fail_the_monitor() {
    isolated(|lab| {
        // ext4 remounts itself read-only.
        let device = lab.device(Some("ext4"));
        let mut spec = lab.spec(&device, "ext4");
        spec.options = vec!["errors=remount-ro".into()];
        let mut resource = lab.resource(&spec);
        lab.start(&mut resource);
        let name = device.file_name().unwrap().to_str().unwrap();
        fs::write(format!("/sys/fs/ext4/{name}/trigger_fs_error"), "made by a test").unwrap();
        let Ok(Health::Failed(reason)) = lab.complete(resource.monitor()) else { panic!("the monitor should fail") };
        assert!(reason.contains("is read-only") && reason.contains("dmesg"), "{reason}");
        assert!(lab.start_error(&mut resource).contains("is read-only"), "the start should fail too");
        lab.stop(&mut resource);
        // fsck repairs the filesystem, and it mounts again.
        lab.start(&mut resource);
        lab.stop(&mut resource);
        // A filesystem that is configured as read-only is healthy.
        spec.options = vec!["ro".into()];
        let mut resource = lab.resource(&spec);
        lab.start(&mut resource);
        lab.stop(&mut resource);
        // xfs shuts down.
        let device = lab.device(Some("xfs"));
        let spec = lab.spec(&device, "xfs");
        let mut resource = lab.resource(&spec);
        lab.start(&mut resource);
        run("xfs_io", &["-x", "-c", "shutdown", text(&spec.mount)]);
        let Ok(Health::Failed(reason)) = lab.complete(resource.monitor()) else { panic!("the monitor should fail") };
        assert!(reason.contains("error") || reason.contains("shutdown"), "{reason}");
        lab.stop(&mut resource);
        lab.start(&mut resource);
        lab.stop(&mut resource);
    });
}

#[test]
fn write_test_detects_a_full_filesystem() {
    isolated(|lab| {
        let device = lab.device(Some("ext4"));
        let mut spec = lab.spec(&device, "ext4");
        spec.monitor_write = true;
        let mut resource = lab.resource(&spec);
        lab.start(&mut resource);
        let filler = fs::write(spec.mount.join("filler"), vec![1; 64 << 20]);
        assert_eq!(filler.unwrap_err().raw_os_error(), Some(libc::ENOSPC));
        // Fill the space that the large file left unused.
        run("sync", &["-f", text(&spec.mount)]);
        for n in 0.. {
            let small = fs::File::create(spec.mount.join(format!("small{n}")));
            if small.and_then(|mut f| std::io::Write::write_all(&mut f, &[1]).and_then(|()| f.sync_all())).is_err() {
                break;
            }
        }
        let Ok(Health::Failed(reason)) = lab.complete(resource.monitor()) else { panic!("the monitor should fail") };
        assert!(reason.contains("cannot be written: No space left on device"), "{reason}");
        fs::remove_file(spec.mount.join("filler")).unwrap();
        assert_eq!(lab.complete(resource.monitor()), Ok(Health::Running));
        lab.stop(&mut resource);
    });
}

#[test]
fn fsck_failure_is_reported_with_its_output() {
    isolated(|lab| {
        let device = lab.device(Some("ext4"));
        let mut spec = lab.spec(&device, "ext4");
        // fsck finds this damage only in a full check, or if the filesystem is marked as having
        // errors.
        run("debugfs", &["-w", "-R", "clri <2>", text(&device)]);
        spec.fsck = Fsck::Force;
        let error = lab.start_error(&mut lab.resource(&spec));
        for expected in ["exited with 4", "cannot repair automatically", "UNEXPECTED INCONSISTENCY", "run `e2fsck "] {
            assert!(error.contains(expected), "no \"{expected}\" in {error}");
        }
        lab.stop(&mut lab.resource(&spec));
        let done = std::process::Command::new("e2fsck").args(["-fy", text(&device)]).output().unwrap();
        assert_eq!(done.status.code(), Some(1), "{done:?}");
        let mut resource = lab.resource(&spec);
        lab.start(&mut resource);
        lab.stop(&mut resource);
    });
}
