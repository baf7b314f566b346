//! `image`: builds a container image from a binary and a few of Debian's files, without a base image.
//!
//! The archive has the OCI layout, and also the manifest that older versions of Docker read.

use std::{
    fmt::Write as _,
    fs,
    os::unix::fs::{PermissionsExt as _, symlink},
    path::{Path, PathBuf},
    process::Command,
};

use anyhow::{Context as _, Result};
use serde_json::{Value, json};

use crate::{
    debian, licenses,
    package::{Arch, VERSION},
    run::{output, root, run, target_dir},
    setup,
};

/// Its C library is at least as new as that of any machine that builds the binary.
const SUITE: &str = "trixie";
/// The Debian packages whose files the image contains.
const PACKAGES: [&str; 5] = ["libc6", "libgcc-s1", "busybox-static", "ca-certificates", "base-files"];
/// The beginnings of the names of the libraries that a Rust program may need.
const LIBRARIES: [&str; 8] =
    ["ld-linux", "libc.so", "libdl.so", "libgcc_s.so", "libm.so", "libpthread.so", "librt.so", "libutil.so"];
const MANIFEST: &str = "application/vnd.oci.image.manifest.v1+json";

/// Options of `image`.
#[derive(clap::Args)]
pub struct Arguments {
    /// The `baton` binary
    pub binary: PathBuf,
    /// CPU architecture of that binary
    #[arg(long, value_enum, default_value_t)]
    pub arch: Arch,
}

/// Builds the image, and returns the path of its archive.
pub fn build(binary: &Path, arch: Arch) -> Result<PathBuf> {
    setup::ensure_for_image()?;
    let work = std::path::absolute(target_dir().join("package/image"))?;
    if work.exists() {
        fs::remove_dir_all(&work)?;
    }
    fill(&work, binary, arch)?;
    let layer = work.join("layer");
    archive(&work.join("root"), &layer)?;
    let config = json!({
        "os": "linux",
        "architecture": arch.debian_name(),
        "rootfs": { "type": "layers", "diff_ids": [format!("sha256:{}", sha256(&layer)?)] },
        "config": {
            "Entrypoint": ["/usr/bin/baton"],
            "Cmd": ["agent"],
            "Env": ["PATH=/usr/bin:/bin", "BATON_CONTAINER=1"],
            "Labels": { "org.opencontainers.image.title": "Baton", "org.opencontainers.image.version": VERSION },
        },
    });
    run(Command::new("gzip").args(["--best", "--no-name"]).arg(&layer))?;

    let layout = work.join("layout");
    let layer = add_blob(&layout, "application/vnd.oci.image.layer.v1.tar+gzip", fs::read(work.join("layer.gz"))?)?;
    let config = add_blob(&layout, "application/vnd.oci.image.config.v1+json", config.to_string())?;
    let manifest =
        json!({ "schemaVersion": 2, "mediaType": MANIFEST, "config": config.descriptor, "layers": [layer.descriptor] });
    let mut manifest = add_blob(&layout, MANIFEST, manifest.to_string())?.descriptor;
    manifest["annotations"] =
        json!({ "org.opencontainers.image.ref.name": name(), "io.containerd.image.name": name() });
    let for_docker = json!([{ "Config": config.path, "RepoTags": [name()], "Layers": [layer.path] }]);
    fs::write(layout.join("manifest.json"), for_docker.to_string())?;
    fs::write(layout.join("index.json"), json!({ "schemaVersion": 2, "manifests": [manifest] }).to_string())?;
    fs::write(layout.join("oci-layout"), json!({ "imageLayoutVersion": "1.0.0" }).to_string())?;

    let file = work.with_file_name(format!("baton-{VERSION}-{}.oci.tar", arch.name()));
    archive(&layout, &file)?;
    fs::remove_dir_all(&work)?;
    println!("{}", file.display());
    Ok(file)
}

fn name() -> String {
    format!("localhost/baton:{VERSION}")
}

/// Creates the image's files in the subdirectory `root`. BusyBox lets health checks and notify scripts use a shell.
fn fill(work: &Path, binary: &Path, arch: Arch) -> Result<()> {
    let sources = debian::unpack(&work.join("debian"), SUITE, arch, &PACKAGES)?;
    let (debian, image) = (work.join("debian/root"), &work.join("root"));
    let copy = |from: &Path, to: &str| -> Result<()> {
        let to = image.join(to);
        fs::create_dir_all(to.parent().unwrap_or(image))?;
        fs::copy(from, to).map(drop).with_context(|| format!("cannot copy {} into the image", from.display()))
    };
    let copy_from_debian = |dir: &str, is_wanted: &dyn Fn(&str) -> bool| -> Result<()> {
        for entry in fs::read_dir(debian.join(dir))? {
            let name = entry?.file_name().to_string_lossy().into_owned();
            if is_wanted(&name) {
                copy(&debian.join(dir).join(&name), &format!("{dir}/{name}"))?;
            }
        }
        Ok(())
    };
    copy(binary, "usr/bin/baton")?;
    let libraries = format!("usr/lib/{}-linux-gnu", arch.name());
    copy_from_debian(&libraries, &|name| LIBRARIES.iter().any(|library| name.starts_with(library)))?;
    // Programs expect the loader directly in one of these.
    for dir in ["lib", "lib64"] {
        symlink(&libraries, image.join(dir))?;
    }
    copy(&debian.join("usr/bin/busybox"), "bin/busybox")?;
    // Only a program for this machine can list its commands.
    let native = work.join(if arch == Arch::default() { "debian" } else { "native" });
    if !native.exists() {
        debian::unpack(&native, SUITE, Arch::default(), &["busybox-static"])?;
    }
    let applets = output(Command::new(native.join("root/usr/bin/busybox")).arg("--list"))?;
    for applet in applets.lines().filter(|applet| *applet != "busybox") {
        symlink("busybox", image.join("bin").join(applet))?;
    }
    symlink("/bin/busybox", image.join("usr/bin/env"))?;
    for license in ["LICENSE-APACHE", "LICENSE-MIT"] {
        copy(&root().join(license), &format!("usr/share/doc/baton/{license}"))?;
    }
    fs::write(image.join("usr/share/doc/baton").join(licenses::FILE), licenses::text(arch)?)?;
    copy_from_debian("usr/share/common-licenses", &|_| true)?;
    let mut credits =
        "This image has unchanged files of these Debian packages. Their complete source is at:\n\n".to_owned();
    for package in PACKAGES {
        copy_from_debian(&format!("usr/share/doc/{package}"), &|name| name == "copyright")?;
        writeln!(credits, "{package}: {}", sources.get(package).with_context(|| format!("apt omitted {package}"))?)?;
    }
    fs::write(image.join("usr/share/doc/SOURCES"), credits)?;
    for dir in ["etc/baton", "etc/ssl/certs", "run", "tmp", "var/lib/baton"] {
        fs::create_dir_all(image.join(dir))?;
    }
    // The builder's umask must not matter, because the agent refuses scripts in writable directories.
    run(Command::new("chmod").args(["-R", "go=rX"]).arg(image))?;
    fs::set_permissions(image.join("tmp"), fs::Permissions::from_mode(0o1777))?;
    fs::write(image.join("etc/passwd"), "root:x:0:0::/:/bin/sh\nnobody:x:65534:65534::/:/bin/false\n")?;
    fs::write(image.join("etc/group"), "root:x:0:\nnogroup:x:65534:\n")?;
    let mut certificates = Vec::new();
    for entry in fs::read_dir(debian.join("usr/share/ca-certificates/mozilla"))? {
        certificates.push(fs::read_to_string(entry?.path())?);
    }
    certificates.sort();
    Ok(fs::write(image.join("etc/ssl/certs/ca-certificates.crt"), certificates.concat())?)
}

/// The same files always give the same archive, whoever builds it.
fn archive(dir: &Path, file: &Path) -> Result<()> {
    let mut tar = Command::new("tar");
    tar.args(["--create", "--sort=name", "--mtime=@0", "--owner=0", "--group=0", "--numeric-owner", "--file"]);
    run(tar.arg(file).arg("--directory").arg(dir).arg("."))
}

struct Blob {
    descriptor: Value,
    path: String,
}

fn add_blob(layout: &Path, media_type: &str, contents: impl AsRef<[u8]>) -> Result<Blob> {
    let unnamed = layout.with_file_name("blob");
    fs::write(&unnamed, contents)?;
    let digest = sha256(&unnamed)?;
    let path = format!("blobs/sha256/{digest}");
    fs::create_dir_all(layout.join("blobs/sha256"))?;
    let size = fs::copy(&unnamed, layout.join(&path))?;
    Ok(Blob {
        descriptor: json!({ "mediaType": media_type, "digest": format!("sha256:{digest}"), "size": size }),
        path,
    })
}

fn sha256(file: &Path) -> Result<String> {
    Ok(output(Command::new("sha256sum").stdin(fs::File::open(file)?))?.chars().take(64).collect())
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_shipped_files_name_the_image_of_this_version() {
        for text in [
            include_str!("../../config/container/compose.yaml"),
            include_str!("../../config/container/static-pod.yaml"),
        ] {
            assert!(text.contains(&format!("image: {}\n", super::name())));
        }
    }

    /// The runtime's default profile forbids mounting the BPF filesystem.
    #[test]
    fn the_static_pod_is_unconfined_in_old_and_new_kubernetes() {
        let pod = include_str!("../../config/container/static-pod.yaml");
        let (metadata, container) = pod.split_once("  containers:\n    - name: baton\n").unwrap();
        assert!(metadata.contains("\n    container.apparmor.security.beta.kubernetes.io/baton: unconfined\n"));
        assert!(container.contains("\n        appArmorProfile:\n          type: Unconfined\n"));
    }
}
