//! `baton config edit`: opens the running configuration in an editor, and applies the result.

use std::{
    env, fs,
    io::{self, IsTerminal as _},
    os::unix::fs::PermissionsExt as _,
    path::{Path, PathBuf},
    process::Command,
};

use super::{Change, Options, apply, change::prompt, read_configuration, session::Session};
use crate::exit::{CliError, Exit};
use baton_rollout::document;

pub(super) fn run(session: &mut Session, message: &str, options: &Options) -> Result<Exit, CliError> {
    session.check_opt_in(&session.members())?;
    let original = session.running_parts()?.0;
    // The configuration may contain secrets, and an editor creates further files beside it.
    let dir =
        tempfile::Builder::new().prefix("edit-").disable_cleanup(true).tempdir_in(session.running()?.this.data_dir)?;
    fs::set_permissions(dir.path(), fs::Permissions::from_mode(0o700))?;
    let draft = dir.path().join("baton.toml");
    fs::write(&draft, &original)?;
    let result = edit(session, &draft).and_then(|configuration| {
        session.refresh()?;
        if session.running_parts()?.0 != original {
            let message = "the configuration has changed while you were editing it; see `baton config history`";
            return Err(CliError::refused("change_in_progress", message.to_owned()));
        }
        apply(session, Change::new(configuration, message), options)
    });
    let is_applied = matches!(result, Ok(Exit::Success)) && !options.dry_run;
    if is_applied || fs::read_to_string(&draft).is_ok_and(|text| text == original) {
        fs::remove_dir_all(dir.path())?;
    } else {
        eprintln!("baton: your edit is saved; to use it, run `baton config apply {}`", draft.display());
    }
    result
}

fn edit(session: &Session, draft: &Path) -> Result<String, CliError> {
    let editor = ["VISUAL", "EDITOR"].into_iter().flat_map(env::var).find(|editor| !editor.is_empty());
    let editor = editor.unwrap_or_else(|| "vi".to_owned());
    loop {
        // As with git, the variable is a shell command and may have arguments.
        let status = Command::new("/bin/sh").args(["-c", &format!("{editor} \"$1\""), "sh"]).arg(draft).status()?;
        if !status.success() {
            return Err(CliError::Failed(format!(
                "nothing was changed, because the editor `{editor}` has failed ({status})"
            )));
        }
        match read_draft(session, draft) {
            Err(error) if io::stdin().is_terminal() => {
                error.report();
                if !prompt("Edit the configuration again?")? {
                    return Err(CliError::Usage("nothing was changed".to_owned()));
                }
            }
            result => return result,
        }
    }
}

/// Returns the edited configuration. A revision has no local settings, so applying a draft that
/// changes them would lose that part of the edit.
fn read_draft(session: &Session, draft: &Path) -> Result<String, CliError> {
    // `read_configuration` reports invalid TOML, with its line.
    if let Ok((_, local)) = document::split(&baton_config::read(draft)?)
        && !local.is_empty()
        && local != session.running_parts()?.1
    {
        return Err(CliError::Usage(format!(
            "nothing was changed, because this command cannot install [this] or [[this.alert]], which each member \
             keeps for itself. For a receiver of the whole cluster, write [[alert]]. Otherwise move the settings \
             to {} on each member, and run `baton reload` there",
            local_settings_file(&session.record.file).display()
        )));
    }
    read_configuration(draft, session)
}

/// Returns the file that has this member's `[this]` section.
fn local_settings_file(configuration: &Path) -> PathBuf {
    let separate = baton_config::local_file_of(configuration);
    if separate.exists() { separate } else { configuration.to_owned() }
}
