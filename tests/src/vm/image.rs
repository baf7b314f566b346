//! Builds a guest's initramfs from init, kernel modules, binaries with their libraries, and other
//! files.

use std::{
    collections::BTreeMap,
    fs::{self, File},
    io::BufWriter,
    path::{Path, PathBuf},
    process::Command,
};

use anyhow::{Context, Result, bail};

use super::{cpio::Archive, debian::output, kernel::Kernel, modules::Modules};

/// The directory of the modules in a guest. Its file `order` lists them in load order.
pub const MODULES: &str = "/modules";
/// The drivers that every guest needs: the control channel, network, disks and random numbers.
const DEVICES: [&str; 5] = ["virtio_pci", "virtio_console", "virtio_net", "virtio_blk", "virtio_rng"];
/// The mount points and other directories that every guest needs.
const DIRS: [&str; 6] = ["/proc", "/sys", "/dev", "/run", "/tmp", "/root"];
/// The directories in which the host's binaries are looked up.
const PATH: [&str; 6] = ["/usr/sbin", "/usr/bin", "/sbin", "/bin", "/usr/local/sbin", "/usr/local/bin"];

/// The contents of an initramfs.
#[derive(Debug)]
pub struct Image {
    kernel: Kernel,
    modules: Vec<String>,
    files: BTreeMap<String, (PathBuf, u32)>,
    links: BTreeMap<String, String>,
}

impl Image {
    /// Creates a minimal image with `baton-guest` as init, and busybox.
    pub fn new(kernel: &Kernel, guest: &Path) -> Result<Self> {
        let mut image =
            Self { kernel: kernel.clone(), modules: Vec::new(), files: BTreeMap::new(), links: BTreeMap::new() };
        image.modules(&DEVICES).binary("/init", guest)?;
        let busybox = find("busybox")?;
        for applet in output(Command::new(&busybox).arg("--list"))?.lines() {
            image.links.insert(format!("/bin/{applet}"), "busybox".into());
        }
        image.links.remove("/bin/busybox");
        image.binary("/bin/busybox", &busybox)?;
        Ok(image)
    }

    pub fn kernel(&self) -> &Kernel {
        &self.kernel
    }

    /// Adds kernel modules, which init loads together with their dependencies.
    pub fn modules(&mut self, names: &[&str]) -> &mut Self {
        self.modules.extend(names.iter().map(|name| (*name).to_owned()));
        self
    }

    /// Adds a binary from the host by name.
    pub fn program(&mut self, name: &str) -> Result<&mut Self> {
        let file = find(name)?;
        self.binary(&format!("/usr/bin/{name}"), &file)
    }

    /// Adds the host's binary `file` at `path`, together with its shared libraries.
    pub fn binary(&mut self, path: &str, file: &Path) -> Result<&mut Self> {
        for library in libraries(file)? {
            self.files.insert(library.clone(), (library.into(), 0o755));
        }
        Ok(self.file(path, file, 0o755))
    }

    /// Adds the host's `file` at `path`.
    pub fn file(&mut self, path: &str, file: &Path, permissions: u32) -> &mut Self {
        self.files.insert(path.to_owned(), (file.to_owned(), permissions));
        self
    }

    /// Adds a host directory recursively, at the same path.
    pub fn dir(&mut self, dir: &Path) -> Result<&mut Self> {
        let entries = fs::read_dir(dir).with_context(|| format!("cannot read {}", dir.display()))?;
        for entry in entries {
            let path = entry?.path();
            if path.is_dir() {
                self.dir(&path)?;
            } else {
                let name = path.to_str().with_context(|| format!("{} is not valid UTF-8", path.display()))?;
                self.file(name, &path, 0o644);
            }
        }
        Ok(self)
    }

    /// Writes the archive.
    pub fn write(&self, path: &Path) -> Result<()> {
        let file = File::create(path).with_context(|| format!("cannot write {}", path.display()))?;
        let mut archive = Archive::new(BufWriter::new(file));
        DIRS.iter().try_for_each(|dir| archive.dir(dir))?;
        for (path, (file, permissions)) in &self.files {
            archive.file(path, *permissions, &content(file)?)?;
        }
        self.links.iter().try_for_each(|(path, target)| archive.symlink(path, target))?;
        let wanted: Vec<&str> = self.modules.iter().map(String::as_str).collect();
        let mut order = String::new();
        for module in Modules::new(&self.kernel.modules)?.in_order(&wanted)? {
            order.push_str(&module.name);
            order.push('\n');
            archive.file(&format!("{MODULES}/{}.ko", module.name), 0o644, &module.content)?;
        }
        archive.file(&format!("{MODULES}/order"), 0o644, order.as_bytes())?;
        archive.finish().with_context(|| format!("cannot write {}", path.display()))
    }
}

fn find(program: &str) -> Result<PathBuf> {
    PATH.iter().map(|dir| Path::new(dir).join(program)).find(|file| file.is_file()).with_context(|| {
        format!("there is no `{program}` on this machine; `cargo xtask setup --vm` installs what guests need")
    })
}

/// Returns the paths of a binary's shared libraries and dynamic loader, from ldd(1).
fn libraries(file: &Path) -> Result<Vec<String>> {
    let listed = Command::new("ldd").arg(file).env("LC_ALL", "C").output().context("cannot run `ldd`")?;
    let listed = String::from_utf8_lossy(&listed.stdout).into_owned();
    if let Some(line) = listed.lines().find(|line| line.contains("not found")) {
        bail!("{} is missing a library: {}", file.display(), line.trim());
    }
    // A line is `name => path (address)` or `path (address)`. The lines for the vDSO and for static
    // binaries have no path.
    let paths = listed.lines().filter_map(|line| line.split_whitespace().find(|word| word.starts_with('/')));
    Ok(paths.filter(|path| !path.ends_with(':')).map(str::to_owned).collect())
}

/// Reads a file. Large binaries are stripped, because their debug information is many times their
/// size.
fn content(file: &Path) -> Result<Vec<u8>> {
    let bytes = fs::read(file).with_context(|| format!("cannot read {}", file.display()))?;
    if !bytes.starts_with(b"\x7fELF") || bytes.len() < 4 << 20 {
        return Ok(bytes);
    }
    let stripped = tempfile::NamedTempFile::new()?;
    output(Command::new("strip").arg("--strip-debug").arg("-o").arg(stripped.path()).arg(file))?;
    Ok(fs::read(stripped.path())?)
}
