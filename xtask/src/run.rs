//! Runs external commands. Each one is logged to standard error, and errors include its command
//! line.

use std::{
    env,
    ffi::{OsStr, OsString},
    io,
    os::unix::process::CommandExt,
    path::{Path, PathBuf},
    process::{Command, Stdio},
};

use anyhow::{Context, Result, bail};

/// Returns the workspace root. The value at run time is preferred, because the directory may have
/// moved since the build.
pub fn root() -> PathBuf {
    let manifest_dir = env::var_os("CARGO_MANIFEST_DIR").unwrap_or_else(|| env!("CARGO_MANIFEST_DIR").into());
    Path::new(&manifest_dir).parent().map_or_else(|| PathBuf::from("."), Path::to_owned)
}

/// Returns cargo's target directory.
pub fn target_dir() -> PathBuf {
    env::var_os("CARGO_TARGET_DIR").map_or_else(|| root().join("target"), PathBuf::from)
}

/// Returns the output directory of the release profile.
pub fn release_dir() -> PathBuf {
    target_dir().join("release")
}

/// Returns the agent that `BATON_BIN` selects in place of a new build.
pub fn chosen_agent() -> io::Result<Option<PathBuf>> {
    env::var_os("BATON_BIN").map(std::path::absolute).transpose()
}

/// Creates a cargo command, such as `build` or `nextest run`, that uses exactly the versions in
/// Cargo.lock.
pub fn cargo(subcommand: &str) -> Command {
    let mut cargo = cargo_tool(subcommand);
    cargo.arg("--locked");
    cargo
}

/// Creates a cargo command that has no `--locked` option.
pub fn cargo_tool(subcommand: &str) -> Command {
    let mut cargo = without_outer_cargo_env(Command::new(cargo_program()));
    cargo.args(subcommand.split(' '));
    cargo
}

/// Like [`cargo`], but with the lowest CPU priority.
pub fn cargo_low_priority(subcommand: &str) -> Command {
    let mut nice = Command::new("nice");
    nice.args(["-n", "19"]).arg(cargo_program()).args([subcommand, "--locked"]);
    without_outer_cargo_env(nice)
}

fn cargo_program() -> OsString {
    env::var_os("CARGO").unwrap_or_else(|| "cargo".into())
}

/// Makes a command run in the workspace root, without the package variables of the outer cargo.
fn without_outer_cargo_env(mut command: Command) -> Command {
    command.current_dir(root());
    // Build scripts such as ring's rerun when these variables change. Manual builds and xtask
    // builds would then invalidate each other.
    let of_this_package = |name: &str| name.starts_with("CARGO_PKG_") || name.starts_with("CARGO_MANIFEST_");
    for (name, _) in env::vars_os().filter(|(name, _)| name.to_str().is_some_and(of_this_package)) {
        command.env_remove(name);
    }
    command
}

/// Logs and runs a command, with inherited output.
pub fn run(command: &mut Command) -> Result<()> {
    log_command(command);
    let status = command.status().with_context(|| format!("cannot run {}", format_command(command)))?;
    if !status.success() {
        bail!("{} failed ({status})", format_command(command));
    }
    Ok(())
}

/// Logs a command and replaces this process with it.
pub fn exec(command: &mut Command) -> Result<()> {
    log_command(command);
    Err(command.exec()).with_context(|| format!("cannot run {}", format_command(command)))
}

/// Runs a command without output and returns whether it succeeded.
pub fn succeeds(command: &mut Command) -> bool {
    command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null()).status().is_ok_and(|s| s.success())
}

/// Returns the first line of a command's output, if the command succeeds.
pub fn first_line(command: &mut Command) -> Option<String> {
    let output = command.stdin(Stdio::null()).stderr(Stdio::null()).output().ok()?;
    let text = String::from_utf8_lossy(&output.stdout).lines().next().unwrap_or_default().to_owned();
    output.status.success().then_some(text)
}

/// Finds an executable in `PATH`, in the sbin directories or in cargo's bin directory.
pub fn find(program: &str) -> Option<PathBuf> {
    let path = env::var_os("PATH").unwrap_or_default();
    let cargo = env::var_os("CARGO_HOME").map(PathBuf::from);
    let cargo = cargo.or_else(|| Some(PathBuf::from(env::var_os("HOME")?).join(".cargo")));
    let further = ["/usr/sbin", "/sbin", "/usr/local/sbin"].map(PathBuf::from);
    let search_dirs = env::split_paths(&path).chain(further).chain(cargo.map(|c| c.join("bin")));
    search_dirs.map(|dir| dir.join(program)).find(|file| file.is_file())
}

fn log_command(command: &Command) {
    eprintln!("+ {}", format_command(command));
}

fn format_command(command: &Command) -> String {
    let arguments = std::iter::once(command.get_program()).chain(command.get_args());
    arguments.map(OsStr::to_string_lossy).collect::<Vec<_>>().join(" ")
}

/// Runs a command that must succeed, and returns its standard output.
pub fn output(command: &mut Command) -> Result<String> {
    let output = command.output().with_context(|| format!("cannot run {command:?}"))?;
    anyhow::ensure!(output.status.success(), "{command:?} failed: {}", String::from_utf8_lossy(&output.stderr));
    Ok(String::from_utf8(output.stdout)?)
}
