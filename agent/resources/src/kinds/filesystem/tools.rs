//! Runs fsck, and the mount helpers of filesystems that need more than mount(2).

use std::path::{Path, PathBuf};

use tokio::time::{Instant, timeout_at};

use super::config::{Filesystem, Fsck};
use super::{mounting::Failure, options::for_helper};
use crate::command_runner::{CommandResult, CommandRunner};
use baton_host::process::ExitReason;

/// The directories that are searched for these commands.
const DIRS: [&str; 3] = ["/sbin", "/usr/sbin", "/usr/local/sbin"];

/// Returns the mount helper for a filesystem type, if one is installed.
pub fn helper(fs_type: &str) -> Option<PathBuf> {
    find(&format!("mount.{fs_type}"))
}

fn find(name: &str) -> Option<PathBuf> {
    DIRS.iter().map(|dir| Path::new(dir).join(name)).find(|path| path.is_file())
}

/// Runs a command, and kills it at the deadline.
async fn run(tools: &CommandRunner, argv: Vec<String>, until: Instant) -> Result<CommandResult, String> {
    match timeout_at(until, tools.call(argv, Vec::new())).await {
        Ok(Ok(outcome)) => Ok(outcome),
        Ok(Err(e)) => Err(e.to_string()),
        Err(_) => Err(format!("timed out and was killed (output in {})", tools.output().display())),
    }
}

/// Runs fsck as configured.
///
/// # Errors
/// fsck is missing, times out, or exits with a code that does not allow mounting.
pub async fn fsck(tools: &CommandRunner, spec: &Filesystem, device: &Path, until: Instant) -> Result<(), Failure> {
    if spec.fsck == Fsck::Never {
        return Ok(());
    }
    let ext = spec.fs_type.starts_with("ext");
    let name = if ext { "e2fsck".to_owned() } else { format!("fsck.{}", spec.fs_type) };
    let object = device.display().to_string();
    let Some(path) = find(&name) else {
        let remedy = "install it (for example e2fsprogs or dosfstools), or set `fsck = \"never\"`";
        return Err(Failure::new(name, "command not found", remedy));
    };
    let mut argv = vec![path.display().to_string(), "-p".to_owned()];
    // The other implementations always run a full check.
    if spec.fsck == Fsck::Force && (ext || matches!(spec.fs_type.as_str(), "jfs" | "f2fs")) {
        argv.push("-f".to_owned());
    }
    argv.push(object.clone());
    let outcome = run(tools, argv, until).await.map_err(|cause| {
        let remedy = format!("increase `start_timeout`, or run `{name} {object}` manually");
        Failure::new(&object, format!("{name}: {cause}"), remedy)
    })?;
    let Some((cause, remedy)) = explain_fsck_exit(outcome.ended, &name, &object) else { return Ok(()) };
    Err(Failure::new(&object, format!("{name} {cause} ({})", outcome.describe()), remedy))
}

/// Returns the cause and remedy for an exit code of fsck(8), or `None` if the filesystem may be
/// mounted.
fn explain_fsck_exit(ended: ExitReason, name: &str, device: &str) -> Option<(&'static str, String)> {
    let ExitReason::Code(bits) = ended else { return Some(("was killed", "find out what killed it".to_owned())) };
    Some(match bits {
        0 | 1 => return None,
        _ if bits & 4 != 0 => {
            ("found errors that it cannot repair automatically", format!("run `{name} {device}` manually"))
        }
        _ if bits & 2 != 0 => ("repaired the filesystem and requires a reboot", "reboot the machine".to_owned()),
        _ if bits & 8 != 0 => ("could not check the filesystem", "check its output and dmesg".to_owned()),
        _ if bits & 16 != 0 => ("rejected its arguments", "set `fsck = \"never\"`".to_owned()),
        _ if bits & 32 != 0 => ("was canceled", "find out what canceled it".to_owned()),
        _ => ("failed", "check its output".to_owned()),
    })
}

/// Mounts with a helper: `mount.TYPE DEVICE DIR -o OPTIONS`.
///
/// # Errors
/// The helper times out or fails. Its exit codes are those of mount(8).
pub async fn mount_by_helper(
    tools: &CommandRunner,
    spec: &Filesystem,
    helper: &Path,
    device: &str,
    until: Instant,
) -> Result<(), Failure> {
    let name = helper.display().to_string();
    let mut argv = vec![name.clone(), device.to_owned(), spec.mount.display().to_string()];
    let options = for_helper(&spec.options);
    if !options.is_empty() {
        argv.extend(["-o".to_owned(), options]);
    }
    let object = format!("{device} on {}", spec.mount.display());
    let outcome = run(tools, argv, until).await.map_err(|cause| {
        let remedy = "check that the server is reachable, or increase `start_timeout`";
        Failure::new(&object, format!("{name}: {cause}"), remedy)
    })?;
    let remedy = match outcome.ended {
        ExitReason::Code(0) => return Ok(()),
        ExitReason::Code(1) => "correct `device` or `options`, or the agent's permissions",
        ExitReason::Code(2) => "check the mount helper's output for the system error",
        ExitReason::Code(32) => "check that the server is reachable and exports the filesystem to this node",
        _ => "check the mount helper's output",
    };
    Err(Failure::new(object, format!("{name} {}", outcome.describe()), remedy))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn most_severe_fsck_exit_bit_is_reported() {
        for (code, expected) in
            [(2, "reboot"), (3, "reboot"), (6, "cannot repair"), (8, "could not check"), (32, "canceled")]
        {
            let (cause, _) = explain_fsck_exit(ExitReason::Code(code), "e2fsck", "/dev/x").unwrap();
            assert!(cause.contains(expected), "{code}: {cause}");
        }
        assert_eq!(explain_fsck_exit(ExitReason::Code(0), "e2fsck", "/dev/x"), None);
        assert_eq!(explain_fsck_exit(ExitReason::Code(1), "e2fsck", "/dev/x"), None);
        assert!(explain_fsck_exit(ExitReason::Signal(9), "e2fsck", "/dev/x").is_some());
    }
}
