//! Launches a service with its own environment, user, session and cgroups.

use std::{
    fs::{self, File},
    io,
    os::unix::process::CommandExt as _,
    path::Path,
    process::{Command, Stdio},
};

use super::{Account, CgroupEntry, Process, fork};
use crate::affinity::with_default_cpus;

/// The `PATH` of launched commands, unless the configuration overrides it.
pub const PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

/// A command to launch. The command does not inherit the agent's environment.
#[derive(Debug)]
pub struct Launch<'a> {
    /// The executable and its arguments.
    pub argv: &'a [String],
    /// Variables in addition to `PATH`. A later entry overrides an earlier one of the same name.
    pub environment: &'a [(String, String)],
    /// The working directory.
    pub directory: &'a Path,
    /// The user to run as, or `None` for the agent's user.
    pub account: Option<&'a Account>,
    /// Whether to create a new session. Otherwise, the command gets a new process group.
    pub session: bool,
    /// The cgroups that the process joins before it executes the command.
    pub cgroups: &'a [CgroupEntry],
    /// The file that receives standard output and standard error.
    pub output: File,
}

/// Launches a command and blocks until it has been executed.
///
/// # Errors
/// Returns `InvalidInput` if `argv` is empty, or the operating system's error.
pub fn launch(launch: Launch<'_>) -> io::Result<Process> {
    if launch.session || launch.account.is_some() || !launch.cgroups.is_empty() {
        return register_child(with_default_cpus(|| fork::start(&launch))?);
    }
    let (program, arguments) = launch.argv.split_first().ok_or(io::ErrorKind::InvalidInput)?;
    let mut command = Command::new(program);
    command.args(arguments).env_clear().env("PATH", PATH).current_dir(launch.directory).stdin(Stdio::null());
    command.envs(launch.environment.iter().map(|(name, value)| (name, value)));
    command.stdout(launch.output.try_clone()?).stderr(launch.output).process_group(0);
    // Dropping the handle neither kills nor reaps the child, so its PID cannot be reused before we
    // wait for it.
    register_child(with_default_cpus(|| command.spawn())?.id())
}

/// Opens a newly spawned child and removes the OOM killer exemption that it inherited from the
/// agent.
pub(super) fn register_child(pid: u32) -> io::Result<Process> {
    let process = Process::child(pid)?;
    // This fails harmlessly if the child has already exited.
    drop(fs::write(format!("/proc/{pid}/oom_score_adj"), "0"));
    Ok(process)
}

#[cfg(test)]
mod tests {
    use std::{
        io::{Read as _, Seek as _},
        time::Duration,
    };

    use rustix::fs::{MemfdFlags, memfd_create};

    use super::*;
    use crate::process::{ExitReason, session};

    fn launch_and_capture(argv: &[&str], account: Option<&Account>, session: bool) -> (String, Option<ExitReason>) {
        let mut output = File::from(memfd_create("output", MemfdFlags::CLOEXEC).unwrap());
        let argv: Vec<String> = argv.iter().map(|w| (*w).to_owned()).collect();
        let process = launch(Launch {
            argv: &argv,
            environment: &[("A".into(), "b c".into())],
            directory: Path::new("/"),
            account,
            session,
            cgroups: &[],
            output: output.try_clone().unwrap(),
        })
        .unwrap();
        assert!(super::super::wait(&[std::os::fd::AsFd::as_fd(&process)], Some(Duration::from_secs(20))).unwrap()[0]);
        let mut text = String::new();
        output.rewind().unwrap();
        output.read_to_string(&mut text).unwrap();
        (text, process.exit_status())
    }

    #[test]
    fn launch_errors_are_the_same_with_and_without_a_session() {
        let start = |argv: &[&str], session| {
            let argv: Vec<String> = argv.iter().map(|w| (*w).to_owned()).collect();
            let output = File::options().write(true).open("/dev/null").unwrap();
            let options = Launch {
                argv: &argv,
                environment: &[],
                directory: Path::new("/"),
                account: None,
                session,
                cgroups: &[],
                output,
            };
            launch(options).unwrap_err().kind()
        };
        for session in [false, true] {
            for (argv, kind) in [
                (&[][..], io::ErrorKind::InvalidInput),
                (&["/nowhere"], io::ErrorKind::NotFound),
                (&["no-such-program"], io::ErrorKind::NotFound),
                (&["/etc/passwd"], io::ErrorKind::PermissionDenied),
                (&["echo", "a\0b"], io::ErrorKind::InvalidInput),
            ] {
                assert_eq!(start(argv, session), kind, "{argv:?}, {session}");
            }
        }
    }

    #[test]
    fn environment_is_not_inherited() {
        let (text, ended) = launch_and_capture(&["/usr/bin/env"], None, false);
        assert_eq!((text, ended), (format!("A=b c\nPATH={PATH}\n"), Some(ExitReason::Code(0))));
    }

    #[test]
    fn process_runs_as_the_user_in_a_new_session() {
        let account = Account::find("daemon", Some("nogroup")).unwrap();
        let script = "id -u; id -g; ps -o sid= -p $$ | tr -d ' '; echo $$";
        let (text, _) = launch_and_capture(&["/bin/sh", "-c", script], Some(&account), true);
        let lines: Vec<&str> = text.lines().collect();
        assert_eq!(lines[..2], [account.uid.to_string(), account.gid.to_string()]);
        assert_eq!(lines[2], lines[3], "the process is a session leader");
    }

    #[test]
    fn the_members_of_a_session_are_found() {
        let argv = ["/bin/sh", "-c", "sleep 60 & wait"].map(str::to_owned);
        let process = launch(Launch {
            argv: &argv,
            environment: &[],
            directory: Path::new("/"),
            account: None,
            session: true,
            cgroups: &[],
            output: File::from(memfd_create("output", MemfdFlags::CLOEXEC).unwrap()),
        })
        .unwrap();
        let leader = process.identity().unwrap();
        let deadline = std::time::Instant::now() + Duration::from_secs(20);
        while session(&leader).unwrap().len() < 2 {
            assert!(std::time::Instant::now() < deadline, "{:?}", session(&leader));
            std::thread::sleep(Duration::from_millis(5));
        }
        process.signal_group(rustix::process::Signal::KILL).unwrap();
        while !session(&leader).unwrap().is_empty() {
            assert!(std::time::Instant::now() < deadline);
            std::thread::sleep(Duration::from_millis(5));
        }
        assert_eq!([process.exit_status(), process.exit_status()], [Some(ExitReason::Signal(9)); 2]);
    }
}
