//! A network namespace that is bound to a file, and helpers that run code and commands in it.
//!
//! The helpers use only setns(2). `ip netns exec` would also create a mount namespace, which hides
//! the BPF filesystem.

use std::{
    ffi::CString,
    fs::{self, File},
    io::{self, Read as _},
    os::{
        fd::{AsFd, AsRawFd},
        unix::{fs::MetadataExt, process::CommandExt},
    },
    path::{Path, PathBuf},
    process::{Command, Stdio},
    sync::{Arc, Mutex, PoisonError},
    thread,
};

use anyhow::{Context, Result, anyhow, bail};
use rustix::{
    mount::{MountPropagationFlags, mount_bind, mount_change},
    thread::{LinkNameSpaceType, move_into_link_name_space},
};

/// A handle that keeps a network namespace alive.
#[derive(Clone, Debug)]
pub struct NetNs {
    file: Arc<File>,
    path: PathBuf,
    owner: Option<Arc<File>>,
    /// The source and the target of a mount that only the commands in this namespace see.
    private_mounts: Arc<Mutex<Vec<[CString; 2]>>>,
}

impl NetNs {
    /// Creates a namespace with loopback up, and binds it to `path` for `nsenter --net=PATH`.
    pub fn new(path: PathBuf) -> Result<Self> {
        File::create(&path).with_context(|| format!("cannot create {}", path.display()))?;
        let target = path.clone();
        in_thread(move || {
            // SAFETY: Unsharing the network namespace accesses no memory, and affects only this
            // short-lived thread.
            if unsafe { libc::unshare(libc::CLONE_NEWNET) } != 0 {
                return Err(
                    anyhow!(io::Error::last_os_error()).context("cannot create a network namespace; run as root")
                );
            }
            mount_bind("/proc/thread-self/ns/net", &target)
                .with_context(|| format!("cannot bind a namespace to {}", target.display()))
        })??;
        Self::open(path)
    }

    /// Like [`Self::new`], but the namespace belongs to a new user namespace.
    pub fn unprivileged(path: PathBuf) -> Result<Self> {
        let mut command = Command::new("unshare");
        command.args(["--net", "--map-root-user", "sh", "-c", "echo; cat"]);
        let mut creator = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;
        creator.stdout.take().context("no pipe")?.read_exact(&mut [0]).context("cannot create a user namespace")?;
        let owner = File::open(format!("/proc/{}/ns/user", creator.id()))?;
        File::create(&path)?;
        mount_bind(format!("/proc/{}/ns/net", creator.id()), &path)?;
        creator.wait()?;
        Ok(Self { owner: Some(Arc::new(owner)), ..Self::open(path)? })
    }

    /// Returns the path of the user namespace of [`Self::unprivileged`].
    pub fn owner(&self) -> Option<String> {
        self.owner.as_ref().map(|file| format!("/proc/{}/fd/{}", std::process::id(), file.as_raw_fd()))
    }

    fn open(path: PathBuf) -> Result<Self> {
        let file = File::open(&path).with_context(|| format!("cannot open {}", path.display()))?;
        let ns = Self { file: Arc::new(file), path, owner: None, private_mounts: Arc::default() };
        ns.ip("link set lo up")?;
        Ok(ns)
    }

    /// Returns the file that the namespace is bound to.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Moves the calling thread into the namespace permanently.
    pub fn enter(&self) -> io::Result<()> {
        Ok(move_into_link_name_space(self.file.as_fd(), Some(LinkNameSpaceType::Network))?)
    }

    /// Runs `work` on a thread inside the namespace and returns its result. Sockets that it creates
    /// stay in the namespace.
    pub fn run<T: Send + 'static>(&self, work: impl FnOnce() -> T + Send + 'static) -> Result<T> {
        let ns = self.clone();
        in_thread(move || {
            ns.enter().with_context(|| format!("cannot enter {}", ns.path.display()))?;
            Ok(work())
        })?
    }

    /// Returns the PIDs of the processes whose main thread is in the namespace.
    pub fn processes(&self) -> Result<Vec<u32>> {
        let id = |meta: fs::Metadata| (meta.dev(), meta.ino());
        let this = id(self.file.metadata()?);
        let numbers = fs::read_dir("/proc")?.filter_map(|entry| entry.ok()?.file_name().to_str()?.parse().ok());
        let inside = |pid: &u32| fs::metadata(format!("/proc/{pid}/ns/net")).is_ok_and(|meta| id(meta) == this);
        Ok(numbers.filter(inside).collect())
    }

    /// Creates a command that runs inside the namespace.
    pub fn command(&self, program: impl AsRef<std::ffi::OsStr>) -> Command {
        let mut command = Command::new(program);
        self.enter_before_exec(&mut command);
        command
    }

    /// Makes later commands see `source` at `target`, so that each machine has its own files there.
    pub fn mount_privately(&self, source: &Path, target: &Path) -> Result<()> {
        let [source, target] = [source, target].map(|path| CString::new(path.as_os_str().as_encoded_bytes()));
        self.private_mounts.lock().unwrap_or_else(PoisonError::into_inner).push([source?, target?]);
        Ok(())
    }

    /// Makes `command` start inside the namespace.
    pub fn enter_before_exec(&self, command: &mut Command) {
        let file = self.file.clone();
        let private_mounts = self.private_mounts.lock().unwrap_or_else(PoisonError::into_inner).clone();
        // SAFETY: The closure only makes system calls, and neither allocates nor locks.
        unsafe {
            command.pre_exec(move || {
                if libc::setns(file.as_raw_fd(), libc::CLONE_NEWNET) != 0 {
                    return Err(io::Error::last_os_error());
                }
                if !private_mounts.is_empty() {
                    if libc::unshare(libc::CLONE_NEWNS) != 0 {
                        return Err(io::Error::last_os_error());
                    }
                    mount_change(c"/", MountPropagationFlags::DOWNSTREAM | MountPropagationFlags::REC)?;
                }
                for [source, target] in &private_mounts {
                    mount_bind(source.as_c_str(), target.as_c_str())?;
                }
                Ok(())
            });
        }
    }

    /// Runs a batch of `ip` commands, one per line and without the leading `ip`.
    pub fn ip(&self, batch: &str) -> Result<()> {
        self.run_with_input("ip", &["-batch", "-"], batch)
    }

    /// Runs a command with `input` on its standard input. An error includes its standard error.
    pub fn run_with_input(&self, program: &str, arguments: &[&str], input: &str) -> Result<()> {
        use io::Write;
        let mut child = self
            .command(program)
            .args(arguments)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .with_context(|| format!("cannot run `{program}`; `cargo xtask setup` installs what the lab needs"))?;
        if let Some(mut stdin) = child.stdin.take() {
            stdin.write_all(input.as_bytes())?;
        }
        let output = child.wait_with_output()?;
        if !output.status.success() {
            bail!("`{program}` failed:\n{input}\n{}", String::from_utf8_lossy(&output.stderr).trim_end());
        }
        Ok(())
    }

    /// Sets a `net.*` sysctl inside the namespace, named by its path below /proc/sys.
    pub fn sysctl(&self, name: &str, value: &str) -> Result<()> {
        let (path, value) = (Path::new("/proc/sys").join(name), value.to_owned());
        self.run(move || fs::write(&path, value).with_context(|| format!("cannot set {}", path.display())))?
    }
}

fn in_thread<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Result<T> {
    thread::spawn(work).join().map_err(|_panic| anyhow!("a thread inside a network namespace panicked"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::lab_dir::LabDir;

    #[test]
    fn namespace_is_isolated_and_removed_on_drop() {
        let lab_dir = LabDir::new("netns-test").unwrap();
        let path = lab_dir.path().join("a.net");
        let ns = NetNs::new(path.clone()).unwrap();
        ns.ip("link add name x0 type veth peer name x1\nlink set x0 up").unwrap();
        let links = ns.run(|| fs::read_to_string("/proc/thread-self/net/dev")).unwrap().unwrap();
        assert!(links.contains("x0:") && links.contains("lo:"));
        assert!(!fs::read_to_string("/proc/self/net/dev").unwrap().contains("x0:"));
        let dir = lab_dir.path().to_owned();
        drop(lab_dir);
        assert!(!dir.exists());
        assert!(!fs::read_to_string("/proc/self/mountinfo").unwrap().contains(dir.to_str().unwrap()));
    }
}
