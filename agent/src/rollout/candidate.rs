//! Validates a bundle on this machine without installing it.

use std::{
    fs,
    io::Write as _,
    os::unix::fs::PermissionsExt as _,
    path::{Path, PathBuf},
    process::Stdio,
    sync::Arc,
};

use anyhow::{Context as _, Result, anyhow, ensure};
use tempfile::{NamedTempFile, TempDir};
use tokio::{process::Command, time::timeout};

use super::{Rollouts, blocking, keys};
use crate::{
    lifecycle::{reconfigure, reload::CHECK_TIMEOUT},
    startup::preflight::Identity,
};
use baton_config::Config;
use baton_host::{sanitize, secrets};
use baton_rollout::{bundle::Bundle, document};

/// Temporary copies of a bundle's files, which are removed when this is dropped.
struct Candidate {
    config: Config,
    /// This is beside the real file, because `key_file` may be a relative path.
    file: NamedTempFile,
    /// The path and the copy of each carried file.
    copies: Vec<(PathBuf, PathBuf)>,
    _dir: TempDir,
}

impl Candidate {
    fn write(rollouts: &Rollouts, bundle: &Bundle) -> Result<Self> {
        let mut text = document::join(&bundle.configuration, &document::split(&rollouts.read()?)?.1);
        let config = rollouts.parse(&text)?;
        let own = [rollouts.file.clone(), baton_config::local_file_of(&rollouts.file), keys::read(&rollouts.file)?.0];
        let (dir, mut copies) = (TempDir::new_in(rollouts.bundles().dir())?, Vec::new());
        for (number, (path, carried)) in bundle.files.iter().enumerate() {
            ensure!(path.is_absolute() && !own.contains(path), "{} cannot be carried as a file", path.display());
            let copy = dir.path().join(number.to_string());
            fs::write(&copy, &carried.text)?;
            fs::set_permissions(&copy, fs::Permissions::from_mode(carried.mode & 0o777))?;
            if !path.exists() {
                text = text.replace(&format!("\"{}\"", path.display()), &format!("\"{}\"", copy.display()));
            }
            copies.push((path.clone(), copy));
        }
        let parent = rollouts.file.parent().unwrap_or(Path::new("/"));
        let mut file =
            NamedTempFile::new_in(parent).with_context(|| format!("cannot write to {}", parent.display()))?;
        file.write_all(text.as_bytes())?;
        // The carried files name each other by their final paths.
        for (_, copy) in &copies {
            let rename = |text: String, (path, copy): &(PathBuf, PathBuf)| {
                let words = text.split_inclusive(char::is_whitespace);
                words
                    .map(|word| {
                        match word.strip_prefix(&*path.to_string_lossy()).filter(|rest| rest.trim().is_empty()) {
                            Some(rest) => format!("{}{rest}", copy.display()),
                            None => word.to_owned(),
                        }
                    })
                    .collect()
            };
            fs::write(copy, copies.iter().fold(fs::read_to_string(copy)?, rename))?;
        }
        Ok(Self { config, file, copies, _dir: dir })
    }

    /// Has HAProxy check the carried configurations that it would run on this node.
    async fn check_haproxies(&self) -> Result<()> {
        for haproxy in self.config.shared.groups.values().flat_map(|group| &group.haproxies) {
            let own = haproxy.config.get(&self.config.this.id);
            let Some((path, copy)) = self.copies.iter().find(|(path, _)| Some(path) == own) else { continue };
            let mut check = Command::new(&haproxy.binary);
            check.args(["-c", "-f"]).arg(copy).stdin(Stdio::null()).kill_on_drop(true);
            let output = timeout(CHECK_TIMEOUT, check.output()).await.context("HAProxy's check timed out")?;
            let output = output.with_context(|| format!("cannot run {}", haproxy.binary.display()))?;
            let errors =
                String::from_utf8_lossy(&output.stderr).replace(&*copy.to_string_lossy(), &path.to_string_lossy());
            let errors = secrets::redact_text(&sanitize::strip_controls(&errors));
            ensure!(output.status.success(), "HAProxy rejects {}:\n{}", path.display(), errors.trim_end());
        }
        Ok(())
    }
}

/// Runs the checks of a reload, and returns whether the agent would restart in place.
pub(super) async fn validate(rollouts: &Arc<Rollouts>, bundle: Bundle) -> Result<bool> {
    let (running, this) = (rollouts.store.config(), Arc::clone(rollouts));
    let candidate = blocking(move || Candidate::write(&this, &bundle)).await?;
    let executable = rollouts.executable.with_file(candidate.file.path(), &running.this.name);
    executable.validate(&Identity::of(&running), CHECK_TIMEOUT).await.map_err(|error| {
        anyhow!(error.replace(&*candidate.file.path().to_string_lossy(), &rollouts.file.to_string_lossy()))
    })?;
    candidate.check_haproxies().await?;
    let new = &candidate.config;
    Ok(new.digest != running.digest && !reconfigure::is_possible(&running, new, rollouts.is_privileged))
}
