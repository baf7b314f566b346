//! Starts a program with all that a service may need: an environment of its own, a user, a session, a control group.

use std::{
    fs::{self, File},
    io,
    os::unix::process::CommandExt as _,
    path::Path,
    process::{Command, Stdio},
};

use super::{Account, CgroupEntry, Process, setup};

/// Where programs are looked for by what Baton starts, unless the configuration says otherwise.
pub const PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

/// What is started, and how. It inherits nothing of the agent's environment.
#[derive(Debug)]
pub struct Launch<'a> {
    /// The program, and its arguments.
    pub words: &'a [String],
    /// Its environment, beside `PATH`; a later one of the same name wins.
    pub environment: &'a [(String, String)],
    /// Where it starts.
    pub directory: &'a Path,
    /// As whom; as the agent if none.
    pub account: Option<&'a Account>,
    /// In a session of its own; otherwise in a process group of its own.
    pub session: bool,
    /// The control groups that it is in before it does anything.
    pub cgroups: &'a [CgroupEntry],
    /// Where both its outputs go.
    pub output: File,
}

/// Starts it. Blocks until the program was found and runs.
///
/// # Errors
/// The kernel's; `InvalidInput` without a program.
pub fn launch(launch: Launch<'_>) -> io::Result<Process> {
    if launch.session || launch.account.is_some() || !launch.cgroups.is_empty() {
        return ours(setup::start(&launch)?);
    }
    let (program, arguments) = launch.words.split_first().ok_or(io::ErrorKind::InvalidInput)?;
    let mut command = Command::new(program);
    command.args(arguments).env_clear().env("PATH", PATH).current_dir(launch.directory).stdin(Stdio::null());
    command.envs(launch.environment.iter().map(|(name, value)| (name, value)));
    command.stdout(launch.output.try_clone()?).stderr(launch.output).process_group(0);
    // Dropping the handle leaves the process alone; it stays ours to wait for, so its number cannot be used again before.
    ours(command.spawn()?.id())
}

/// A child that was started just now, without the agent's exemption from being killed for memory.
///
/// # Errors
/// The kernel's.
pub(super) fn ours(pid: u32) -> io::Result<Process> {
    let process = Process::child(pid)?;
    // Best effort: one that has ended needs none of it.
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
    use crate::process::{Ended, session};

    fn said(words: &[&str], account: Option<&Account>, session: bool) -> (String, Option<Ended>) {
        let mut output = File::from(memfd_create("output", MemfdFlags::CLOEXEC).unwrap());
        let words: Vec<String> = words.iter().map(|w| (*w).to_owned()).collect();
        let process = launch(Launch {
            words: &words,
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
        (text, process.outcome())
    }

    #[test]
    fn what_cannot_be_started_is_told_whichever_way_it_is_started() {
        let start = |words: &[&str], session| {
            let words: Vec<String> = words.iter().map(|w| (*w).to_owned()).collect();
            let output = File::options().write(true).open("/dev/null").unwrap();
            let how = Launch {
                words: &words,
                environment: &[],
                directory: Path::new("/"),
                account: None,
                session,
                cgroups: &[],
                output,
            };
            launch(how).unwrap_err().kind()
        };
        for session in [false, true] {
            for (words, kind) in [
                (&[][..], io::ErrorKind::InvalidInput),
                (&["/nowhere"], io::ErrorKind::NotFound),
                (&["no-such-program"], io::ErrorKind::NotFound),
                (&["/etc/passwd"], io::ErrorKind::PermissionDenied),
                (&["echo", "a\0b"], io::ErrorKind::InvalidInput),
            ] {
                assert_eq!(start(words, session), kind, "{words:?}, {session}");
            }
        }
    }

    #[test]
    fn the_environment_is_what_was_given_and_nothing_of_the_agents() {
        let (text, ended) = said(&["/usr/bin/env"], None, false);
        assert_eq!((text, ended), (format!("A=b c\nPATH={PATH}\n"), Some(Ended::Code(0))));
    }

    #[test]
    fn a_user_has_its_groups_and_a_session_of_its_own() {
        let account = Account::find("daemon", Some("nogroup")).unwrap();
        let script = "id -u; id -g; ps -o sid= -p $$ | tr -d ' '; echo $$";
        let (text, _) = said(&["/bin/sh", "-c", script], Some(&account), true);
        let lines: Vec<&str> = text.lines().collect();
        assert_eq!(lines[..2], [account.uid.to_string(), account.gid.to_string()]);
        assert_eq!(lines[2], lines[3], "it leads its session");
    }

    #[test]
    fn the_members_of_a_session_are_found() {
        let words = ["/bin/sh", "-c", "sleep 60 & wait"].map(str::to_owned);
        let process = launch(Launch {
            words: &words,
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
        assert_eq!([process.outcome(), process.outcome()], [Some(Ended::Signal(9)); 2]);
    }
}
