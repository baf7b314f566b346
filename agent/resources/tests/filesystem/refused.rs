//! Starts that must not succeed, and what they say.

use std::{fs, path::Path, time::Duration};

use baton_resources::{Health, Resource as _};
use rustix::mount::{UnmountFlags, unmount};

use crate::lab::{Lab, context, isolated, run, text, until};

/// Asserts that a start is refused in these words.
fn refused(lab: &Lab, spec: &baton_config::kinds::Filesystem, words: &[&str]) {
    let error = lab.refused(&mut lab.within(spec, Duration::from_secs(5)));
    for words in words {
        assert!(error.contains(words), "no \"{words}\" in {error}");
    }
}

#[test]
fn a_device_that_is_mounted_elsewhere_is_refused_with_where() {
    isolated(|lab| {
        let device = lab.device(Some("ext4"));
        let other = lab.path("other");
        fs::create_dir(&other).unwrap();
        let spec = lab.spec(&device, "ext4");
        run("mount", &[text(&device), text(&other)]);
        let at = format!("already mounted on {}", other.display());
        refused(lab, &spec, &[text(&device), &at, "umount"]);
        // Nor does a stop take it away: it is not Baton's.
        let error = lab.settle(lab.resource(&spec).stop(&context())).unwrap_err().to_string();
        assert!(error.contains(&format!("failed: mounted on {}; Baton did not mount it", other.display())), "{error}");
        run("umount", &[text(&other)]);
        // In another mount namespace.
        let script = format!("mount {} {} && echo ready && exec sleep 600", device.display(), other.display());
        let pid = lab.holder("unshare", &["--mount", "sh", "-c", &script]);
        refused(lab, &spec, &[&at, &format!("(process {pid})"), "in the mount namespace of "]);
        let error = lab.settle(lab.resource(&spec).stop(&context())).unwrap_err().to_string();
        assert!(error.contains("in the mount namespace of "), "{error}");
    });
}

#[test]
fn a_lazy_unmount_is_no_release() {
    isolated(|lab| {
        let device = lab.device(Some("ext4"));
        let spec = lab.spec(&device, "ext4");
        let mut resource = lab.within(&spec, Duration::from_secs(3));
        lab.start(&mut resource);
        let file = spec.mount.join("file");
        let held = fs::File::create(&file).unwrap();
        unmount(&spec.mount, UnmountFlags::DETACH).unwrap();
        let me = format!("(process {}: open files)", std::process::id());
        let error = lab.settle(resource.stop(&context())).unwrap_err().to_string();
        assert!(error.contains("failed: in use by") && error.contains(&me), "{error}");
        refused(lab, &spec, &["busy but no mount is visible", &me]);
        drop(held);
        until(|| lab.settle(resource.stop(&context())).is_ok(), "the device is claimed still");
        lab.start(&mut resource);
        lab.stop(&mut resource);
    });
}

#[test]
fn the_folder_must_be_one_and_free() {
    isolated(|lab| {
        let device = lab.device(Some("ext4"));
        let mut spec = lab.spec(&device, "ext4");
        spec.create = false;
        refused(lab, &spec, &["the mount point does not exist", "mkdir -p", "create = true"]);
        fs::write(&spec.mount, "").unwrap();
        refused(lab, &spec, &["is not a directory"]);
        fs::remove_file(&spec.mount).unwrap();
        let other = lab.path("other");
        fs::create_dir(&other).unwrap();
        std::os::unix::fs::symlink(&other, &spec.mount).unwrap();
        refused(lab, &spec, &["the mount point is a symbolic link"]);
        fs::remove_file(&spec.mount).unwrap();
        fs::create_dir(&spec.mount).unwrap();
        run("mount", &["-t", "tmpfs", "something", text(&spec.mount)]);
        refused(lab, &spec, &["something (tmpfs) is already mounted there", "umount"]);
        let mut resource = lab.within(&spec, Duration::from_secs(5));
        let Ok(Health::Failed(why)) = lab.settle(resource.probe()) else { panic!("a tmpfs is taken for ours") };
        assert!(why.contains("something (tmpfs) is mounted on"), "{why}");
        // It is not ours: there is nothing to stop, and it stays.
        lab.settle(resource.stop(&context())).unwrap();
        run("umount", &[text(&spec.mount)]);
        // Mounted over what is ours: neither well nor ours to take away.
        lab.start(&mut resource);
        run("mount", &["-t", "tmpfs", "cover", text(&spec.mount)]);
        let Ok(Health::Failed(why)) = lab.settle(resource.monitor()) else { panic!("what is covered is called well") };
        assert!(why.contains("cover (tmpfs) is mounted on"), "{why}");
        let error = lab.settle(resource.stop(&context())).unwrap_err().to_string();
        assert!(error.contains("cover (tmpfs) is mounted over it"), "{error}");
        run("umount", &[text(&spec.mount)]);
        lab.stop(&mut resource);
    });
}

#[test]
fn what_stands_at_the_folder_by_an_earlier_device_is_not_called_stopped() {
    isolated(|lab| {
        let (earlier, now) = (lab.device(Some("ext4")), lab.device(Some("ext4")));
        let mut before = lab.resource(&lab.spec(&earlier, "ext4"));
        lab.start(&mut before);
        // An agent that knows nothing of the one before it, with another file.
        let mut after = lab.resource(&lab.spec(&now, "ext4"));
        let error = lab.settle(after.stop(&context())).unwrap_err().to_string();
        let stands = format!("{} (ext4) is mounted on ", earlier.display());
        assert!(error.contains(&stands) && error.contains("before `device` was changed"), "{error}");
        lab.stop(&mut before);
        lab.stop(&mut after);
    });
}

#[test]
fn what_the_kernel_refuses_is_put_into_words() {
    isolated(|lab| {
        let empty = lab.device(None);
        refused(lab, &lab.spec(&empty, "xfs"), &["mount(2): Invalid argument", "has no xfs filesystem", "blkid"]);
        refused(
            lab,
            &lab.spec(&empty, "nosuchfs"),
            &["mount(2): No such device", "the kernel does not support nosuchfs"],
        );
        refused(lab, &lab.spec(&empty, "ext4"), &["exited with 8", "could not check the filesystem"]);
        refused(lab, &lab.spec(&lab.path("image0"), "xfs"), &["not a block device", "losetup"]);
        let device = lab.device(Some("xfs"));
        let mut spec = lab.spec(&device, "xfs");
        spec.options = vec!["nosuchoption".into()];
        refused(lab, &spec, &["mount(2): Invalid argument", "or an option is unknown"]);
        run("blockdev", &["--setro", text(&device)]);
        spec.options.clear();
        let error = lab.refused(&mut lab.resource(&spec));
        assert!(error.contains("write-protected") || error.contains("is read-only"), "{error}");
        lab.settle(lab.resource(&spec).stop(&context())).unwrap();
        run("blockdev", &["--setrw", text(&device)]);
    });
}

#[test]
fn helpers_are_run_and_a_server_that_does_not_answer_is_bounded() {
    isolated(|lab| {
        lab.lend_programs();
        let helper = |script: &str| lab.program("mount.nfs", script);
        let mut spec = lab.spec(Path::new("server:/export"), "nfs");
        spec.options = vec!["vers=4.2".into(), "_netdev".into(), "ro".into()];
        helper("echo \"mount.nfs: access denied: $*\" >&2; exit 32");
        let told = format!("access denied: server:/export {} -o vers=4.2,ro", spec.mount.display());
        refused(lab, &spec, &["exited with 32", &told, "check that the server is reachable"]);
        helper("echo trying; sleep 600");
        let error = lab.refused(&mut lab.within(&spec, Duration::from_secs(2)));
        assert!(error.contains("timed out and was killed"), "{error}");
        helper("exit 0");
        refused(lab, &spec, &["nothing is mounted"]);
        // One that mounts what it was asked to: found, looked at and unmounted by its name.
        helper("mount -i -t tmpfs -o ro \"$1\" \"$2\"");
        let mut resource = lab.resource(&spec);
        lab.start(&mut resource);
        lab.start(&mut resource);
        lab.stop(&mut resource);
        unmount("/usr/sbin", UnmountFlags::DETACH).unwrap();
    });
}

/// As `mount.ceph` does, which looks up the names of the monitors.
#[test]
fn what_a_helper_mounts_by_another_name_is_known_by_that() {
    isolated(|lab| {
        lab.lend_programs();
        lab.program("mount.ceph", "mount -i -t tmpfs 192.0.2.1:6789:/files \"$2\"");
        let spec = lab.spec(Path::new("mon1:/files"), "ceph");
        let mut first = lab.resource(&spec);
        lab.start(&mut first);
        drop(first);
        let mut next = lab.resource(&spec);
        assert_eq!(lab.settle(next.probe()), Ok(Health::Running));
        lab.start(&mut next);
        lab.stop(&mut next);
        // The helper is killed when it has mounted it.
        lab.program("mount.ceph", "mount -i -t tmpfs 192.0.2.1:6789:/files \"$2\"; sleep 600");
        let mut late = lab.within(&spec, Duration::from_secs(2));
        let error = lab.refused(&mut late);
        assert!(error.contains("timed out and was killed"), "{error}");
        lab.stop(&mut late);
        let mounts = fs::read_to_string("/proc/thread-self/mountinfo").unwrap();
        assert!(!mounts.contains("192.0.2.1"), "{mounts}");
        unmount("/usr/sbin", UnmountFlags::DETACH).unwrap();
    });
}
