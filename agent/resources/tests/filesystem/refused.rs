//! Tests of starts that must fail, and of their error messages.

use std::{fs, path::Path, time::Duration};

use baton_resources::{Health, Resource as _};
use rustix::mount::{UnmountFlags, unmount};

use crate::lab::{Lab, context, isolated, run, text, until};

/// Asserts that a start fails with a message that contains all of these strings.
fn assert_start_fails(lab: &Lab, spec: &baton_resources::filesystem::config::Filesystem, expected: &[&str]) {
    let error = lab.start_error(&mut lab.resource_with_timeout(spec, Duration::from_secs(5)));
    for expected in expected {
        assert!(error.contains(expected), "no \"{expected}\" in {error}");
    }
}

#[test]
fn device_mounted_elsewhere_is_refused_with_the_location() {
    isolated(|lab| {
        let device = lab.device(Some("ext4"));
        let other = lab.path("other");
        fs::create_dir(&other).unwrap();
        let spec = lab.spec(&device, "ext4");
        run("mount", &[text(&device), text(&other)]);
        let at = format!("already mounted on {}", other.display());
        assert_start_fails(lab, &spec, &[text(&device), &at, "umount"]);
        // A stop does not unmount it either, because Baton did not mount it.
        let error = lab.complete(lab.resource(&spec).stop(&context())).unwrap_err().to_string();
        assert!(error.contains(&format!("failed: mounted on {}; Baton did not mount it", other.display())), "{error}");
        run("umount", &[text(&other)]);
        // The device is mounted in another mount namespace.
        let script = format!("mount {} {} && echo ready && exec sleep 600", device.display(), other.display());
        let pid = lab.spawn_holder("unshare", &["--mount", "sh", "-c", &script]);
        assert_start_fails(lab, &spec, &[&at, &format!("(process {pid})"), "in the mount namespace of "]);
        let error = lab.complete(lab.resource(&spec).stop(&context())).unwrap_err().to_string();
        assert!(error.contains("in the mount namespace of "), "{error}");
    });
}

#[test]
fn lazy_unmount_does_not_count_as_stopped() {
    isolated(|lab| {
        let device = lab.device(Some("ext4"));
        let spec = lab.spec(&device, "ext4");
        let mut resource = lab.resource_with_timeout(&spec, Duration::from_secs(3));
        lab.start(&mut resource);
        let file = spec.mount.join("file");
        let held = fs::File::create(&file).unwrap();
        unmount(&spec.mount, UnmountFlags::DETACH).unwrap();
        let me = format!("(process {}: open files)", std::process::id());
        let error = lab.complete(resource.stop(&context())).unwrap_err().to_string();
        assert!(error.contains("failed: in use by") && error.contains(&me), "{error}");
        assert_start_fails(lab, &spec, &["busy but no mount is visible", &me]);
        drop(held);
        until(|| lab.complete(resource.stop(&context())).is_ok(), "the device is still in use");
        lab.start(&mut resource);
        lab.stop(&mut resource);
    });
}

#[test]
fn mount_point_must_be_an_unused_directory() {
    isolated(|lab| {
        let device = lab.device(Some("ext4"));
        let mut spec = lab.spec(&device, "ext4");
        spec.create = false;
        assert_start_fails(lab, &spec, &["the mount point does not exist", "mkdir -p", "create = true"]);
        fs::write(&spec.mount, "").unwrap();
        assert_start_fails(lab, &spec, &["is not a directory"]);
        fs::remove_file(&spec.mount).unwrap();
        let other = lab.path("other");
        fs::create_dir(&other).unwrap();
        std::os::unix::fs::symlink(&other, &spec.mount).unwrap();
        assert_start_fails(lab, &spec, &["the mount point is a symbolic link"]);
        fs::remove_file(&spec.mount).unwrap();
        fs::create_dir(&spec.mount).unwrap();
        run("mount", &["-t", "tmpfs", "something", text(&spec.mount)]);
        assert_start_fails(lab, &spec, &["something (tmpfs) is already mounted there", "umount"]);
        let mut resource = lab.resource_with_timeout(&spec, Duration::from_secs(5));
        let Ok(Health::Failed(reason)) = lab.complete(resource.probe()) else {
            panic!("an unrelated tmpfs should fail the probe")
        };
        assert!(reason.contains("something (tmpfs) is mounted on"), "{reason}");
        // The tmpfs does not belong to the resource, so the stop succeeds and leaves it mounted.
        lab.complete(resource.stop(&context())).unwrap();
        run("umount", &[text(&spec.mount)]);
        // A mount on top of the resource's mount fails both the monitor and the stop.
        lab.start(&mut resource);
        run("mount", &["-t", "tmpfs", "cover", text(&spec.mount)]);
        let Ok(Health::Failed(reason)) = lab.complete(resource.monitor()) else {
            panic!("a covered mount should fail the monitor")
        };
        assert!(reason.contains("cover (tmpfs) is mounted on"), "{reason}");
        let error = lab.complete(resource.stop(&context())).unwrap_err().to_string();
        assert!(error.contains("cover (tmpfs) is mounted over it"), "{error}");
        run("umount", &[text(&spec.mount)]);
        lab.stop(&mut resource);
    });
}

#[test]
fn mount_of_a_previously_configured_device_fails_the_stop() {
    isolated(|lab| {
        let (earlier, now) = (lab.device(Some("ext4")), lab.device(Some("ext4")));
        let mut before = lab.resource(&lab.spec(&earlier, "ext4"));
        lab.start(&mut before);
        // A new agent starts with a changed configuration and no saved state.
        let mut after = lab.resource(&lab.spec(&now, "ext4"));
        let error = lab.complete(after.stop(&context())).unwrap_err().to_string();
        let mounted = format!("{} (ext4) is mounted on ", earlier.display());
        assert!(error.contains(&mounted) && error.contains("before `device` was changed"), "{error}");
        lab.stop(&mut before);
        lab.stop(&mut after);
    });
}

#[test]
fn mount_errors_are_explained() {
    isolated(|lab| {
        let empty = lab.device(None);
        assert_start_fails(
            lab,
            &lab.spec(&empty, "xfs"),
            &["mount(2): Invalid argument", "has no xfs filesystem", "blkid"],
        );
        assert_start_fails(
            lab,
            &lab.spec(&empty, "nosuchfs"),
            &["mount(2): No such device", "the kernel does not support nosuchfs"],
        );
        assert_start_fails(lab, &lab.spec(&empty, "ext4"), &["exited with 8", "could not check the filesystem"]);
        assert_start_fails(lab, &lab.spec(&lab.path("image0"), "xfs"), &["not a block device", "losetup"]);
        let device = lab.device(Some("xfs"));
        let mut spec = lab.spec(&device, "xfs");
        spec.options = vec!["nosuchoption".into()];
        assert_start_fails(lab, &spec, &["mount(2): Invalid argument", "or an option is unknown"]);
        run("blockdev", &["--setro", text(&device)]);
        spec.options.clear();
        let error = lab.start_error(&mut lab.resource(&spec));
        assert!(error.contains("write-protected") || error.contains("is read-only"), "{error}");
        lab.complete(lab.resource(&spec).stop(&context())).unwrap();
        run("blockdev", &["--setrw", text(&device)]);
    });
}

#[test]
fn mount_helpers_run_with_a_timeout() {
    isolated(|lab| {
        lab.overlay_sbin();
        let helper = |script: &str| lab.fake_command("mount.nfs", script);
        let mut spec = lab.spec(Path::new("server:/export"), "nfs");
        spec.options = vec!["vers=4.2".into(), "_netdev".into(), "ro".into()];
        helper("echo \"mount.nfs: access denied: $*\" >&2; exit 32");
        let output = format!("access denied: server:/export {} -o vers=4.2,ro", spec.mount.display());
        assert_start_fails(lab, &spec, &["exited with 32", &output, "check that the server is reachable"]);
        helper("echo trying; sleep 600");
        let error = lab.start_error(&mut lab.resource_with_timeout(&spec, Duration::from_secs(2)));
        assert!(error.contains("timed out and was killed"), "{error}");
        helper("exit 0");
        assert_start_fails(lab, &spec, &["nothing is mounted"]);
        // If the helper succeeds, the mount is found, monitored and unmounted by its source name.
        helper("mount -i -t tmpfs -o ro \"$1\" \"$2\"");
        let mut resource = lab.resource(&spec);
        lab.start(&mut resource);
        lab.start(&mut resource);
        lab.stop(&mut resource);
        unmount("/usr/sbin", UnmountFlags::DETACH).unwrap();
    });
}

/// The helper imitates `mount.ceph`, which resolves the names of the monitors.
#[test]
fn source_rewritten_by_a_helper_is_recognized() {
    isolated(|lab| {
        lab.overlay_sbin();
        lab.fake_command("mount.ceph", "mount -i -t tmpfs 192.0.2.1:6789:/files \"$2\"");
        let spec = lab.spec(Path::new("mon1:/files"), "ceph");
        let mut first = lab.resource(&spec);
        lab.start(&mut first);
        drop(first);
        let mut next = lab.resource(&spec);
        assert_eq!(lab.complete(next.probe()), Ok(Health::Running));
        lab.start(&mut next);
        lab.stop(&mut next);
        // The helper is killed after it has mounted the filesystem.
        lab.fake_command("mount.ceph", "mount -i -t tmpfs 192.0.2.1:6789:/files \"$2\"; sleep 600");
        let mut late = lab.resource_with_timeout(&spec, Duration::from_secs(2));
        let error = lab.start_error(&mut late);
        assert!(error.contains("timed out and was killed"), "{error}");
        lab.stop(&mut late);
        let mounts = fs::read_to_string("/proc/thread-self/mountinfo").unwrap();
        assert!(!mounts.contains("192.0.2.1"), "{mounts}");
        unmount("/usr/sbin", UnmountFlags::DETACH).unwrap();
    });
}
