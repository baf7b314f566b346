//! A running guest: its QEMU process, and the control channel for running commands in it.

use std::{
    ffi::OsString,
    fs,
    io::{ErrorKind, Read, Write},
    os::unix::net::UnixStream,
    path::{Path, PathBuf},
    process::Command,
    time::{Duration, Instant},
};

use anyhow::{Context, Result, bail, ensure};

use super::{
    channel::{Decoder, Job, Numbered, Output, PORT, Reply, Request, encode},
    kernel::Kernel,
    network::Nic,
};
use crate::{lab_dir::LabDir, netns::NetNs, process::Proc, wait};

/// The timeout for the guest's greeting. A boot takes a few seconds, or much longer on a loaded
/// host.
const BOOT_TIMEOUT: Duration = Duration::from_secs(180);
/// The timeout for QEMU to create the control socket.
const SOCKET_TIMEOUT: Duration = Duration::from_secs(30);
/// The time that a request may take in addition to the command's own timeout.
const SLACK: Duration = Duration::from_secs(60);
/// The default timeout of a command.
const RUN_TIMEOUT: Duration = Duration::from_secs(60);
/// The number of console lines in an error message.
const CONSOLE_LINES: usize = 25;

/// The hardware and software of a guest.
#[derive(Clone, Debug)]
pub struct Spec {
    /// A name for files and messages, which must be unique within the lab's directory.
    pub name: String,
    pub kernel: Kernel,
    pub initramfs: PathBuf,
    /// The memory in addition to what the initramfs needs.
    pub memory_mib: u32,
    pub cpus: u8,
    /// The network interfaces, which appear as `eth0`, `eth1` and so on.
    pub nics: Vec<Nic>,
    /// The raw disk images, which appear as `/dev/vda`, `/dev/vdb` and so on. Data that the guest
    /// has written survives a simulated power failure.
    pub disks: Vec<PathBuf>,
    /// The socket of a virtiofsd, whose directory the guest can mount with the tag `host`.
    pub shared_files: Option<PathBuf>,
    /// The nice value of the QEMU process.
    pub nice: i8,
}

impl Spec {
    /// Returns a spec with one CPU, 512 MiB of memory, no network and no disk.
    pub fn new(name: &str, kernel: &Kernel, initramfs: PathBuf) -> Self {
        let (name, kernel) = (name.to_owned(), kernel.clone());
        Self {
            name,
            kernel,
            initramfs,
            memory_mib: 512,
            cpus: 1,
            nics: Vec::new(),
            disks: Vec::new(),
            shared_files: None,
            nice: 0,
        }
    }
}

/// A guest that runs until it is dropped or this process exits.
#[derive(Debug)]
pub struct Guest {
    /// The kernel release that the guest reported.
    pub release: String,
    qemu: Proc,
    console: PathBuf,
    channel: UnixStream,
    decoder: Decoder,
    number: u64,
}

impl Guest {
    /// Starts a guest whose taps are in `ns`, and waits for its greeting.
    pub fn boot(lab_dir: &LabDir, ns: &NetNs, spec: &Spec) -> Result<Self> {
        let socket = lab_dir.path().join(format!("{}.sock", spec.name));
        let console = lab_dir.path().join(format!("{}.console", spec.name));
        let mut command = Command::new("nice");
        command
            .arg("-n")
            .arg(spec.nice.to_string())
            .arg("qemu-system-x86_64")
            .args(arguments(spec, &socket, &console)?);
        let mut qemu = Proc::spawn(lab_dir, ns, &spec.name, command)?;
        // With autogroup scheduling, a process's nice value applies only within its session
        // (sched(7)).
        fs::write(format!("/proc/{}/autogroup", qemu.pid()), spec.nice.to_string()).ok();
        let channel = wait::until_some(SOCKET_TIMEOUT, "QEMU's control socket", || {
            if !qemu.is_running() {
                bail!("QEMU exited: {}", qemu.output().trim_end());
            }
            Ok(UnixStream::connect(&socket).ok())
        })?;
        let mut guest = Self { release: String::new(), qemu, console, channel, decoder: Decoder::default(), number: 0 };
        match guest.receive(BOOT_TIMEOUT)? {
            Reply::Hello(release) => guest.release = release,
            other => bail!("{} greeted with {other:?}", spec.name),
        }
        Ok(guest)
    }

    /// Runs a command to completion, with a timeout of one minute.
    pub fn run(&mut self, args: &[&str]) -> Result<Output> {
        self.run_for(args, "", RUN_TIMEOUT)
    }

    /// Runs a command with `input` on its standard input. If it times out, it is killed and
    /// [`Output::timed_out`] is set.
    pub fn run_for(&mut self, args: &[&str], input: &str, timeout: Duration) -> Result<Output> {
        let limit_ms = u64::try_from(timeout.as_millis())?;
        match self.request(Request::Run { args: owned(args), input: input.to_owned(), limit_ms }, timeout + SLACK)? {
            Reply::Exited(output) => Ok(output),
            other => bail!("{args:?}: unexpected reply: {other:?}"),
        }
    }

    /// Runs a command that must succeed, and returns its standard output.
    pub fn run_checked(&mut self, args: &[&str]) -> Result<String> {
        let output = self.run(args)?;
        if !output.success() {
            bail!("{args:?} in {}: {}\n{}{}", self.qemu.name(), output.describe_exit(), output.stdout, output.stderr);
        }
        Ok(output.stdout)
    }

    /// Runs a busybox shell script, which fails at the first failing command.
    pub fn shell(&mut self, lines: &str) -> Result<String> {
        self.run_checked(&["sh", "-e", "-c", lines])
    }

    /// Starts a background job and returns its number.
    pub fn start(&mut self, args: &[&str]) -> Result<usize> {
        match self.request(Request::Start { args: owned(args) }, SLACK)? {
            Reply::Started(job) => Ok(job),
            other => bail!("{args:?}: unexpected reply: {other:?}"),
        }
    }

    pub fn job_status(&mut self, job: usize) -> Result<Job> {
        self.job(Request::JobStatus { job })
    }

    /// Kills a background job.
    pub fn kill(&mut self, job: usize) -> Result<Job> {
        self.job(Request::Kill { job })
    }

    /// Writes a file with these permissions.
    pub fn write(&mut self, path: &Path, text: &str, permissions: u32) -> Result<()> {
        let name = path.to_str().with_context(|| format!("{} is not a valid UTF-8 path", path.display()))?;
        let args = ["sh", "-e", "-c", "cat >\"$0\"; chmod \"$1\" \"$0\"", name, &format!("{permissions:o}")];
        let output = self.run_for(&args, text, RUN_TIMEOUT)?;
        ensure!(output.success(), "cannot write {name} in {}: {}", self.qemu.name(), output.stderr);
        Ok(())
    }

    /// Sends a line to a Unix socket in the guest and returns the response line.
    pub fn socket_request(&mut self, socket: &Path, line: &str) -> Result<String> {
        match self.request(Request::SocketRequest { socket: socket.to_owned(), line: line.to_owned() }, SLACK)? {
            Reply::SocketResponse(line) => Ok(line),
            other => bail!("{}: unexpected reply: {other:?}", socket.display()),
        }
    }

    /// Returns the end of the kernel log with the stacks of all blocked tasks, for diagnosing a
    /// hang.
    pub fn blocked_tasks(&mut self) -> String {
        let output = self.shell("echo w >/proc/sysrq-trigger; dmesg | tail -n 400");
        output.unwrap_or_else(|error| format!("{error:#}"))
    }

    /// Returns the QEMU process. Killing it cuts the guest's power, and stopping it pauses the
    /// guest.
    pub fn machine(&mut self) -> &mut Proc {
        &mut self.qemu
    }

    /// Returns the last lines of the guest's console.
    pub fn console(&self) -> String {
        let text = fs::read(&self.console).unwrap_or_default();
        let text = String::from_utf8_lossy(&text);
        let lines: Vec<&str> = text.lines().map(str::trim_end).collect();
        lines[lines.len().saturating_sub(CONSOLE_LINES)..].join("\n")
    }

    fn job(&mut self, request: Request) -> Result<Job> {
        match self.request(request, SLACK)? {
            Reply::Job(job) => Ok(job),
            other => bail!("unexpected reply: {other:?}"),
        }
    }

    fn request(&mut self, request: Request, timeout: Duration) -> Result<Reply> {
        self.number += 1;
        let frame = encode(&Numbered { number: self.number, body: request })?;
        self.channel.set_write_timeout(Some(timeout))?;
        self.channel.write_all(&frame).with_context(|| self.failure_message("does not accept requests"))?;
        match self.receive(timeout)? {
            Reply::Refused(reason) => bail!("{}: {reason}", self.qemu.name()),
            reply => Ok(reply),
        }
    }

    /// Waits for the reply to the last request.
    fn receive(&mut self, timeout: Duration) -> Result<Reply> {
        let end = Instant::now() + timeout;
        let mut buffer = vec![0; 64 << 10];
        loop {
            while let Some(Numbered { number, body }) = self.decoder.pop()? {
                if number == self.number {
                    return Ok(body);
                }
            }
            let remaining = end.saturating_duration_since(Instant::now());
            if remaining.is_zero() {
                bail!("{}", self.failure_message(&format!("did not respond for {timeout:?}")));
            }
            self.channel.set_read_timeout(Some(remaining))?;
            match self.channel.read(&mut buffer) {
                Ok(0) => bail!("{}", self.failure_message("exited")),
                Ok(length) => self.decoder.push(&buffer[..length]),
                Err(error) if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted) => {}
                Err(error) => return Err(error).with_context(|| self.failure_message("has a broken control channel")),
            }
        }
    }

    /// Builds an error message that includes the output of QEMU and the console.
    fn failure_message(&self, what: &str) -> String {
        let (qemu, console) = (self.qemu.output(), self.console());
        format!("guest {} {what}; its console ends with:\n{}{console}", self.qemu.name(), qemu.trim_start())
    }
}

fn owned(args: &[&str]) -> Vec<String> {
    args.iter().map(|word| (*word).to_owned()).collect()
}

fn arguments(spec: &Spec, socket: &Path, console: &Path) -> Result<Vec<OsString>> {
    // During the boot, the memory holds both the archive and its unpacked copy.
    let initramfs =
        fs::metadata(&spec.initramfs).with_context(|| format!("cannot read {}", spec.initramfs.display()))?;
    let memory_mib = u64::from(spec.memory_mib) + 2 * initramfs.len().div_ceil(1 << 20);

    let command_line = "console=ttyS0 loglevel=4 panic=-1 reboot=t mitigations=off nokaslr random.trust_cpu=on \
                        cryptomgr.notests no_timer_check tsc=reliable net.ifnames=0";
    let mut args: Vec<OsString> = [
        "-accel",
        "tcg",
        "-machine",
        "q35",
        "-cpu",
        "max",
        "-nodefaults",
        "-no-user-config",
        "-display",
        "none",
        "-no-reboot",
        "-device",
        "virtio-rng-pci",
        "-device",
        "virtio-serial-pci",
    ]
    .map(OsString::from)
    .into();
    let mut add = |option: &str, value: OsString| args.extend([option.into(), value]);
    add("-smp", spec.cpus.to_string().into());
    add("-m", format!("{memory_mib}M").into());
    add("-kernel", spec.kernel.vmlinux.clone().into());
    add("-initrd", spec.initramfs.clone().into());
    add("-append", command_line.into());
    add("-serial", format!("file:{}", console.display()).into());
    add("-chardev", format!("socket,id=control,path={},server=on,wait=on", socket.display()).into());
    add("-device", format!("virtserialport,chardev=control,name={PORT}").into());
    for (number, nic) in spec.nics.iter().enumerate() {
        add("-netdev", format!("tap,id=net{number},ifname={},script=no,downscript=no", nic.tap).into());
        let mac = nic.mac.map(|byte| format!("{byte:02x}")).join(":");
        add("-device", format!("{},netdev=net{number},mac={mac}", nic.model).into());
    }
    for (number, disk) in spec.disks.iter().enumerate() {
        // The host outlives its guests, so flushed data may stay in its page cache.
        let options = format!("if=none,id=disk{number},format=raw,cache=unsafe");
        add("-drive", format!("{options},file={}", disk.display()).into());
        add("-device", format!("virtio-blk-pci,drive=disk{number}").into());
    }
    if let Some(socket) = &spec.shared_files {
        add("-object", format!("memory-backend-memfd,id=memory,size={memory_mib}M,share=on").into());
        add("-numa", "node,memdev=memory".into());
        add("-chardev", format!("socket,id=files,path={}", socket.display()).into());
        add("-device", "vhost-user-fs-pci,chardev=files,tag=host".into());
    }
    Ok(args)
}
