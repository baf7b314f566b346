//! A process with a session, a user and control groups of its own, from its first instruction on.
//!
//! It is born in its control group of version 2 (clone3(2) with CLONE_INTO_CGROUP, Linux 5.7): moving it there would wait for all CPUs to
//! leave the kernel's list of threads, some milliseconds each time. Version 1, and a kernel that refuses this, get it moved.

use std::{
    collections::BTreeMap,
    ffi::{CString, OsStr},
    fs::File,
    io::{self, Read as _},
    os::{
        fd::{AsRawFd as _, RawFd},
        unix::ffi::OsStrExt as _,
    },
    path::{Path, PathBuf},
    ptr,
};

use rustix::{
    fs::{Access, access},
    pipe::{PipeFlags, pipe_with},
    process::{Pid, WaitOptions, waitpid},
};

use super::{Launch, PATH};

/// Of linux/sched.h: the new process begins in the control group of `clone_args.cgroup`.
const CLONE_INTO_CGROUP: u64 = 0x2_0000_0000;

/// A control group that a process enters.
#[derive(Debug)]
pub struct CgroupEntry {
    /// Its `cgroup.procs`, open for writing.
    pub procs: File,
    /// Its folder, if it is of version 2: a process can be born there.
    pub folder: Option<File>,
}

/// All that the child needs, made before it is born: between its birth and its program it may allocate nothing, and take no lock, for another
/// thread may have held that one.
struct Plan {
    program: CString,
    arguments: Vec<CString>,
    environment: Vec<CString>,
    directory: CString,
    /// Standard input, and both outputs.
    files: [File; 2],
    /// `cgroup.procs` of the groups that it has yet to enter.
    doors: Vec<RawFd>,
    session: bool,
    account: Option<(u32, u32, Vec<u32>)>,
    /// Where it says the number of the error that keeps it from its program.
    trouble: File,
}

/// Starts it, and gives its number. Blocks until the program was found and runs.
///
/// # Errors
/// The kernel's; `InvalidInput` without a program, and for words with a zero byte.
pub(super) fn start(launch: &Launch<'_>) -> io::Result<u32> {
    let (mut told, trouble) = pipe_with(PipeFlags::CLOEXEC).map(|(told, tell)| (File::from(told), File::from(tell)))?;
    let mut plan = plan(launch, trouble)?;
    let all = plan.doors.clone();
    let home = launch.cgroups.iter().find_map(|door| Some((door.folder.as_ref()?.as_raw_fd(), door.procs.as_raw_fd())));
    let mut pid = Err(io::ErrorKind::Unsupported.into());
    if let Some((folder, procs)) = home {
        plan.doors.retain(|door| *door != procs);
        pid = fork(&plan, Some(folder));
    }
    let pid = match pid {
        Ok(pid) => pid,
        Err(_) => {
            plan.doors = all;
            fork(&plan, None)?
        }
    };
    drop(plan);
    let mut number = [0; 4];
    match told.read_exact(&mut number) {
        Ok(()) => {
            // It has ended, or is about to.
            waitpid(Pid::from_raw(pid), WaitOptions::empty()).ok();
            Err(io::Error::from_raw_os_error(i32::from_ne_bytes(number)))
        }
        // The kernel closed it as the program began.
        Err(_) => Ok(pid.unsigned_abs()),
    }
}

fn plan(launch: &Launch<'_>, trouble: File) -> io::Result<Plan> {
    let text = |text: &OsStr| CString::new(text.as_bytes()).map_err(io::Error::from);
    let mut environment = BTreeMap::from([("PATH", PATH)]);
    environment.extend(launch.environment.iter().map(|(name, value)| (name.as_str(), value.as_str())));
    let program = launch.words.first().ok_or(io::ErrorKind::InvalidInput)?;
    let program = find(program, environment.get("PATH").copied().unwrap_or(PATH)).ok_or(io::ErrorKind::NotFound)?;
    Ok(Plan {
        program: text(program.as_os_str())?,
        arguments: launch.words.iter().map(|word| text(word.as_ref())).collect::<Result<_, _>>()?,
        environment: environment
            .into_iter()
            .map(|(name, value)| text(format!("{name}={value}").as_ref()))
            .collect::<Result<_, _>>()?,
        directory: text(launch.directory.as_os_str())?,
        files: [File::open("/dev/null")?, launch.output.try_clone()?],
        doors: launch.cgroups.iter().map(|door| door.procs.as_raw_fd()).collect(),
        session: launch.session,
        account: launch.account.map(|account| (account.uid, account.gid, account.groups.clone())),
        trouble,
    })
}

/// The file of a program, looked for as execvp(3) does.
fn find(program: &str, path: &str) -> Option<PathBuf> {
    if program.contains('/') {
        return Some(program.into());
    }
    let files = path.split(':').map(|folder| Path::new(folder).join(program));
    files.into_iter().find(|file| file.is_file() && access(file, Access::EXEC_OK).is_ok())
}

/// Makes the child, in a control group of version 2 if its folder is given.
fn fork(plan: &Plan, group: Option<RawFd>) -> io::Result<libc::pid_t> {
    // Pointers to what outlives the child's use of it: its memory is a copy of this one.
    let pointers = |words: &[CString]| words.iter().map(|word| word.as_ptr()).chain([ptr::null()]).collect::<Vec<_>>();
    let (arguments, environment) = (pointers(&plan.arguments), pointers(&plan.environment));
    let pid = match group {
        Some(folder) => {
            // SAFETY: numbers, for all of which zero means nothing.
            let mut how: libc::clone_args = unsafe { std::mem::zeroed() };
            how.flags = CLONE_INTO_CGROUP;
            how.exit_signal = libc::SIGCHLD as u64;
            how.cgroup = u64::from(folder.unsigned_abs());
            // SAFETY: the structure is as long as said; without CLONE_VM the child has memory and a stack of its own, as after fork(2).
            unsafe { libc::syscall(libc::SYS_clone3, &raw const how, size_of::<libc::clone_args>()) as libc::pid_t }
        }
        // SAFETY: the child makes system calls alone.
        None => unsafe { libc::fork() },
    };
    if pid != 0 {
        return if pid > 0 { Ok(pid) } else { Err(io::Error::last_os_error()) };
    }
    let error = become_program(plan, &arguments, &environment).raw_os_error().unwrap_or(libc::EIO).to_ne_bytes();
    // SAFETY: four bytes of this stack; then the child ends without anything of the agent's.
    unsafe {
        libc::write(plan.trouble.as_raw_fd(), error.as_ptr().cast(), error.len());
        libc::_exit(127)
    }
}

/// In the child: system calls on memory that was made before. The order matters: a user may not enter a control group.
fn become_program(plan: &Plan, arguments: &[*const libc::c_char], environment: &[*const libc::c_char]) -> io::Error {
    let steps = || -> io::Result<()> {
        let [input, output] = &plan.files;
        // SAFETY: open descriptors, a valid path, a signal's number, and a set of signals that is written before it is read.
        unsafe {
            for (from, to) in [(input, 0), (output, 1), (output, 2)] {
                check(libc::dup2(from.as_raw_fd(), to))?;
            }
            check(libc::chdir(plan.directory.as_ptr()))?;
            // What the agent blocks and ignores is not for its children.
            let mut none = std::mem::zeroed();
            libc::sigemptyset(&raw mut none);
            check(libc::sigprocmask(libc::SIG_SETMASK, &raw const none, ptr::null_mut()))?;
            libc::signal(libc::SIGPIPE, libc::SIG_DFL);
        }
        for door in &plan.doors {
            // SAFETY: an open descriptor, and one byte of a constant.
            check(unsafe { libc::write(*door, c"0".as_ptr().cast(), 1) } as i64)?;
        }
        // SAFETY: both take numbers alone.
        check(unsafe { if plan.session { libc::setsid() } else { libc::setpgid(0, 0) } })?;
        if let Some((uid, gid, groups)) = &plan.account {
            // By number: the C library's functions would have all threads follow, of which the child has none.
            // SAFETY: the list is as long as said; the others take numbers alone.
            unsafe {
                check(libc::syscall(libc::SYS_setgroups, groups.len(), groups.as_ptr()))?;
                check(libc::syscall(libc::SYS_setgid, *gid))?;
                check(libc::syscall(libc::SYS_setuid, *uid))?;
            }
        }
        Ok(())
    };
    if let Err(error) = steps() {
        return error;
    }
    // SAFETY: both lists end with a null pointer, and all that they point to lives.
    unsafe { libc::execvpe(plan.program.as_ptr(), arguments.as_ptr(), environment.as_ptr()) };
    io::Error::last_os_error()
}

fn check(answer: impl Into<i64>) -> io::Result<()> {
    if answer.into() < 0 { Err(io::Error::last_os_error()) } else { Ok(()) }
}
