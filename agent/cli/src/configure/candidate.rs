//! The process in which an agent validates a revision. It sees the new files at their final paths.

use std::{io, path::Path};

use crate::{
    Agent, Preflight, check,
    exit::{CliError, Exit},
    leftovers,
};
use baton_resources::{FileEffect, requirements};
use baton_rollout::{candidate::Candidate, effects::Effect, protocol::Validation};
use baton_types::health::shortfall::summarize;

/// Prints a [`Validation`] as JSON, or fails with all errors.
pub(crate) fn check(
    file: &Path,
    text: &str,
    name: Option<&str>,
    candidate: &Candidate,
    agent: Agent,
) -> Result<Exit, CliError> {
    let sees_files = candidate.enter().map_err(CliError::Agent)?;
    let config = baton_config::load_text(file, text, name, baton_resources::parsers())?.config;
    let (mut errors, mut found) = (Vec::new(), Validation::default());
    if !sees_files {
        found
            .warnings
            .push(format!("{} cannot validate the files, because its agent lacks CAP_SYS_ADMIN", config.this.name));
    }
    // What is already wrong with other resources must not block the repair of a file.
    if !(agent.is_unchanged)(&config) {
        errors.extend(leftovers::find(&config));
        errors.extend((agent.preflight)(
            &config,
            if candidate.restarts { Preflight::Reload } else { Preflight::Unprivileged },
        ));
        errors.extend(check::validate_resources(&config).0);
        errors.extend(requirements::missing(&config));
    }
    let users = baton_resources::users_of(&config, &candidate.paths());
    if users.is_empty() && !candidate.writes.is_empty() {
        found.effects.push(Effect::harmless(format!(
            "{} reloads no resource, because none names these files",
            config.this.name
        )));
    }
    if sees_files {
        let unused = users.iter().fold(candidate.paths(), |paths, user| user.unused(paths));
        let mut unchecked = Vec::new();
        for path in &unused {
            match baton_resources::haproxy::validate_unmanaged(path) {
                Some(result) => errors.extend(result.err()),
                None => unchecked.push(path.display().to_string()),
            }
        }
        if let Some(list) = summarize(unchecked.iter().map(String::as_str)) {
            found
                .effects
                .push(Effect::harmless(format!("{} does not validate the contents of {list}", config.this.name)));
        }
    }
    for user in users {
        found.groups.insert(user.group.clone());
        let resource = format!("{}/{}", user.group, user.resource);
        if sees_files && let Err(error) = user.hooks.validate() {
            errors.push(format!("{resource}: {error}"));
        }
        found.effects.push(Effect::harmless(match user.hooks.effect() {
            FileEffect::Reload => format!("{resource} is reloaded"),
            FileEffect::ReloadIfSupported => format!("{resource} is reloaded, if it supports that"),
            FileEffect::Immediate => format!("{resource} uses the new files immediately"),
        }));
    }
    errors.dedup();
    if !errors.is_empty() {
        return Err(CliError::Usage(errors.join("\n")));
    }
    serde_json::to_writer(io::stdout().lock(), &found).map_err(io::Error::from)?;
    Ok(Exit::Success)
}
