//! `baton report`: creates a support bundle with the secrets redacted.

mod parts;
mod redact;

use std::{
    fs::File,
    io::{self, Write as _},
    os::unix::fs::OpenOptionsExt as _,
    path::{Path, PathBuf},
};

use flate2::{Compression, write::GzEncoder};

use self::redact::Secrets;
use super::{
    client::Client,
    exit::{CliError, Exit},
};
use baton_config as config;
use baton_host::clock;
use baton_telemetry::timestamp;

/// Arguments of `baton report`.
#[derive(Debug, clap::Args)]
pub(super) struct Args {
    /// Archive to create; an existing file is never overwritten [default:
    /// ./baton-report-DATE.tar.gz]
    #[arg(value_name = "FILE")]
    file: Option<PathBuf>,
    /// Include the end of this log file, if the agent does not log to the journal
    #[arg(long, value_name = "FILE")]
    log: Option<PathBuf>,
}

/// The contents of the bundle's README.txt.
const README: &str = "Baton support bundle. Keys, passwords and environment values were replaced with \"[removed]\"\n\
                      in the configuration and wherever else they appeared. Review the files before you share them:\n\
                      Baton only recognizes secrets that a configuration file identifies as such.\n";

/// Collects and redacts all parts, and writes the archive. A part that is unavailable contains the
/// error instead.
pub(super) fn run(args: &Args, file: Option<&Path>, client: Result<Client, CliError>) -> Result<Exit, CliError> {
    let source = file.unwrap_or(Path::new(config::CONFIG_FILE));
    let dir = source.parent().unwrap_or(Path::new("/"));
    let mut secrets = Secrets::default();
    let local = std::fs::read_to_string(config::local_file_of(source)).map(|local| format!("\n{local}"));
    let configuration = match std::fs::read_to_string(source).map(|text| text + &local.unwrap_or_default()) {
        Ok(text) => secrets.redact_config(&text, dir).unwrap_or_else(|| {
            format!("# {} was omitted: it is not valid TOML, so its secrets cannot be redacted\n", source.display())
        }),
        Err(error) => format!("# cannot read {}: {error}\n", source.display()),
    };
    let mut parts = vec![("README.txt".to_owned(), README.to_owned())];
    parts.extend(parts::collect_from_agent(client.map_err(|failure| failure.to_string())));
    parts.push(("doctor.json".to_owned(), doctor_findings(source)));
    parts.extend(parts::collect_from_host());
    parts.extend(args.log.as_deref().map(parts::log_tail));
    let mut redacted: Vec<parts::Part> =
        parts.into_iter().map(|(name, text)| (name, secrets.redact_text(&text))).collect();
    // The configuration is already redacted. A second pass would also remove the paths of secret
    // files, which are not secret.
    redacted.push(("configuration.toml".to_owned(), configuration));

    let date = timestamp::format_minute(clock::unix_time()).replace([':', ' '], "-");
    let target = args.file.clone().unwrap_or_else(|| format!("baton-report-{date}.tar.gz").into());
    write(&target, &redacted)?;
    writeln!(
        io::stdout().lock(),
        "wrote {} ({} files). Known secrets are redacted; review the files before you share them",
        target.display(),
        redacted.len()
    )?;
    Ok(Exit::Success)
}

/// Returns the findings of `baton doctor` as JSON, without the latency measurement.
fn doctor_findings(source: &Path) -> String {
    let config = config::load(source, None, baton_resources::parsers()).ok().map(|loaded| loaded.config);
    let findings = super::doctor::run_checks(config.as_ref(), source);
    serde_json::to_string_pretty(&findings).unwrap_or_else(|error| error.to_string())
}

/// Writes the archive with mode 0600.
fn write(target: &Path, parts: &[parts::Part]) -> io::Result<()> {
    let name = |error: io::Error| io::Error::new(error.kind(), format!("{}: {error}", target.display()));
    let file = File::options().write(true).create_new(true).mode(0o600).open(target).map_err(name)?;
    let mut archive = tar::Builder::new(GzEncoder::new(file, Compression::default()));
    for (path, text) in parts {
        let mut header = tar::Header::new_gnu();
        header.set_size(text.len() as u64);
        header.set_mode(0o600);
        header.set_mtime(clock::unix_time().as_unix_seconds());
        archive.append_data(&mut header, Path::new("baton-report").join(path), text.as_bytes())?;
    }
    archive.into_inner()?.finish()?.sync_all()
}
