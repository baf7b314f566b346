//! `bpf`: compiles the BPF programs of `agent-ebpf` into the object that the agent embeds.
//!
//! The object is kept in the repository, so that building the agent takes stable Rust alone. Whoever changes the programs compiles them
//! anew; `--check` sees to it that nobody forgets.

use std::{
    collections::BTreeMap,
    env, fs,
    path::{Path, PathBuf},
    process::Command,
};

use anyhow::{Context, Result, anyhow, bail, ensure};
use object::{
    File, Object as _, ObjectSection as _,
    build::elf::{Builder, SectionData},
    elf,
};

use crate::{
    run::{first_line, root, run, target_folder},
    setup,
    toolchain::{self, Compiler, TARGET},
};

/// Where the object is, and beside it what it was made from.
const FOLDER: &str = "agent/kernel/programs";
const OBJECT: &str = "baton-programs";
const MADE_FROM: &str = "made-from";

/// Options of `bpf`.
#[derive(clap::Args)]
pub struct Arguments {
    /// Only check that the BPF object is up to date.
    #[arg(long)]
    check: bool,
}

/// The verb.
pub fn verb(arguments: &Arguments) -> Result<()> {
    setup::ensure_toolchain()?;
    if arguments.check { check() } else { write() }
}

fn write() -> Result<()> {
    let folder = root().join(FOLDER);
    fs::create_dir_all(&folder)?;
    let object = compile("programs")?;
    fs::write(folder.join(OBJECT), &object)?;
    fs::write(folder.join(MADE_FROM), made_from()?)?;
    eprintln!("bpf: {FOLDER}/{OBJECT}, {} KiB", object.len() / 1_024);
    Ok(())
}

/// The same sources and toolchain give the same programs. With another toolchain only the sources are compared: its code differs, and does the
/// same.
pub fn check() -> Result<()> {
    let folder = root().join(FOLDER);
    let kept =
        fs::read_to_string(folder.join(MADE_FROM)).context("the BPF object is missing; run `cargo xtask bpf`")?;
    let now = made_from()?;
    let sources = |text: &str| text.lines().next().unwrap_or_default().to_owned();
    ensure!(
        sources(&kept) == sources(&now),
        "agent-ebpf has changed since its object was compiled; run `cargo xtask bpf`"
    );
    let compiled = compile("programs")?;
    if kept != now {
        println!("NOT RUN: the byte comparison of the BPF object, because a different toolchain compiled it:\n{kept}");
        return Ok(());
    }
    ensure!(
        without_types(&fs::read(folder.join(OBJECT))?)? == without_types(&compiled)?,
        "{FOLDER}/{OBJECT} does not match its sources; run `cargo xtask bpf`"
    );
    eprintln!("bpf: the object is up to date");
    Ok(())
}

/// The digest of the sources, then the toolchain.
fn made_from() -> Result<String> {
    let tree = root().join("agent-ebpf");
    let mut files = vec![tree.join("Cargo.toml")];
    collect(&tree.join("src"), &mut files)?;
    files.sort();
    let mut digest = Command::new("git");
    digest.current_dir(root()).arg("hash-object").arg("--").args(&files);
    let hashes = digest.output().context("cannot run git")?;
    ensure!(hashes.status.success(), "git hash-object failed: {}", String::from_utf8_lossy(&hashes.stderr));
    // One number for all: FNV-1a, which need not withstand anybody.
    let sum = hashes
        .stdout
        .iter()
        .fold(0xcbf2_9ce4_8422_2325_u64, |sum, byte| (sum ^ u64::from(*byte)).wrapping_mul(0x100_0000_01b3));
    let found = toolchain::find().map_err(|error| anyhow!(error))?;
    let compiler = match &found.compiler {
        Compiler::Ready(rustc) => first_line(Command::new(rustc).arg("--version")),
        Compiler::Nightly => first_line(Command::new("rustup").args(["run", "nightly", "rustc", "--version"])),
    };
    let linker = first_line(Command::new(&found.linker).arg("--version"));
    Ok(format!("sources {sum:016x}\n{}\n{}\n", compiler.unwrap_or_default(), linker.unwrap_or_default()))
}

fn collect(folder: &Path, files: &mut Vec<PathBuf>) -> Result<()> {
    for entry in fs::read_dir(folder)? {
        let path = entry?.path();
        if path.is_dir() { collect(&path, files)? } else { files.push(path) }
    }
    Ok(())
}

/// Writes a copy of an agent in which the embedded BPF object is replaced by one without the gate.
pub fn without_gate(agent: &std::path::Path, copy: &std::path::Path) -> Result<()> {
    let shipped = fs::read(root().join(FOLDER).join(OBJECT))?;
    let mut disabled = compile("programs,disable-gate")?;
    ensure!(disabled.len() <= shipped.len(), "the object without the gate does not fit into the agent");
    // An ELF file may end in padding.
    disabled.resize(shipped.len(), 0);
    let mut bytes = fs::read(agent).with_context(|| format!("cannot read {}", agent.display()))?;
    let at = bytes.windows(shipped.len()).position(|window| window == shipped);
    let at = at.context("the agent does not contain the current BPF object")?;
    bytes[at..at + shipped.len()].copy_from_slice(&disabled);
    fs::copy(agent, copy)
        .and_then(|_| fs::write(copy, bytes))
        .with_context(|| format!("cannot write {}", copy.display()))
}

/// Compiles the programs, and takes out of the object what only a debugger reads.
fn compile(features: &str) -> Result<Vec<u8>> {
    let found = toolchain::find().map_err(|error| anyhow!(error))?;
    let target = target_folder().join("bpf");
    let mut cargo = match &found.compiler {
        Compiler::Ready(rustc) => {
            let mut cargo = inner(env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
            cargo.env("RUSTC", rustc).arg("build");
            cargo
        }
        Compiler::Nightly => {
            let mut cargo = inner("rustup".into());
            cargo.args(["run", "nightly", "cargo", "build", "-Z", "build-std=core"]);
            cargo
        }
    };
    cargo
        .current_dir(root().join("agent-ebpf"))
        .args(["--release", "--bin", OBJECT, "--features", features, "--target", TARGET])
        // However the agent is optimised: bpf-linker does that for the programs, and old verifiers were tried with what it makes.
        .args(["--config", "profile.release.opt-level=3"])
        .args(["--config", "profile.release.lto=false", "--config", "profile.release.codegen-units=16"])
        .arg("--target-dir")
        .arg(&target)
        // aya-ebpf and our atomics need inline assembly on the BPF target, which is not stable yet.
        .env("RUSTC_BOOTSTRAP", "aya_ebpf,baton_ebpf")
        .env("CARGO_ENCODED_RUSTFLAGS", flags(&found.linker)?);
    run(&mut cargo).context("cannot compile the BPF programs; see the compiler output above")?;
    let object = target.join(TARGET).join("release").join(OBJECT);
    let bytes = fs::read(&object).with_context(|| format!("cannot read {}", object.display()))?;
    without_dwarf(&bytes)
}

/// The flags, in cargo's encoding. BTF comes from the full debug information; it names source files, which are the same on every machine.
fn flags(linker: &Path) -> Result<String> {
    let home = env::var_os("CARGO_HOME").map(PathBuf::from);
    let home = home.or_else(|| Some(PathBuf::from(env::var_os("HOME")?).join(".cargo"))).context("HOME is not set")?;
    let flags = [
        format!("-Clinker={}", linker.display()),
        "-Clink-arg=--btf".to_owned(),
        "-Cdebuginfo=2".to_owned(),
        "-Ctarget-cpu=v3".to_owned(),
        "-Cpanic=abort".to_owned(),
        format!("--remap-path-prefix={}=.", root().display()),
        format!("--remap-path-prefix={}=cargo", home.display()),
    ];
    Ok(flags.join("\u{1f}"))
}

/// An object without DWARF. The kernel reads BTF.
fn without_dwarf(bytes: &[u8]) -> Result<Vec<u8>> {
    let mut builder = Builder::read(bytes).context("cannot parse the compiled BPF object")?;
    let mut gone = Vec::new();
    for section in builder.sections.iter_mut() {
        let name = section.name.to_vec();
        if name.starts_with(b".debug") || name.starts_with(b".rel.debug") {
            section.delete = true;
            gone.push(name);
        }
    }
    if gone.is_empty() {
        bail!("the compiled BPF object has no debug information, so no BTF was generated");
    }
    // LLVM keeps the names of sections among those of symbols; the writer wants them apart.
    let names = builder.sections.add();
    names.name = b".shstrtab"[..].into();
    names.sh_type = elf::SHT_STRTAB;
    names.sh_addralign = 1;
    names.data = SectionData::SectionString;
    let mut stripped = Vec::new();
    builder.write(&mut stripped).context("cannot write the stripped BPF object")?;
    Ok(stripped)
}

/// The programs, maps and relocations of an object, by section. Its BTF is left out: bpf-linker numbers some types in another order from one
/// run to the next.
fn without_types(object: &[u8]) -> Result<BTreeMap<Vec<u8>, Vec<u8>>> {
    let object = File::parse(object).context("cannot parse the compiled BPF object")?;
    let mut sections = BTreeMap::new();
    for section in object.sections() {
        let name = section.name_bytes()?;
        if !name.starts_with(b".BTF") && !name.starts_with(b".rel.BTF") {
            sections.insert(name.to_vec(), section.data()?.to_vec());
        }
    }
    Ok(sections)
}

/// A command without the outer cargo's wishes, which are about another target (and, under clippy, another compiler).
fn inner(program: std::ffi::OsString) -> Command {
    let mut command = Command::new(program);
    for (name, _) in env::vars_os() {
        let text = name.to_string_lossy();
        let kept = text == "CARGO_HOME" || text.starts_with("CARGO_HTTP_") || text.starts_with("CARGO_NET_");
        let foreign = text.starts_with("CARGO") || text.starts_with("RUSTC") || text.starts_with("RUSTFLAGS");
        if (foreign && !kept) || text == "RUSTUP_TOOLCHAIN" || text == "TARGET" || text == "HOST" {
            command.env_remove(&name);
        }
    }
    command
}
