//! `bpf`: compiles the BPF programs of `agent-ebpf` into the objects that the agent embeds.
//!
//! The objects are committed, so that building the agent needs only stable Rust. They must be
//! recompiled after every change to the programs, which `--check` verifies.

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
    run::{first_line, root, run, target_dir},
    setup,
    toolchain::{self, Compiler, TARGET},
};

/// The directory of the objects and of the file that records their sources and toolchain.
const OBJECT_DIR: &str = "agent/kernel/programs";
/// The object with the gate, the heartbeats and steering.
const DATAPATH: &str = "baton-programs";
/// The file, the binary target and the features of each object.
const OBJECTS: [(&str, &str, &str); 3] = [
    (DATAPATH, DATAPATH, "programs"),
    ("baton-programs-no-exchange", DATAPATH, "programs,no-exchange"),
    ("baton-tracker", "baton-tracker", "programs"),
];
const PROVENANCE_FILE: &str = "made-from";

/// Options of `bpf`.
#[derive(clap::Args)]
pub struct Arguments {
    /// Only check that the BPF object is up to date.
    #[arg(long)]
    check: bool,
}

pub fn execute(arguments: &Arguments) -> Result<()> {
    setup::ensure_toolchain()?;
    if arguments.check { check() } else { write() }
}

fn write() -> Result<()> {
    let dir = root().join(OBJECT_DIR);
    fs::create_dir_all(&dir)?;
    for (name, target, features) in OBJECTS {
        let object = compile(target, features)?;
        fs::write(dir.join(name), &object)?;
        eprintln!("bpf: {OBJECT_DIR}/{name}, {} KiB", object.len() / 1_024);
    }
    fs::write(dir.join(PROVENANCE_FILE), provenance()?)?;
    Ok(())
}

/// Checks that the object is up to date. The same sources and toolchain produce the same code.
/// Another toolchain produces different code, so only the source digest is compared then.
pub fn check() -> Result<()> {
    let dir = root().join(OBJECT_DIR);
    let kept =
        fs::read_to_string(dir.join(PROVENANCE_FILE)).context("the BPF object is missing; run `cargo xtask bpf`")?;
    let current = provenance()?;
    let sources = |text: &str| text.lines().next().unwrap_or_default().to_owned();
    ensure!(
        sources(&kept) == sources(&current),
        "agent-ebpf has changed since its object was compiled; run `cargo xtask bpf`"
    );
    let compiled = OBJECTS.iter().map(|(_, target, features)| compile(target, features)).collect::<Result<Vec<_>>>()?;
    if kept != current {
        eprintln!(
            "bpf: the digest of the sources matches; the bytes would differ, because the objects come from:\n{kept}"
        );
        return Ok(());
    }
    for ((name, ..), compiled) in OBJECTS.iter().zip(compiled) {
        ensure!(
            sections_without_btf(&fs::read(dir.join(name))?)? == sections_without_btf(&compiled)?,
            "{OBJECT_DIR}/{name} does not match its sources; run `cargo xtask bpf`"
        );
    }
    eprintln!("bpf: the objects are up to date");
    Ok(())
}

/// Returns the digest of the sources and the versions of the toolchain.
fn provenance() -> Result<String> {
    let tree = root().join("agent-ebpf");
    let mut files = vec![tree.join("Cargo.toml")];
    collect_files(&tree.join("src"), &mut files)?;
    files.sort();
    let mut digest = Command::new("git");
    digest.current_dir(root()).arg("hash-object").arg("--").args(&files);
    let hashes = digest.output().context("cannot run git")?;
    ensure!(hashes.status.success(), "git hash-object failed: {}", String::from_utf8_lossy(&hashes.stderr));
    // Combine the hashes with FNV-1a. The digest does not have to be collision-resistant.
    let sum = hashes
        .stdout
        .iter()
        .fold(0xcbf2_9ce4_8422_2325_u64, |sum, byte| (sum ^ u64::from(*byte)).wrapping_mul(0x100_0000_01b3));
    let found = toolchain::find().map_err(|error| anyhow!(error))?;
    let compiler = match &found.compiler {
        Compiler::Prebuilt(rustc) => first_line(Command::new(rustc).arg("--version")),
        Compiler::Nightly => first_line(Command::new("rustup").args(["run", "nightly", "rustc", "--version"])),
    };
    let linker = first_line(Command::new(&found.linker).arg("--version"));
    Ok(format!("sources {sum:016x}\n{}\n{}\n", compiler.unwrap_or_default(), linker.unwrap_or_default()))
}

fn collect_files(dir: &Path, files: &mut Vec<PathBuf>) -> Result<()> {
    for entry in fs::read_dir(dir)? {
        let path = entry?.path();
        if path.is_dir() { collect_files(&path, files)? } else { files.push(path) }
    }
    Ok(())
}

/// Writes a copy of an agent in which the embedded BPF object is replaced by one without the gate.
pub fn without_gate(agent: &std::path::Path, copy: &std::path::Path) -> Result<()> {
    let shipped = fs::read(root().join(OBJECT_DIR).join(DATAPATH))?;
    let mut disabled = compile(DATAPATH, "programs,disable-gate")?;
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

/// Compiles an object and strips its DWARF sections.
fn compile(name: &str, features: &str) -> Result<Vec<u8>> {
    let found = toolchain::find().map_err(|error| anyhow!(error))?;
    let target = target_dir().join("bpf");
    let mut cargo = match &found.compiler {
        Compiler::Prebuilt(rustc) => {
            let mut cargo = nested_cargo(env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
            cargo.env("RUSTC", rustc).arg("build");
            cargo
        }
        Compiler::Nightly => {
            let mut cargo = nested_cargo("rustup".into());
            cargo.args(["run", "nightly", "cargo", "build", "-Z", "build-std=core"]);
            cargo
        }
    };
    cargo
        .current_dir(root().join("agent-ebpf"))
        .args(["--locked", "--release", "--bin", name, "--features", features, "--target", TARGET])
        // Do not depend on the agent's release profile. bpf-linker optimizes the programs, and
        // older verifiers were tested with these settings.
        .args(["--config", "profile.release.opt-level=3"])
        .args(["--config", "profile.release.lto=false", "--config", "profile.release.codegen-units=16"])
        .arg("--target-dir")
        .arg(&target)
        // aya-ebpf and our atomics need inline assembly on the BPF target, which is not stable yet.
        .env("RUSTC_BOOTSTRAP", "aya_ebpf,baton_ebpf")
        .env("CARGO_ENCODED_RUSTFLAGS", flags(&found.linker)?);
    run(&mut cargo).context("cannot compile the BPF programs; see the compiler output above")?;
    let object = target.join(TARGET).join("release").join(name);
    let bytes = fs::read(&object).with_context(|| format!("cannot read {}", object.display()))?;
    strip_dwarf(&bytes)
}

/// Returns the value of `CARGO_ENCODED_RUSTFLAGS`. BTF is generated from full debug information and
/// contains source paths, so these are remapped to be the same on every machine.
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

/// Removes the DWARF sections, since the kernel reads only BTF.
fn strip_dwarf(bytes: &[u8]) -> Result<Vec<u8>> {
    let mut builder = Builder::read(bytes).context("cannot parse the compiled BPF object")?;
    let mut removed = Vec::new();
    for section in builder.sections.iter_mut() {
        let name = section.name.to_vec();
        if name.starts_with(b".debug") || name.starts_with(b".rel.debug") {
            section.delete = true;
            removed.push(name);
        }
    }
    if removed.is_empty() {
        bail!("the compiled BPF object has no debug information, so no BTF was generated");
    }
    // LLVM stores section names in the symbol string table, but the writer needs a separate table.
    let names = builder.sections.add();
    names.name = b".shstrtab"[..].into();
    names.sh_type = elf::SHT_STRTAB;
    names.sh_addralign = 1;
    names.data = SectionData::SectionString;
    let mut stripped = Vec::new();
    builder.write(&mut stripped).context("cannot write the stripped BPF object")?;
    Ok(stripped)
}

/// Returns the programs, maps and relocations of an object, by section. BTF is omitted, because
/// bpf-linker does not number types deterministically.
fn sections_without_btf(object: &[u8]) -> Result<BTreeMap<Vec<u8>, Vec<u8>>> {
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

/// Creates a command without the outer cargo's environment, which is meant for another target and,
/// under clippy, another compiler.
fn nested_cargo(program: std::ffi::OsString) -> Command {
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
