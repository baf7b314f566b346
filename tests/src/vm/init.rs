//! A guest's init process, and the server that executes the host's requests from the control port.

use std::{
    fs::{self, File},
    io::{ErrorKind, Read, Write},
    os::fd::AsRawFd,
    path::{Path, PathBuf},
    process::Command,
    thread,
    time::Duration,
};

use anyhow::{Context, Result};
use rustix::{
    mount::{MountFlags, mount},
    system::{RebootCommand, reboot},
};

use super::{
    channel::{Decoder, Numbered, PORT, Reply, Request, encode},
    image::MODULES,
    jobs::{Jobs, run},
};
use crate::{baton::send_request, wait};

/// The filesystem types and their mount points.
const MOUNTS: [(&str, &str); 7] = [
    ("proc", "/proc"),
    ("sysfs", "/sys"),
    ("devtmpfs", "/dev"),
    ("tmpfs", "/run"),
    ("tmpfs", "/tmp"),
    ("bpf", "/sys/fs/bpf"),
    ("cgroup2", "/sys/fs/cgroup"),
];
const PROGRAMS: &str = "/usr/sbin:/usr/bin:/sbin:/bin";
/// How long the control port may take to appear.
const PORT_TIMEOUT: Duration = Duration::from_secs(30);

/// Runs as init, or as the server that init starts. Init only reaps orphans, and shuts the guest
/// down when the server exits.
pub fn main() -> Result<()> {
    if std::process::id() == 1 {
        if let Err(error) = prepare().and_then(|()| reap_until_server_exits()) {
            eprintln!("baton-guest: {error:#}");
        }
        // QEMU runs with -no-reboot, so this makes it exit.
        reboot(RebootCommand::Restart).context("cannot shut down the guest")?;
    }
    serve()
}

fn prepare() -> Result<()> {
    for (kind, mount_point) in MOUNTS {
        mount(kind, mount_point, kind, MountFlags::empty(), None)
            .with_context(|| format!("cannot mount {mount_point}"))?;
    }
    let order = fs::read_to_string(Path::new(MODULES).join("order")).context("no list of modules")?;
    order.lines().try_for_each(load)
}

fn load(module: &str) -> Result<()> {
    let file = File::open(Path::new(MODULES).join(module).with_extension("ko"))?;
    // SAFETY: finit_module(2) gets an open descriptor and a NUL-terminated string.
    let done = unsafe { libc::syscall(libc::SYS_finit_module, file.as_raw_fd(), c"".as_ptr(), 0) };
    let error = std::io::Error::last_os_error();
    if done != 0 && error.kind() != ErrorKind::AlreadyExists {
        return Err(error).with_context(|| format!("cannot load module {module}"));
    }
    Ok(())
}

fn reap_until_server_exits() -> Result<()> {
    let server = Command::new("/proc/self/exe")
        .env("PATH", PROGRAMS)
        .env("HOME", "/root")
        .current_dir("/root")
        .spawn()
        .context("cannot start the server")?;
    loop {
        // SAFETY: waitpid(2) writes nothing when the status pointer is null.
        match unsafe { libc::waitpid(-1, std::ptr::null_mut(), 0) } {
            pid if pid > 0 && pid.unsigned_abs() == server.id() => return Ok(()),
            pid if pid > 0 => {}
            _ => return Err(std::io::Error::last_os_error()).context("cannot wait for the server"),
        }
    }
}

/// Greets the host, and then handles requests one at a time.
fn serve() -> Result<()> {
    let path = wait::until_some(PORT_TIMEOUT, "the control port", control_port)?;
    let mut port = File::options().read(true).write(true).open(&path).context("cannot open the control port")?;
    let release = fs::read_to_string("/proc/sys/kernel/osrelease")?.trim().to_owned();
    port.write_all(&encode(&Numbered { number: 0, body: Reply::Hello(release) })?)?;
    let (mut jobs, mut decoder, mut buffer) = (Jobs::default(), Decoder::default(), vec![0; 64 << 10]);
    loop {
        match port.read(&mut buffer) {
            // The host has closed its end. Keep running, because the host decides when QEMU exits.
            Ok(0) => thread::sleep(Duration::from_millis(10)),
            Ok(length) => decoder.push(&buffer[..length]),
            Err(error) if error.kind() == ErrorKind::Interrupted => {}
            Err(error) => return Err(error).context("cannot read from the control port"),
        }
        while let Some(Numbered { number, body }) = decoder.pop()? {
            let reply = handle_request(&mut jobs, body).unwrap_or_else(|error| Reply::Refused(format!("{error:#}")));
            port.write_all(&encode(&Numbered { number, body: reply })?)?;
        }
    }
}

fn handle_request(jobs: &mut Jobs, request: Request) -> Result<Reply> {
    Ok(match request {
        Request::Run { args: words, input, limit_ms } => {
            Reply::Exited(run(&words, input, Duration::from_millis(limit_ms))?)
        }
        Request::Start { args: words } => Reply::Started(jobs.start(&words)?),
        Request::JobStatus { job } => Reply::Job(jobs.status(job)?),
        Request::Kill { job } => Reply::Job(jobs.kill(job)?),
        Request::SocketRequest { socket, line } => Reply::SocketResponse(send_request(&socket, &line)?),
    })
}

/// Finds the control port's device by name, because there is no udev to create a link.
fn control_port() -> Result<Option<PathBuf>> {
    let Ok(ports) = fs::read_dir("/sys/class/virtio-ports") else {
        return Ok(None);
    };
    for port in ports {
        let port = port?;
        if fs::read_to_string(port.path().join("name")).is_ok_and(|name| name.trim() == PORT) {
            return Ok(Some(Path::new("/dev").join(port.file_name())));
        }
    }
    Ok(None)
}
