//! Validates a bundle on this machine without installing it.

use std::{
    path::{Component, Path},
    sync::Arc,
};

use anyhow::{Context as _, Result, bail, ensure};
use tempfile::NamedTempFile;

use super::{Rollouts, journal};
use crate::lifecycle::{preflight::Identity, reconfigure, reload::CHECK_TIMEOUT};
use baton_config::{ClusterKey, Config, Haproxy};
use baton_rollout::{
    admin_key::AdminKey,
    bundle::{Bundle, Writes},
    candidate::{Candidate, Source},
    document, install,
    protocol::Validation,
};
use baton_serving::reachability::test_new_vips;

impl Rollouts {
    pub(super) async fn validate_bundle(self: &Arc<Self>, bundle: Bundle) -> Result<Validation> {
        let number = self.node.latest().map_or(0, |snapshot| snapshot.core.state().revisions.next_number());
        let prepare = move |this: &Self| {
            let (running, progress) = (this.running(), this.journal.get());
            let (next, base) = (this.with_shared(&bundle.configuration)?, journal::base(&progress, &this.bundles()));
            let writes = bundle.writes(running.this.id, &base, progress.installation.number);
            let mut edits = Vec::new();
            if document::split(&running.text.0)?.0 != bundle.configuration {
                edits.extend(
                    journal::configuration_edit(&running, &this.file, &bundle.configuration).map(|_| this.file.clone()),
                );
            }
            for (path, wanted) in writes.iter().filter(|(path, _)| base.managed(path).is_some()) {
                edits.extend(journal::file_edit(path, wanted.as_ref(), &base)?.map(|_| path.clone()));
            }
            Ok((next, writes, edits))
        };
        let (next, writes, edits) = self.blocking(prepare).await?;
        let (name, saved) = (next.this.name.clone(), install::edits_dir(&next.this.data_dir, number));
        let next = Arc::new(next);
        let running = self.store.config();
        let (validation, vips) =
            tokio::join!(self.validate(Arc::clone(&next), writes), test_new_vips(Some(&running), &next));
        if let Some(problem) = vips.missing_target {
            bail!(problem);
        }
        let mut validation = Validation { vips_in_use: vips.in_use, ..validation? };
        validation.warnings.extend(vips.warnings);
        validation.warnings.extend(edits.iter().map(|path| {
            format!(
                "this overwrites an edit on {name} that was not applied; it is saved as {}{}",
                saved.display(),
                path.display()
            )
        }));
        Ok(validation)
    }

    /// Runs the checks of a reload in a process that sees the new files.
    pub(super) async fn validate(self: &Arc<Self>, next: Arc<Config>, writes: Writes) -> Result<Validation> {
        let running = self.store.config();
        let is_in_process =
            self.executable.is_running() && reconfigure::is_possible(&running, &next, self.is_privileged);
        let restarts = !next.has_same_settings(&running) && !is_in_process;
        // A carried file may also belong to an HAProxy that Baton does not manage.
        let loading = if writes.is_empty() { next.shared.reload_timeout() } else { Haproxy::RELOAD_TIMEOUT };
        let prepare = move |this: &Self| {
            writes.keys().try_for_each(|path| this.check_path(&next, path))?;
            let key_file = baton_config::key_file_of(&this.file, &next.text.0).context("`key_file` is not set")?;
            let has_moved = Some(&key_file) != baton_config::key_file_of(&this.file, &this.running().text.0).as_ref();
            ensure!(
                !has_moved || ClusterKey::read(&key_file)? == next.key,
                "`key_file` names another key; replace the key with `baton key rotate`"
            );
            let admin_key = AdminKey::fingerprint(&next, &this.file)?;
            let source = Source {
                text: next.text.0.clone(),
                candidate: Some(Candidate { store: this.bundles(), writes, restarts }),
            };
            let file = NamedTempFile::new_in(&next.this.run_dir).context("cannot write to `run_dir`")?;
            Ok((this.executable.with_source(file.path(), &source)?, file, admin_key))
        };
        let (executable, _file, admin_key) = self.blocking(prepare).await?;
        let output =
            executable.validate(&Identity::of(&running), CHECK_TIMEOUT + loading).await.map_err(anyhow::Error::msg)?;
        let found = serde_json::from_slice(&output).context("the installed binary is older than the agent")?;
        Ok(Validation { restarts, admin_key, ..found })
    }

    fn check_path(&self, next: &Config, path: &Path) -> Result<()> {
        let is_plain = path.is_absolute() && path.components().all(|part| part != Component::ParentDir);
        ensure!(is_plain, "{} must be an absolute path without `..`", path.display());
        let running = self.running();
        let keys = [next, &running]
            .map(|config| [baton_config::key_file_of(&self.file, &config.text.0), config.admin_key_path(&self.file)]);
        let others = [self.file.clone(), baton_config::local_file_of(&self.file), next.this.data_dir.clone()];
        let resolve = |path: &Path| path.canonicalize().unwrap_or_else(|_| path.to_owned());
        let is_own =
            keys.into_iter().flatten().flatten().chain(others).any(|own| resolve(path).starts_with(resolve(&own)));
        ensure!(
            !is_own,
            "{} belongs to Baton itself and cannot be carried; to replace the key, run `baton key rotate`",
            path.display()
        );
        Ok(())
    }
}
