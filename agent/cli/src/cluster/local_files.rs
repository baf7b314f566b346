//! Code shared by `init` and `join`: the options that describe this machine, and validating and
//! writing the key and the configuration.

use std::{
    io::{self, Write as _},
    net::{SocketAddr, TcpListener},
    path::{Path, PathBuf},
    process::Command,
};

use super::super::{
    check, doctor,
    exit::{CliError, stderr_has_color},
};
use baton_config::{self as config, ClusterKey, Config};
use baton_host::signal_guard::SignalGuard;
use baton_host::supervisor::Supervisor;
use baton_import::keepalived::installed::Running;
use baton_joining::{
    files::{self, InstallOutcome},
    machine,
    message::{Hello, PROTOCOL},
};

/// Options that describe this machine.
#[derive(Debug, clap::Args)]
pub(super) struct LocalArgs {
    /// Member name of this machine [default: detected from its backplane addresses]
    #[arg(long = "as", value_name = "NAME")]
    pub machine: Option<String>,
    /// Client-facing interface of this machine (repeatable) [default: the one in the VIPs' subnet]
    #[arg(long = "interface", visible_alias = "front", value_name = "INTERFACE")]
    pub interfaces: Vec<String>,
    /// Set a key in this machine's [this] section, such as metrics=10.9.0.2:9420 (repeatable)
    #[arg(long = "set", value_name = "KEY=VALUE", value_parser = parse_setting)]
    settings: Vec<(String, String)>,
    /// Let other members change this machine's configuration and key. Anyone who has the admin
    /// key, or the cluster key if there is none, can then run programs on it as root
    #[arg(long)]
    pub accept_changes: bool,
}

fn parse_setting(text: &str) -> Result<(String, String), String> {
    let (key, value) = text.split_once('=').ok_or("expected KEY=VALUE, such as metrics=10.9.0.2:9420")?;
    Ok((key.to_owned(), value.to_owned()))
}

impl LocalArgs {
    /// Returns whether an option other than `--accept-changes` was given.
    pub fn is_given(&self) -> bool {
        self.machine.is_some() || !self.interfaces.is_empty() || !self.settings.is_empty()
    }

    /// Returns the keys to set in `[this]`.
    pub fn settings(&self) -> Vec<(String, String)> {
        let accept = self.accept_changes.then(|| ("accept_changes".to_owned(), "true".to_owned()));
        self.settings.iter().cloned().chain(accept).collect()
    }

    /// Builds the message in which this machine introduces itself.
    pub fn hello(&self, file: &Path) -> Result<Hello, CliError> {
        Ok(Hello {
            protocol: PROTOCOL,
            keepalived: None,
            claim: machine::claim_id(file),
            name: self.machine.clone(),
            client_interfaces: self.interfaces.clone(),
            interfaces: machine::local_interfaces().map_err(|error| CliError::Agent(error.into()))?,
        })
    }
}

/// A configuration and a key that were validated together.
pub(super) struct ClusterFiles {
    /// The text of the key file.
    pub key: String,
    /// The text of the configuration.
    pub configuration: String,
    /// The parsed configuration.
    pub config: Config,
    key_file: PathBuf,
    /// The path and the text of the admin key.
    admin_key: Option<(PathBuf, String)>,
}

/// Validates a configuration and a key as `baton check` does, without writing anything.
pub(super) fn validate(
    file: &Path,
    configuration: String,
    name: &str,
    key: &str,
    admin_key: Option<String>,
) -> Result<ClusterFiles, CliError> {
    let parsed = ClusterKey::from_text(key)
        .map_err(|error| CliError::Failed(format!("the first member sent an invalid cluster key: {error}")))?;
    let config = config::check_text(file, &configuration, Some(name), &parsed, baton_resources::parsers())?.config;
    let key_file = config::key_file_of(file, &configuration).unwrap_or_else(|| file.with_file_name("cluster.key"));
    let admin_key = admin_key
        .as_deref()
        .map(ClusterKey::from_text)
        .transpose()
        .map_err(|error| CliError::Failed(format!("the first member sent an invalid admin key: {error}")))?;
    let admin_key = config.admin_key_path(file).zip(admin_key.map(|key| key.to_text()));
    // The key is serialized again, so that a peer cannot choose the contents of the file.
    Ok(ClusterFiles { key: parsed.to_text(), configuration, config, key_file, admin_key })
}

/// Fails if the `metrics` address, which comes from the first member, is not a local address.
pub(super) fn check_metrics_address(config: &Config) -> Result<(), CliError> {
    let Some(address) = config.this.metrics else { return Ok(()) };
    match TcpListener::bind(SocketAddr::new(address.ip(), 0)) {
        Err(error) if error.kind() == io::ErrorKind::AddrNotAvailable => Err(CliError::Usage(format!(
            "`metrics` is {address} on the first member, but this machine does not have that address; add \
             `--set metrics=ADDRESS:{}` with a local address",
            address.port()
        ))),
        _ => Ok(()),
    }
}

/// Writes the key and the configuration. If one cannot be written, the other is rolled back.
pub(super) fn write(file: &Path, cluster_files: &ClusterFiles, force: bool) -> Result<(), CliError> {
    // The configuration is written last, because systemd starts the agent only if it exists.
    let mut files = vec![(cluster_files.key_file.as_path(), &cluster_files.key)];
    files.extend(cluster_files.admin_key.iter().map(|(path, text)| (path.as_path(), text)));
    files.push((file, &cluster_files.configuration));
    for (path, text) in &files {
        files::check_install(path, text.as_bytes(), force)?;
    }
    let undisturbed = SignalGuard::ignore_termination();
    let mut done = Vec::new();
    for (path, text) in files {
        match files::install(path, text.as_bytes(), 0o600, force) {
            Ok(placed) => done.push((path, placed)),
            Err(error) => {
                for (path, placed) in &done {
                    if let Err(error) = files::undo(path, placed) {
                        eprintln!("baton: cannot undo the change to {}: {error}", path.display());
                    }
                }
                return Err(error.into());
            }
        }
    }
    drop(undisturbed);
    for (path, placed) in done {
        let path = path.display();
        match placed {
            InstallOutcome::New => writeln!(io::stdout().lock(), "wrote {path}")?,
            InstallOutcome::Unchanged => writeln!(io::stdout().lock(), "{path} is already up to date")?,
            InstallOutcome::Replaced(old) => {
                writeln!(io::stdout().lock(), "wrote {path}; the previous file was saved as {}", old.display())?
            }
        }
    }
    Ok(())
}

/// Prints the problems that the fast checks of `baton check` and `baton doctor` find on this
/// machine.
pub(super) fn report_problems(file: &Path) -> Result<(), CliError> {
    let loaded = config::load(file, None, baton_resources::parsers())?;
    if let Some(warnings) = &loaded.warnings {
        eprint!("{}", warnings.render(stderr_has_color()));
    }
    check::report_local_problems(file, &loaded.config);
    if loaded.config.shared.migrate_from.is_none()
        && let Some((_, vip)) = Running::with_vip_of(&loaded.config.shared)
    {
        eprintln!(
            "warning: keepalived is running with the same VIP {vip}. Stop it before you start Baton, or start as a \
             trial: set `migrate_from = \"keepalived\"` in [cluster] on all members"
        );
    }
    doctor::print_problems(&loaded.config, file)?;
    Ok(())
}

/// Mentions `accept_changes` if this machine has not opted in.
pub(super) fn offer_changes(file: &Path) -> Result<(), CliError> {
    let this = config::load(file, None, baton_resources::parsers())?.config.this;
    if !this.accept_changes && this.managed_by.is_none() {
        let text = "To change all members with `baton config apply`, set `accept_changes = true` in [this] on each \
                    (see docs/concepts/security.md).";
        writeln!(io::stdout().lock(), "{text}")?;
    }
    Ok(())
}

/// Returns the shipped systemd unit that runs an agent with this file, if there is one.
pub(crate) fn unit_of(file: &Path) -> Option<String> {
    let (file, default) = (std::path::absolute(file).ok()?, Path::new(config::CONFIG_FILE));
    if file == default {
        return Some("baton".to_owned());
    }
    let instance = file.parent()?.file_name()?.to_str()?;
    let is_valid = instance.chars().all(|c| c.is_ascii_alphanumeric() || "-_.".contains(c));
    (is_valid && file == default.with_file_name(instance).join(default.file_name()?))
        .then(|| format!("baton@{instance}"))
}

/// Enables and starts the agent's unit. Unlike a D-Bus client, `systemctl` also works without a bus daemon.
pub(super) fn start_agent(file: &Path, unit: &str) -> Result<(), CliError> {
    if Command::new("systemctl").args(["enable", "--now", unit]).status().is_ok_and(|status| status.success()) {
        return Ok(());
    }
    Err(CliError::Failed(format!("this machine has joined, but its agent did not start; run: {}", start_command(file))))
}

/// Returns the shell command that starts the agent.
pub(super) fn start_command(file: &Path) -> String {
    let supervisor = Supervisor::current();
    if supervisor != Supervisor::Systemd {
        return format!("{} (or start the container in another way)", supervisor.start_command());
    }
    if let Some(unit) = unit_of(file) {
        return format!("systemctl enable --now {unit}");
    }
    format!("baton agent --config {}", file.display())
}

/// Returns whether a file does not exist. Other errors return `false`, so that reading the file
/// reports them.
pub(super) fn is_missing(file: &Path) -> bool {
    std::fs::symlink_metadata(file).is_err_and(|error| error.kind() == io::ErrorKind::NotFound)
}

/// Reads a key, or generates one if the file does not exist.
pub(super) fn key_at(file: PathBuf) -> Result<ClusterKey, config::KeyError> {
    if is_missing(&file) { ClusterKey::random() } else { ClusterKey::read(&file) }
}
