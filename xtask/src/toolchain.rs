//! Finds the BPF toolchain: a compiler with `core` for the BPF target, and bpf-linker.
//!
//! `cargo xtask setup` installs what is missing.

use std::{
    env,
    path::{Path, PathBuf},
    process::Command,
};

/// The target triple of the BPF programs.
pub const TARGET: &str = "bpfel-unknown-none";

/// A compiler for the BPF target.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Compiler {
    /// A compiler with a prebuilt `core` for the target: Debian's rustc-web with
    /// libstd-rust-web-dev-bpf.
    Prebuilt(PathBuf),
    /// A rustup nightly with rust-src, which builds `core` itself.
    Nightly,
}

#[derive(Clone, Debug)]
pub struct Toolchain {
    pub compiler: Compiler,
    /// The path of bpf-linker.
    pub linker: PathBuf,
}

/// Finds the compiler and the linker. The error names the missing one.
pub fn find() -> Result<Toolchain, String> {
    let compiler = compiler().ok_or(
        "no Rust compiler for BPF was found (Debian's rustc-web and libstd-rust-web-dev-bpf, or a rustup nightly \
             with rust-src); run `cargo xtask setup`",
    )?;
    let linker = linker().ok_or("bpf-linker is not in PATH or cargo's bin directory; run `cargo xtask setup`")?;
    Ok(Toolchain { compiler, linker })
}

/// Finds the compiler. `BATON_BPF_TOOLCHAIN` can restrict the choice to `debian` or `nightly`.
pub fn compiler() -> Option<Compiler> {
    let preference = env::var("BATON_BPF_TOOLCHAIN").unwrap_or_default();
    let debian = PathBuf::from("/usr/bin/rustc");
    if preference != "nightly" && has_core(&debian) {
        return Some(Compiler::Prebuilt(debian));
    }
    (preference != "debian" && nightly_has_source()).then_some(Compiler::Nightly)
}

/// Finds bpf-linker.
pub fn linker() -> Option<PathBuf> {
    let cargo_home = env::var_os("CARGO_HOME")
        .map(PathBuf::from)
        .or_else(|| env::var_os("HOME").map(|home| Path::new(&home).join(".cargo")));
    let path = env::var_os("PATH").unwrap_or_default();
    env::split_paths(&path)
        .chain(cargo_home.map(|home| home.join("bin")))
        .map(|dir| dir.join("bpf-linker"))
        .find(|file| file.is_file())
}

fn has_core(rustc: &Path) -> bool {
    let Some(dir) = stdout_of(Command::new(rustc).args(["--print", "target-libdir", "--target", TARGET])) else {
        return false;
    };
    std::fs::read_dir(dir)
        .is_ok_and(|files| files.flatten().any(|file| file.file_name().to_string_lossy().starts_with("libcore-")))
}

fn nightly_has_source() -> bool {
    stdout_of(Command::new("rustup").args(["run", "nightly", "rustc", "--print", "sysroot"]))
        .is_some_and(|sysroot| Path::new(&sysroot).join("lib/rustlib/src/rust/library/core").is_dir())
}

fn stdout_of(command: &mut Command) -> Option<String> {
    // The outer cargo's toolchain must not override the compiler that is being queried.
    command.env_remove("RUSTUP_TOOLCHAIN");
    let output = command.output().ok()?;
    output.status.success().then(|| String::from_utf8_lossy(&output.stdout).trim().to_owned())
}
