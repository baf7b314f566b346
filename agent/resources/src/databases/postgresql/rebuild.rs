//! Makes a diverged server a copy of the primary again, with `pg_rewind` or with a base backup.

use std::{
    fs,
    os::unix::fs::MetadataExt as _,
    path::{Component, Path, PathBuf},
};

use super::{PostgreSql, cluster_state, has_crashed_as_primary};
use crate::databases::{
    Database as _, Outcome, Server, copies,
    tools::{self, Tool},
    transfer::Source,
};
use baton_host::tasks::spawn_blocking;

/// Copies a node's own settings and certificates, which both tools replace with the primary's. Further arguments
/// are paths in the first directory.
const COPY_SETTINGS: &str = r#"cd "$1"; to=$2; shift 2; for file in *.conf */*.conf *.crt *.key "$@"; do
    [ ! -e "$file" ] || cp -a --parents --remove-destination -- "$file" "$to"; done"#;
const RESTORE_SETTINGS: &str = r#"find "$1" -mindepth 1 -maxdepth 1 -exec cp -a --remove-destination -t "$2" -- {} +"#;
/// The settings that name a file or a directory, which may be in the data directory.
const FILE_SETTINGS: [&str; 9] = [
    "hba_file",
    "ident_file",
    "krb_server_keyfile",
    "ssl_ca_file",
    "ssl_cert_file",
    "ssl_crl_dir",
    "ssl_crl_file",
    "ssl_dh_params_file",
    "ssl_key_file",
];
const COPY_UNARCHIVED: &str = r#"cd "$1/pg_wal/archive_status"; for mark in *.ready; do file="../${mark%.ready}"
    [ ! -e "$file" ] || install -D -m 600 -t "$2/unarchived_wal" "$file"; done"#;
const CAN_REWIND: &str =
    "SELECT bool_and(has_function_privilege(name, 'EXECUTE')) AND NOT pg_is_in_recovery() FROM unnest(ARRAY[
    'pg_ls_dir(text, boolean, boolean)', 'pg_stat_file(text, boolean)', 'pg_read_binary_file(text)',
    'pg_read_binary_file(text, bigint, bigint, boolean)']) AS name";

impl PostgreSql {
    /// This directory exists from the start of a rewind until the data is usable again.
    pub(super) fn saved_settings(&self) -> PathBuf {
        self.info.lasting_file("rewinding")
    }

    /// Fails with the reason why `pg_rewind` would not work.
    pub(super) async fn check_rewind(&self) -> Outcome {
        let control = self.control_data().await?;
        if control.text("wal_log_hints setting") != "on" && control.text("Data page checksum version") == "0" {
            return Err("`wal_log_hints` is off".to_owned());
        }
        if copies::list(&self.layout().await).await.iter().any(|copy| copy.iter().any(|part| part == super::WORKSPACE))
        {
            return Err("it would delete the copies in the data directory".to_owned());
        }
        let psql = self.remote_tool("psql", "-d", "dbname=postgres").await?;
        if psql.args(&["-XAtw", "-c", CAN_REWIND]).run().await?.trim() != "t" {
            return Err("the replication user may not read the primary's files".to_owned());
        }
        Ok(())
    }

    pub(super) async fn run_rewind(&self, server: &Server) -> Outcome<Option<PathBuf>> {
        self.check_rewind().await?;
        let rewind = self.remote_tool("pg_rewind", "--source-server", "dbname=postgres").await?;
        server.stop_within(self.info.timeouts.stop).await?;
        let unarchived = self.keep_unarchived_wal().await?;
        let control = self.control_data().await?;
        if has_crashed_as_primary(&control) {
            self.run_alone(server).await?;
        } else if !cluster_state(&control).starts_with("shut down") {
            return Err("the server has crashed as a standby".to_owned());
        }
        let saved = self.saved_settings().to_string_lossy().into_owned();
        let partial = format!("{saved}.new");
        Tool::script("root", r#"mkdir -p "$1""#, &[&partial]).run().await?;
        self.copy_settings("root", &partial).await?;
        Tool::script("root", r#"sync -f "$1"; mv -T "$1" "$2"; sync "$2/..""#, &[&partial, &saved]).run().await?;
        rewind.args(&["-D", &self.data_dir]).run_exclusively(server).await?;
        self.make_standby(&self.data_dir).await?;
        copies::delete(&self.saved_settings()).await?;
        Ok(unarchived)
    }

    /// The new primary does not archive these segments, and the rewind would delete them.
    async fn keep_unarchived_wal(&self) -> Outcome<Option<PathBuf>> {
        if self.configured("archive_mode").await? == "off" {
            return Ok(None);
        }
        let aside = copies::next(self.layout().await).await?;
        self.script(COPY_UNARCHIVED, &[&self.data_dir, &aside.to_string_lossy()]).await?;
        if !tools::exists(&aside).await {
            return Ok(None);
        }
        // In a mount point, the copy is in the way of the rewind.
        self.check_rewind().await?;
        Ok(Some(aside))
    }

    pub(super) async fn run_base_backup(&self, server: &Server, source: &Source) -> Outcome<Option<PathBuf>> {
        let dir = PathBuf::from(&self.data_dir);
        if spawn_blocking(move || has_external_parts(&dir)).await.unwrap_or(true) {
            return Err(format!(
                "it has WAL or tablespaces outside its data directory; run pg_basebackup manually, and delete {} if it exists",
                self.saved_settings().display()
            ));
        }
        self.check_replication_login().await?;
        let backup = self.remote_tool("pg_basebackup", "-d", "").await?;
        let fetch = |dir: PathBuf| async move {
            let dir = dir.to_string_lossy();
            backup.args(&["-w", "-D", &dir, "--checkpoint=fast"]).run_exclusively(server).await?;
            self.make_standby(&dir).await
        };
        let previous = self.layout().await.replace(server, source, fetch).await?;
        // PostgreSQL refuses a directory that an operator has created with the default mode.
        self.script(r#"chmod g-w,o= -- "$1""#, &[&self.data_dir]).await?;
        copies::delete(&self.saved_settings()).await?;
        Ok(previous)
    }

    async fn copy_settings(&self, user: &str, to: &str) -> Outcome {
        if !tools::exists(Path::new(&self.data_dir)).await {
            return Ok(());
        }
        let mut named = Vec::new();
        for setting in FILE_SETTINGS {
            // An earlier version lacks some settings, and a damaged directory may have none.
            let value = self.configured(setting).await.unwrap_or_default();
            named.extend(path_within(&self.data_dir, &value).map(str::to_owned));
        }
        let arguments: Vec<&str> =
            [&self.data_dir[..], to].into_iter().chain(named.iter().map(String::as_str)).collect();
        Tool::script(user, COPY_SETTINGS, &arguments).run().await.map(drop)
    }

    /// Gives a copy of the primary's directory the settings of this node.
    async fn make_standby(&self, dir: &str) -> Outcome {
        let saved = self.saved_settings();
        if tools::exists(&saved).await {
            Tool::script("root", RESTORE_SETTINGS, &[&saved.to_string_lossy(), dir]).run().await?;
        } else {
            self.copy_settings(self.spec.database_user(), dir).await?;
        }
        self.script(r#"touch "$1/standby.signal"; sync -f "$1""#, &[dir]).await
    }
}

/// Returns a setting's path relative to the data directory, unless it is elsewhere.
fn path_within<'a>(data_dir: &str, value: &'a str) -> Option<&'a str> {
    let path = Path::new(value.strip_prefix("FILE:").unwrap_or(value));
    let path = path.strip_prefix(data_dir).unwrap_or(path);
    let is_inside = path.components().all(|part| matches!(part, Component::Normal(_) | Component::CurDir));
    if is_inside && path.file_name().is_some() { path.to_str() } else { None }
}

fn has_external_parts(dir: &Path) -> bool {
    if fs::read_dir(dir.join("pg_tblspc")).is_ok_and(|mut tablespaces| tablespaces.next().is_some()) {
        return true;
    }
    match (fs::metadata(dir), fs::symlink_metadata(dir.join("pg_wal"))) {
        (Ok(data), Ok(wal)) => wal.is_symlink() || wal.dev() != data.dev(),
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_paths_below_the_data_directory_are_copied() {
        for (value, expected) in [
            ("a.pem", Some("a.pem")),
            ("/data/tls/a.pem", Some("tls/a.pem")),
            ("FILE:/data/keytab", Some("keytab")),
            ("/etc/ssl/a.pem", None),
            ("../a.pem", None),
            ("/data", None),
            (".", None),
            ("", None),
        ] {
            assert_eq!(path_within("/data", value), expected, "{value}");
        }
    }
}
