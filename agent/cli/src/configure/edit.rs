//! `baton config edit`: opens the running configuration in an editor, and applies the result.

use std::{
    env, fs,
    io::{self, IsTerminal as _},
    os::unix::fs::PermissionsExt as _,
    path::Path,
    process::Command,
};

use super::{Change, Options, apply, change::prompt, read_configuration, session::Session};
use crate::exit::{CliError, Exit};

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
        match read_configuration(draft, session) {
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
