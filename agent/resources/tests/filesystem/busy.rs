//! Tests of stopping a filesystem that is in use.

use std::{fs, time::Duration};

use baton_resources::Resource as _;
use baton_resources::filesystem::config::Busy;

use crate::lab::{context, isolated, run, text, until};

#[test]
fn busy_fail_lists_holders_without_killing_them() {
    isolated(|lab| {
        let device = lab.device(Some("ext4"));
        let mut spec = lab.spec(&device, "ext4");
        spec.busy = Busy::Fail;
        let mut resource = lab.resource_with_timeout(&spec, Duration::from_secs(10));
        lab.start(&mut resource);
        let dir = spec.mount.display().to_string();
        let opener = lab.spawn_holder("sh", &["-c", &format!("exec 9>{dir}/file; echo ready; sleep 600 9>&- & wait")]);
        fs::copy("/bin/busybox", spec.mount.join("busybox")).unwrap();
        let runner = lab.spawn_holder(&format!("{dir}/busybox"), &["sh", "-c", "echo ready; read x < /dev/zero; true"]);
        let walker = lab.spawn_holder("sh", &["-c", &format!("cd {dir}; echo ready; read x < /dev/zero; true")]);
        let error = lab.complete(resource.stop(&context())).unwrap_err().to_string();
        for expected in [
            format!("stop of files/data ({dir}) failed: in use by "),
            format!("{opener}"),
            format!("busybox (process {runner}: executable, mapped files)"),
            "stop them".to_owned(),
        ] {
            assert!(error.contains(&expected), "no \"{expected}\" in {error}");
        }
        for pid in [opener, runner, walker] {
            assert!(!lab.has_exited(pid), "process {pid} was killed");
        }
        // With `busy = "kill"`, the stop terminates the holders.
        spec.busy = Busy::Kill;
        let mut resource = lab.resource(&spec);
        lab.stop(&mut resource);
        for pid in [opener, runner, walker] {
            until(|| lab.has_exited(pid), "the holder is still running");
        }
    });
}

#[test]
fn holder_that_ignores_sigterm_is_killed() {
    isolated(|lab| {
        let device = lab.device(Some("xfs"));
        let spec = lab.spec(&device, "xfs");
        let mut resource = lab.resource_with_timeout(&spec, Duration::from_secs(12));
        lab.start(&mut resource);
        let script = format!("trap '' TERM; cd {}; echo ready; while :; do sleep 1; done", spec.mount.display());
        let stubborn = lab.spawn_holder("sh", &["-c", &script]);
        lab.stop(&mut resource);
        until(|| lab.has_exited(stubborn), "the holder is still running");
    });
}

#[test]
fn stop_removes_submounts_and_copies_in_other_namespaces() {
    isolated(|lab| {
        let device = lab.device(Some("ext4"));
        let spec = lab.spec(&device, "ext4");
        let mut resource = lab.resource(&spec);
        lab.start(&mut resource);
        let bound = lab.path("bound");
        fs::create_dir(&bound).unwrap();
        fs::create_dir(spec.mount.join("below")).unwrap();
        run("mount", &["--bind", text(&spec.mount), text(&bound)]);
        run("mount", &["-t", "tmpfs", "below", text(&spec.mount.join("below"))]);
        // One namespace has an unused copy of the mount, and another has a process inside the
        // mount.
        let idle = lab.spawn_holder("unshare", &["--mount", "sh", "-c", "echo ready; exec sleep 600"]);
        let script = format!("cd {}; echo ready; exec sleep 600", spec.mount.display());
        let inside = lab.spawn_holder("unshare", &["--mount", "sh", "-c", &script]);
        lab.stop(&mut resource);
        until(|| lab.has_exited(inside), "the holder is still running");
        assert!(!lab.has_exited(idle), "an unused copy must not get a process killed");
        let seen = fs::read_to_string(format!("/proc/{idle}/mountinfo")).unwrap();
        assert!(!seen.contains(text(&device)), "{seen}");
        lab.start(&mut resource);
        lab.stop(&mut resource);
    });
}

#[test]
fn kernel_holders_are_reported_with_a_remedy() {
    isolated(|lab| {
        let device = lab.device(Some("ext4"));
        let spec = lab.spec(&device, "ext4");
        let mut resource = lab.resource_with_timeout(&spec, Duration::from_secs(12));
        lab.start(&mut resource);
        let image = spec.mount.join("image");
        fs::write(&image, vec![0; 1 << 20]).unwrap();
        let inner = crate::lab::output("losetup", &["--find", "--show", text(&image)]);
        let error = lab.complete(resource.stop(&context())).unwrap_err().to_string();
        // Detach before asserting, so that a failure leaks no loop device.
        run("losetup", &["-d", inner.trim()]);
        assert!(error.contains(&format!("(run `losetup -d {}`)", inner.trim())), "{error}");
        let swap = spec.mount.join("swap");
        fs::write(&swap, vec![0; 4 << 20]).unwrap();
        fs::set_permissions(&swap, std::os::unix::fs::PermissionsExt::from_mode(0o600)).unwrap();
        run("mkswap", &["-q", text(&swap)]);
        run("swapon", &[text(&swap)]);
        let error = lab.complete(resource.stop(&context())).unwrap_err().to_string();
        run("swapoff", &[text(&swap)]);
        assert!(error.contains(&format!("(run `swapoff {}`)", swap.display())), "{error}");
        // Use the default timeout.
        lab.stop(&mut lab.resource(&spec));
    });
}
