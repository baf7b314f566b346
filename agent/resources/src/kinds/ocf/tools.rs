//! Installs the Pacemaker commands that OCF agents call. Each is a link to Baton's binary, which
//! dispatches on its name (`cli::pacemaker`).

use std::{
    fs, io,
    os::unix::fs::symlink,
    path::{Path, PathBuf},
};

/// The names of the commands.
pub const TOOLS: [&str; 8] =
    ["attrd_updater", "cibadmin", "crm_attribute", "crm_master", "crm_mon", "crm_node", "crm_resource", "pacemakerd"];
/// The environment variable that gives the commands the path of the control socket.
pub const SOCKET: &str = "BATON_SOCKET";

/// Returns the directory of the links. Only OCF agents get it, as the start of `PATH` and as
/// `HA_SBIN_DIR`.
pub fn tools_dir(run_dir: &Path) -> PathBuf {
    run_dir.join("ocf-tools")
}

/// Creates or updates the links.
///
/// # Errors
/// A link cannot be created. Agents then report the command as missing.
pub fn install(run_dir: &Path, program: &Path) -> io::Result<()> {
    let dir = tools_dir(run_dir);
    fs::create_dir_all(&dir)?;
    for tool in TOOLS {
        let link = dir.join(tool);
        if fs::read_link(&link).is_ok_and(|to| to == program) {
            continue;
        }
        match fs::remove_file(&link) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => symlink(program, &link)?,
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn links_point_to_the_most_recently_installed_binary() {
        let dir = tempfile::tempdir().unwrap();
        for program in ["/one/baton", "/two/baton", "/two/baton"].map(Path::new) {
            install(dir.path(), program).unwrap();
            for tool in TOOLS {
                assert_eq!(fs::read_link(tools_dir(dir.path()).join(tool)).unwrap(), program);
            }
        }
    }
}
