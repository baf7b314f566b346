//! Forks a process that has its session, user and cgroups before it executes its command.
//!
//! The process is created directly in its v2 cgroup (clone3(2) with CLONE_INTO_CGROUP, Linux 5.7).
//! Moving it there later would wait for an RCU grace period, which takes several milliseconds. With
//! cgroup v1, or if the kernel refuses the flag, the process moves itself.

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

/// From linux/sched.h. The new process starts in `clone_args.cgroup`.
const CLONE_INTO_CGROUP: u64 = 0x2_0000_0000;

/// A cgroup that a process is to join.
#[derive(Debug)]
pub struct CgroupEntry {
    /// The cgroup's `cgroup.procs` file, open for writing.
    pub procs: File,
    /// The directory of a v2 cgroup, in which a process can be created directly.
    pub dir: Option<File>,
}

/// Everything that the child needs, prepared before the fork. Between fork and exec, the child must
/// not allocate or take a lock, because another thread may have held the lock during the fork.
struct ExecPlan {
    program: CString,
    arguments: Vec<CString>,
    environment: Vec<CString>,
    directory: CString,
    /// Standard input, and the file for standard output and standard error.
    files: [File; 2],
    /// The `cgroup.procs` files of the cgroups that the child still has to join.
    cgroup_procs: Vec<RawFd>,
    session: bool,
    account: Option<(u32, u32, Vec<u32>)>,
    /// The pipe to which the child writes the errno if it cannot execute the command.
    error_pipe: File,
}

/// Forks and returns the child's PID. Blocks until the command has been executed.
///
/// # Errors
/// Returns `InvalidInput` if `argv` is empty or contains a NUL byte.
pub(super) fn start(launch: &Launch<'_>) -> io::Result<u32> {
    let (mut error_reader, error_pipe) =
        pipe_with(PipeFlags::CLOEXEC).map(|(error_reader, writer)| (File::from(error_reader), File::from(writer)))?;
    let mut plan = plan(launch, error_pipe)?;
    let all = plan.cgroup_procs.clone();
    let cgroup_v2 =
        launch.cgroups.iter().find_map(|cgroup| Some((cgroup.dir.as_ref()?.as_raw_fd(), cgroup.procs.as_raw_fd())));
    let mut pid = Err(io::ErrorKind::Unsupported.into());
    if let Some((dir, procs)) = cgroup_v2 {
        plan.cgroup_procs.retain(|cgroup| *cgroup != procs);
        pid = fork(&plan, Some(dir));
    }
    let pid = match pid {
        Ok(pid) => pid,
        Err(_) => {
            plan.cgroup_procs = all;
            fork(&plan, None)?
        }
    };
    drop(plan);
    let mut errno = [0; 4];
    match error_reader.read_exact(&mut errno) {
        Ok(()) => {
            // The child has exited or is about to.
            waitpid(Pid::from_raw(pid), WaitOptions::empty()).ok();
            Err(io::Error::from_raw_os_error(i32::from_ne_bytes(errno)))
        }
        // The exec closed the pipe.
        Err(_) => Ok(pid.unsigned_abs()),
    }
}

fn plan(launch: &Launch<'_>, error_pipe: File) -> io::Result<ExecPlan> {
    let text = |text: &OsStr| CString::new(text.as_bytes()).map_err(io::Error::from);
    let mut environment = BTreeMap::from([("PATH", PATH)]);
    environment.extend(launch.environment.iter().map(|(name, value)| (name.as_str(), value.as_str())));
    let program = launch.argv.first().ok_or(io::ErrorKind::InvalidInput)?;
    let program =
        find_executable(program, environment.get("PATH").copied().unwrap_or(PATH)).ok_or(io::ErrorKind::NotFound)?;
    Ok(ExecPlan {
        program: text(program.as_os_str())?,
        arguments: launch.argv.iter().map(|argument| text(argument.as_ref())).collect::<Result<_, _>>()?,
        environment: environment
            .into_iter()
            .map(|(name, value)| text(format!("{name}={value}").as_ref()))
            .collect::<Result<_, _>>()?,
        directory: text(launch.directory.as_os_str())?,
        files: [File::open("/dev/null")?, launch.output.try_clone()?],
        cgroup_procs: launch.cgroups.iter().map(|cgroup| cgroup.procs.as_raw_fd()).collect(),
        session: launch.session,
        account: launch.account.map(|account| (account.uid, account.gid, account.groups.clone())),
        error_pipe,
    })
}

/// Searches for an executable in the same way as execvp(3).
fn find_executable(program: &str, path: &str) -> Option<PathBuf> {
    if program.contains('/') {
        return Some(program.into());
    }
    let files = path.split(':').map(|dir| Path::new(dir).join(program));
    files.into_iter().find(|file| file.is_file() && access(file, Access::EXEC_OK).is_ok())
}

/// Forks the child, directly into a v2 cgroup if `group` is given.
fn fork(plan: &ExecPlan, group: Option<RawFd>) -> io::Result<libc::pid_t> {
    // The pointers stay valid in the child, whose memory is a copy of ours.
    let pointers =
        |strings: &[CString]| strings.iter().map(|argument| argument.as_ptr()).chain([ptr::null()]).collect::<Vec<_>>();
    let (arguments, environment) = (pointers(&plan.arguments), pointers(&plan.environment));
    let pid = match group {
        Some(dir) => {
            // SAFETY: `clone_args` consists of integers, for which zero means unset.
            let mut clone_args: libc::clone_args = unsafe { std::mem::zeroed() };
            clone_args.flags = CLONE_INTO_CGROUP;
            clone_args.exit_signal = libc::SIGCHLD as u64;
            clone_args.cgroup = u64::from(dir.unsigned_abs());
            // SAFETY: The size matches the structure. Without CLONE_VM, the child has its own
            // memory and stack, as after fork(2).
            unsafe {
                libc::syscall(libc::SYS_clone3, &raw const clone_args, size_of::<libc::clone_args>()) as libc::pid_t
            }
        }
        // SAFETY: The child only makes system calls.
        None => unsafe { libc::fork() },
    };
    if pid != 0 {
        return if pid > 0 { Ok(pid) } else { Err(io::Error::last_os_error()) };
    }
    let error = exec_child(plan, &arguments, &environment).raw_os_error().unwrap_or(libc::EIO).to_ne_bytes();
    // SAFETY: `error` is four bytes on this stack, and `_exit` runs none of the agent's
    // destructors.
    unsafe {
        libc::write(plan.error_pipe.as_raw_fd(), error.as_ptr().cast(), error.len());
        libc::_exit(127)
    }
}

/// Runs in the child, and only makes system calls on memory prepared earlier. The child joins its
/// cgroups before it drops the privileges to do so.
fn exec_child(plan: &ExecPlan, arguments: &[*const libc::c_char], environment: &[*const libc::c_char]) -> io::Error {
    let steps = || -> io::Result<()> {
        let [input, output] = &plan.files;
        // SAFETY: The descriptors are open, the path is NUL-terminated, and the signal set is
        // initialized before it is read.
        unsafe {
            for (from, to) in [(input, 0), (output, 1), (output, 2)] {
                check(libc::dup2(from.as_raw_fd(), to))?;
            }
            check(libc::chdir(plan.directory.as_ptr()))?;
            // Do not pass on the agent's blocked and ignored signals.
            let mut none = std::mem::zeroed();
            libc::sigemptyset(&raw mut none);
            check(libc::sigprocmask(libc::SIG_SETMASK, &raw const none, ptr::null_mut()))?;
            libc::signal(libc::SIGPIPE, libc::SIG_DFL);
        }
        for cgroup in &plan.cgroup_procs {
            // SAFETY: The descriptor is open, and the buffer is a constant of at least one byte.
            check(unsafe { libc::write(*cgroup, c"0".as_ptr().cast(), 1) } as i64)?;
        }
        // SAFETY: Neither call takes a pointer.
        check(unsafe { if plan.session { libc::setsid() } else { libc::setpgid(0, 0) } })?;
        if let Some((uid, gid, groups)) = &plan.account {
            // Use raw system calls, because the libc wrappers would signal other threads, which do
            // not exist in the child.
            // SAFETY: The length matches the list, and the other calls take only integers.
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
    // SAFETY: Both arrays are null-terminated and point to live strings.
    unsafe { libc::execvpe(plan.program.as_ptr(), arguments.as_ptr(), environment.as_ptr()) };
    io::Error::last_os_error()
}

fn check(result: impl Into<i64>) -> io::Result<()> {
    if result.into() < 0 { Err(io::Error::last_os_error()) } else { Ok(()) }
}
