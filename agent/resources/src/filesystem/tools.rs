//! Programs around a mount: the check before it, and the helpers of filesystems that are not mounted by mount(2) alone.

use std::path::{Path, PathBuf};

use tokio::time::{Instant, timeout_at};

use super::{mounting::Failure, options::for_helper};
use crate::program_call::{Answer, Caller};
use baton_config::kinds::{Filesystem, Fsck};
use baton_host::process::Ended;

/// Where such programs are.
const FOLDERS: [&str; 3] = ["/sbin", "/usr/sbin", "/usr/local/sbin"];

/// The program that mounts this type, if it has one.
pub fn helper(fs_type: &str) -> Option<PathBuf> {
    find(&format!("mount.{fs_type}"))
}

fn find(name: &str) -> Option<PathBuf> {
    FOLDERS.iter().map(|folder| Path::new(folder).join(name)).find(|path| path.is_file())
}

/// Runs one of them, at the latest until then.
async fn run(tools: &Caller, words: Vec<String>, until: Instant) -> Result<Answer, String> {
    match timeout_at(until, tools.call(words, Vec::new())).await {
        Ok(Ok(answer)) => Ok(answer),
        Ok(Err(e)) => Err(e.to_string()),
        Err(_) => Err(format!("timed out and was killed (output in {})", tools.output().display())),
    }
}

/// Checks a filesystem as it is configured.
///
/// # Errors
/// [`Failure`]: what fsck(8) says in its exit code.
pub async fn check(tools: &Caller, spec: &Filesystem, device: &Path, until: Instant) -> Result<(), Failure> {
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
    let mut words = vec![path.display().to_string(), "-p".to_owned()];
    // The others look at everything anyway.
    if spec.fsck == Fsck::Force && (ext || matches!(spec.fs_type.as_str(), "jfs" | "f2fs")) {
        words.push("-f".to_owned());
    }
    words.push(object.clone());
    let answer = run(tools, words, until).await.map_err(|cause| {
        let remedy = format!("increase `start_timeout`, or run `{name} {object}` manually");
        Failure::new(&object, format!("{name}: {cause}"), remedy)
    })?;
    let Some((cause, remedy)) = meaning(answer.ended, &name, &object) else { return Ok(()) };
    Err(Failure::new(&object, format!("{name} {cause} ({})", answer.words()), remedy))
}

/// What an exit code of fsck(8) means, and what to do; `None`: it may be mounted.
fn meaning(ended: Ended, name: &str, device: &str) -> Option<(&'static str, String)> {
    let Ended::Code(bits) = ended else { return Some(("was killed", "find out what killed it".to_owned())) };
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

/// Mounts by a helper: `mount.TYPE DEVICE FOLDER -o OPTIONS`.
///
/// # Errors
/// [`Failure`]: what mount(8) says in its exit code.
pub async fn mount_by_helper(
    tools: &Caller,
    spec: &Filesystem,
    helper: &Path,
    device: &str,
    until: Instant,
) -> Result<(), Failure> {
    let name = helper.display().to_string();
    let mut words = vec![name.clone(), device.to_owned(), spec.mount.display().to_string()];
    let options = for_helper(&spec.options);
    if !options.is_empty() {
        words.extend(["-o".to_owned(), options]);
    }
    let object = format!("{device} on {}", spec.mount.display());
    let answer = run(tools, words, until).await.map_err(|cause| {
        let remedy = "check that the server is reachable, or increase `start_timeout`";
        Failure::new(&object, format!("{name}: {cause}"), remedy)
    })?;
    let remedy = match answer.ended {
        Ended::Code(0) => return Ok(()),
        Ended::Code(1) => "correct `device` or `options`, or the agent's permissions",
        Ended::Code(2) => "check the mount helper's output for the system error",
        Ended::Code(32) => "check that the server is reachable and exports the filesystem to this node",
        _ => "check the mount helper's output",
    };
    Err(Failure::new(object, format!("{name} {}", answer.words()), remedy))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bits_of_a_check_are_told_in_the_order_of_their_weight() {
        for (code, words) in
            [(2, "reboot"), (3, "reboot"), (6, "cannot repair"), (8, "could not check"), (32, "canceled")]
        {
            let (cause, _) = meaning(Ended::Code(code), "e2fsck", "/dev/x").unwrap();
            assert!(cause.contains(words), "{code}: {cause}");
        }
        assert_eq!(meaning(Ended::Code(0), "e2fsck", "/dev/x"), None);
        assert_eq!(meaning(Ended::Code(1), "e2fsck", "/dev/x"), None);
        assert!(meaning(Ended::Signal(9), "e2fsck", "/dev/x").is_some());
    }
}
