//! Kernels for guests, which are downloaded from Debian once, unpacked and cached.

use std::{
    fs::{self, File},
    io::Write,
    path::{Path, PathBuf},
    process::{Command, Stdio},
};

use anyhow::{Context, Result, bail};

use super::debian::Apt;

/// The available kernel series, each with the Debian release that ships it.
pub const SERIES: [(&str, &str); 3] = [("5.10", "bullseye"), ("6.1", "bookworm"), ("6.12", "trixie")];

/// Selects Debian's standard kernel. The others are cloud kernels, which are smaller and boot faster.
pub const WITH_ALL_DRIVERS: &str = "6.1-standard";

/// A kernel that QEMU can boot.
#[derive(Clone, Debug)]
pub struct Kernel {
    /// The series, such as `6.1`.
    pub series: String,
    /// The release, such as `6.1.0-56-cloud-amd64`.
    pub release: String,
    /// The uncompressed kernel. QEMU boots it through the PVH entry point in half the time that a
    /// compressed one takes.
    pub vmlinux: PathBuf,
    /// The directory of the kernel's modules.
    pub modules: PathBuf,
}

impl Kernel {
    /// Returns a kernel of the series from the cache. Downloads the newest one if none is cached or
    /// `refresh` is set.
    pub fn get(cache: &Path, series: &str, refresh: bool) -> Result<Self> {
        let (number, metapackage) = match series.strip_suffix("-standard") {
            Some(number) => (number, "linux-image-amd64"),
            None => (series, "linux-image-cloud-amd64"),
        };
        let Some((_, debian)) = SERIES.iter().find(|(known, _)| *known == number) else {
            let known = SERIES.map(|(known, _)| known).join(", ");
            bail!("unknown kernel series {series}; expected one of: {known}");
        };
        fs::create_dir_all(cache).with_context(|| format!("cannot create {}", cache.display()))?;
        // Concurrent runs share the cache, so one downloads while the others wait.
        let lock = cache.join("lock");
        let lock = File::create(&lock).with_context(|| format!("cannot open {}", lock.display()))?;
        lock.lock().context("cannot lock the kernel cache")?;
        let link = cache.join(series);
        if refresh || !link.exists() {
            fetch(cache, &link, debian, metapackage)
                .with_context(|| format!("cannot fetch kernel {series} from Debian {debian}"))?;
        }
        Self::open(&link, series)
    }

    /// Like [`Self::get`], with the cache in the target directory. Only an integration test knows its
    /// `CARGO_TARGET_TMPDIR`, so it passes that path.
    pub fn for_test(target_tmpdir: &str, series: &str) -> Result<Self> {
        let target = Path::new(target_tmpdir).parent().context("CARGO_TARGET_TMPDIR has no parent")?;
        Self::get(&target.join("vm"), series, false)
    }

    fn open(link: &Path, series: &str) -> Result<Self> {
        let dir = fs::canonicalize(link).with_context(|| format!("cannot read {}", link.display()))?;
        let release =
            dir.file_name().and_then(|n| n.to_str()).context("invalid directory name in the kernel cache")?.to_owned();
        let modules = dir.join("modules");
        Ok(Self { series: series.to_owned(), vmlinux: dir.join("vmlinux"), modules, release })
    }
}

/// Downloads a kernel into a directory named after its release, and atomically points `link` to it.
/// A guest that another run is starting keeps its existing directory.
#[expect(clippy::disallowed_methods, reason = "moves directories and a symbolic link")]
fn fetch(cache: &Path, link: &Path, debian: &str, metapackage: &str) -> Result<()> {
    eprintln!("vm: fetching the kernel of Debian {debian}");
    let work = tempfile::Builder::new().prefix("fetch-").tempdir_in(cache)?;
    let unpacked = Apt::new(work.path().to_owned(), debian)?.kernel(metapackage)?;
    let modules = ["lib/modules", "usr/lib/modules"].map(|path| unpacked.join(path));
    let modules = modules.iter().find(|path| path.exists()).context("the package has no modules")?;
    let release = fs::read_dir(modules)?.next().context("the package has no modules")??.file_name();
    let dir = cache.join(&release);
    if !dir.exists() {
        let image = unpacked.join("boot").join(format!("vmlinuz-{}", release.to_string_lossy()));
        let staging = work.path().join("made");
        fs::create_dir(&staging)?;
        let image = fs::read(&image).with_context(|| format!("cannot read {}", image.display()))?;
        fs::write(staging.join("vmlinux"), uncompressed(&image)?)?;
        fs::rename(modules.join(&release), staging.join("modules"))?;
        fs::rename(&staging, &dir)?;
    }
    let fresh = work.path().join("link");
    std::os::unix::fs::symlink(&release, &fresh)?;
    fs::rename(&fresh, link).with_context(|| format!("cannot create {}", link.display()))
}

/// Extracts the kernel from a bzImage (`payload_offset` and `payload_length` in
/// Documentation/arch/x86/boot.rst).
fn uncompressed(image: &[u8]) -> Result<Vec<u8>> {
    let word = |at: usize| {
        let bytes = image.get(at..at + 4).and_then(|bytes| <[u8; 4]>::try_from(bytes).ok());
        bytes.map(|bytes| u32::from_le_bytes(bytes) as usize)
    };
    let payload = (|| {
        (image.get(0x202..0x206)? != b"\0\0\0\0" && image.get(0x1fe..0x200)? == [0x55, 0xaa]).then_some(())?;
        let setup = match image.get(0x1f1)? {
            0 => 4,
            sectors => usize::from(*sectors),
        };
        let start = (setup + 1) * 512 + word(0x248)?;
        // Omit the last four bytes, the uncompressed size, which the decompressors reject.
        image.get(start..(start + word(0x24c)?).checked_sub(4)?)
    })();
    let payload = payload.context("the kernel is not a bzImage")?;
    let (program, arguments): (_, &[&str]) = match payload {
        [0x28, 0xb5, 0x2f, 0xfd, ..] => ("zstd", &["--decompress", "--stdout"]),
        [0xfd, b'7', b'z', b'X', ..] => ("xz", &["--decompress", "--stdout", "--single-stream"]),
        [0x02, 0x21, 0x4c, 0x18, ..] => ("lz4", &["--decompress", "--stdout"]),
        [0x1f, 0x8b, ..] => ("gzip", &["--decompress", "--stdout"]),
        _ => bail!("unknown kernel compression format: {:02x?}", payload.get(..4)),
    };
    let mut child = Command::new(program)
        .args(arguments)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .with_context(|| format!("cannot run `{program}`; `cargo xtask setup --vm` installs what guests need"))?;
    let mut input = child.stdin.take().context("the decompressor has no standard input")?;
    let output = std::thread::scope(|scope| {
        // If the decompressor exits early, its exit code reports the error.
        scope.spawn(move || input.write_all(payload).ok());
        child.wait_with_output()
    })?;
    if !output.status.success() || !output.stdout.starts_with(b"\x7fELF") {
        bail!("the kernel could not be unpacked by {program}");
    }
    Ok(output.stdout)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_image_and_unknown_series_are_rejected() {
        for bytes in [&[][..], &[0; 100], &[0xff; 4096]] {
            assert!(uncompressed(bytes).is_err());
        }
        let dir = tempfile::tempdir().unwrap();
        let error = Kernel::get(dir.path(), "2.4", false).unwrap_err();
        assert!(error.to_string().contains("6.12"));
    }
}
