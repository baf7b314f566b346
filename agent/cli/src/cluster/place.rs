//! What `init` and `join` have in common: this machine's own part, and files that are checked before they are written.

use std::{
    io::{self, Write as _},
    net::{SocketAddr, TcpListener},
    path::{Path, PathBuf},
};

use super::super::{
    check, doctor,
    exit::{Failure, colour},
};
use baton_config::{self as config, ClusterKey, Config};
use baton_joining::{
    devices,
    files::{self, Placed, Undisturbed},
    message::{Hello, PROTOCOL},
};

/// What is this machine's own.
#[derive(Debug, clap::Args)]
pub(super) struct Own {
    /// Member name of this machine [default: detected from its backplane addresses]
    #[arg(long = "as", value_name = "NAME")]
    pub machine: Option<String>,
    /// Client-facing interface of this machine (repeatable) [default: the one in the VIPs' subnet]
    #[arg(long = "interface", visible_alias = "front", value_name = "INTERFACE")]
    pub front: Vec<String>,
    /// Set a key in this machine's [this] section, such as metrics=10.9.0.2:9420 (repeatable)
    #[arg(long = "set", value_name = "KEY=VALUE", value_parser = setting)]
    pub settings: Vec<(String, String)>,
}

fn setting(text: &str) -> Result<(String, String), String> {
    let (key, value) = text.split_once('=').ok_or("expected KEY=VALUE, such as metrics=10.9.0.2:9420")?;
    Ok((key.to_owned(), value.to_owned()))
}

impl Own {
    /// Whether any of it was given.
    pub fn given(&self) -> bool {
        self.machine.is_some() || !self.front.is_empty() || !self.settings.is_empty()
    }

    /// What this machine says of itself.
    pub fn hello(&self, file: &Path) -> Result<Hello, Failure> {
        Ok(Hello {
            protocol: PROTOCOL,
            claim: devices::claim(file),
            name: self.machine.clone(),
            front: self.front.clone(),
            devices: devices::here().map_err(|error| Failure::Agent(error.into()))?,
        })
    }
}

/// A configuration and a key that fit together.
pub(super) struct Texts {
    /// The text of the key file.
    pub key: String,
    /// The text of the configuration.
    pub configuration: String,
    /// What it says.
    pub config: Config,
    key_file: PathBuf,
}

/// Checks them as `baton check` does, before anything is written.
pub(super) fn checked(file: &Path, configuration: String, name: &str, key: &str) -> Result<Texts, Failure> {
    let parsed = ClusterKey::from_text(key)
        .map_err(|what| Failure::Undone(format!("the first member sent an invalid cluster key: {what}")))?;
    let config = config::check_text(file, &configuration, Some(name), &parsed)?.config;
    let key_file = config::key_file_of(file, &configuration).unwrap_or_else(|| file.with_file_name("cluster.key"));
    // Not as it came: a file of another's choice may be written nowhere.
    Ok(Texts { key: parsed.to_text(), configuration, config, key_file })
}

/// The first machine's own address for metrics is of no use elsewhere.
pub(super) fn metrics(config: &Config) -> Result<(), Failure> {
    let Some(address) = config.this.metrics else { return Ok(()) };
    match TcpListener::bind(SocketAddr::new(address.ip(), 0)) {
        Err(error) if error.kind() == io::ErrorKind::AddrNotAvailable => Err(Failure::Wrong(format!(
            "`metrics` is {address} on the first member, but this machine does not have that address; add \
             `--set metrics=ADDRESS:{}` with a local address",
            address.port()
        ))),
        _ => Ok(()),
    }
}

/// Writes both, or neither.
pub(super) fn write(file: &Path, texts: &Texts, force: bool) -> Result<(), Failure> {
    // The configuration last: systemd starts no agent without it.
    let files = [(texts.key_file.as_path(), &texts.key), (file, &texts.configuration)];
    for (path, text) in files {
        files::may_place(path, text.as_bytes(), force)?;
    }
    let undisturbed = Undisturbed::begin();
    let mut done = Vec::new();
    for (path, text) in files {
        match files::place(path, text.as_bytes(), 0o600, force) {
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
            Placed::New => writeln!(io::stdout().lock(), "wrote {path}")?,
            Placed::Same => writeln!(io::stdout().lock(), "{path} is already up to date")?,
            Placed::Replaced(old) => {
                writeln!(io::stdout().lock(), "wrote {path}; the previous file was saved as {}", old.display())?
            }
        }
    }
    Ok(())
}

/// Says what stands in the agent's way on this machine: the part of `baton check` and `baton doctor` that takes no time.
pub(super) fn examine(file: &Path) -> Result<(), Failure> {
    let loaded = config::load(file, None)?;
    if let Some(warnings) = &loaded.warnings {
        eprint!("{}", warnings.render(colour()));
    }
    check::here(file, &loaded.config);
    doctor::complain(&loaded.config)?;
    Ok(())
}

/// How the agent is started.
pub(super) fn start(file: &Path) -> String {
    if file == Path::new(config::CONFIG_FILE) {
        return "systemctl enable --now baton".to_owned();
    }
    format!("baton agent --config {}", file.display())
}
