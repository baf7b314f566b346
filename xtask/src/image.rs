//! `image`: builds a container image from a binary and this machine's C library, without a base image.
//!
//! The archive has the OCI layout, and also the manifest that older versions of Docker read.

use std::{
    fs,
    os::unix::fs::{PermissionsExt as _, symlink},
    path::{Path, PathBuf},
    process::Command,
};

use anyhow::{Context as _, Result};
use serde_json::{Value, json};

use crate::{
    package::VERSION,
    run::{find, output, root, run, target_dir},
    setup,
};

/// The public CAs. The machine's own bundle may also have private ones.
const CERTIFICATES: &str = "/usr/share/ca-certificates/mozilla";
/// The Debian packages whose files the image contains.
const CREDITED: [&str; 4] = ["libc6", "libgcc-s1", "busybox-static", "ca-certificates"];
/// The licenses to which their copyright files refer.
const LICENSES: &str = "/usr/share/common-licenses";
const MANIFEST: &str = "application/vnd.oci.image.manifest.v1+json";

/// Options of `image`.
#[derive(clap::Args)]
pub struct Arguments {
    /// The `baton` binary, built for this machine's architecture
    pub binary: PathBuf,
}

/// Builds the image, and returns the path of its archive.
pub fn build(binary: &Path) -> Result<PathBuf> {
    setup::ensure_for_image()?;
    let work = target_dir().join("package/image");
    if work.exists() {
        fs::remove_dir_all(&work)?;
    }
    fill(&work.join("root"), binary)?;
    let layer = work.join("layer");
    archive(&work.join("root"), &layer)?;
    let config = json!({
        "os": "linux",
        "architecture": if cfg!(target_arch = "x86_64") { "amd64" } else { "arm64" },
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

    let file = work.with_file_name(format!("baton-{VERSION}-{}.oci.tar", std::env::consts::ARCH));
    archive(&layout, &file)?;
    fs::remove_dir_all(&work)?;
    println!("{}", file.display());
    Ok(file)
}

fn name() -> String {
    format!("localhost/baton:{VERSION}")
}

/// Creates the image's files. BusyBox lets health checks and notify scripts use a shell.
fn fill(image: &Path, binary: &Path) -> Result<()> {
    let copy = |from: &Path, to: &str| -> Result<()> {
        let to = image.join(to.trim_start_matches('/'));
        fs::create_dir_all(to.parent().unwrap_or(image))?;
        fs::copy(from, to).map(drop).with_context(|| format!("cannot copy {} into the image", from.display()))
    };
    let busybox = find("busybox").context("cannot find `busybox`")?;
    for (program, to) in [(binary, "usr/bin/baton"), (&busybox, "bin/busybox")] {
        copy(program, to)?;
        // The command fails for a static program, which needs nothing.
        let libraries = Command::new("ldd").arg(program).output().context("cannot run `ldd`")?.stdout;
        for library in String::from_utf8(libraries)?.split_whitespace().filter(|word| word.starts_with('/')) {
            copy(Path::new(library), library)?;
        }
    }
    for applet in output(Command::new(&busybox).arg("--list"))?.lines().filter(|applet| *applet != "busybox") {
        symlink("busybox", image.join("bin").join(applet))?;
    }
    symlink("/bin/busybox", image.join("usr/bin/env"))?;
    for license in ["LICENSE-APACHE", "LICENSE-MIT"] {
        copy(&root().join(license), &format!("usr/share/doc/baton/{license}"))?;
    }
    for credit in CREDITED.map(|package| format!("/usr/share/doc/{package}/copyright")) {
        copy(Path::new(&credit), &credit)?;
    }
    for license in fs::read_dir(LICENSES)? {
        let path = license?.path();
        copy(&path, &path.to_string_lossy())?;
    }
    fs::write(image.join("usr/share/doc/SOURCES"), sources()?)?;
    for dir in ["etc/baton", "etc/ssl/certs", "run", "tmp", "var/lib/baton"] {
        fs::create_dir_all(image.join(dir))?;
    }
    // The builder's umask must not matter, because the agent refuses scripts in writable directories.
    run(Command::new("chmod").args(["-R", "go=rX"]).arg(image))?;
    fs::set_permissions(image.join("tmp"), fs::Permissions::from_mode(0o1777))?;
    fs::write(image.join("etc/passwd"), "root:x:0:0::/:/bin/sh\nnobody:x:65534:65534::/:/bin/false\n")?;
    fs::write(image.join("etc/group"), "root:x:0:\nnogroup:x:65534:\n")?;
    let mut certificates = Vec::new();
    for entry in fs::read_dir(CERTIFICATES)? {
        certificates.push(fs::read_to_string(entry?.path())?);
    }
    certificates.sort();
    Ok(fs::write(image.join("etc/ssl/certs/ca-certificates.crt"), certificates.concat())?)
}

/// Returns the text that says where the source of the Debian packages is.
fn sources() -> Result<String> {
    let format = "${Package}: https://snapshot.debian.org/package/${source:Package}/${source:Version}/\\n";
    let list = output(Command::new("dpkg-query").args(["--show", "--showformat", format]).args(CREDITED))?;
    Ok(format!("This image has unchanged files of these Debian packages. Their complete source is at:\n\n{list}\n"))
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
}
