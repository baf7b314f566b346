//! Copies a primary with `mariadb-backup`. A dump would round FLOAT values, and leave out the history
//! of versioned tables.

use std::path::{Path, PathBuf};

use super::{MariaDb, WORKSPACE, client::Account, quote};
use crate::databases::{
    Database as _, Outcome, Server,
    tools::{self, Stream, Tool},
    transfer::Source,
};

pub const PROGRAM: &str = "mariadb-backup";
/// The file with the position of a copy, before and after the server has adopted it.
const PENDING: &str = "baton_position_pending";
const ADOPTED: &str = "baton_position";
/// The options that can place data outside the data directory.
const DIRECTORIES: [&str; 4] =
    ["innodb_data_home_dir", "innodb_log_group_home_dir", "innodb_undo_directory", "aria_log_dir_path"];
/// Marks the position, whose file name depends on the version, and keeps this node's certificates and
/// the markers of its package.
const FINISH: &str = r#"cd "$2"; cat ./*backup_binlog_info >"$3"; rm -f ./*backup_binlog_info
    for file in "$1"/*.pem "$1"/*.flag "$1"/*_upgrade_info; do [ ! -r "$file" ] || cp -f -- "$file" .; done"#;

impl MariaDb {
    pub(super) async fn require_backup_tool(&self) -> Outcome {
        if tools::exists(self.program(PROGRAM)).await {
            return Ok(());
        }
        Err(format!("mariadb-backup is not installed on {}", self.info.node))
    }

    pub(super) async fn backup(&self) -> Outcome<Stream> {
        self.require_backup_tool().await?;
        // The tool asks the server for its settings, so it needs the option files only for credentials.
        let tool =
            Tool::new("root", &[&self.program(PROGRAM), "--backup", "--stream=xbstream", &self.socket()]).args(&[
                format!("--datadir={}", self.data_dir().display()),
                format!("--databases-exclude={WORKSPACE} lost+found"),
                format!("--target-dir={}", self.info.file("backup").display()),
            ]);
        let tool = match self.connect().await?.account {
            Account::Root => tool,
            Account::Replication => self.with_replication_account(tool),
        };
        tool.stream(Some(self.info.file("backup.log"))).await.map_err(|error| format!("cannot run {PROGRAM}: {error}"))
    }

    pub(super) async fn restore(&self, server: &Server, source: &Source) -> Outcome<Option<PathBuf>> {
        self.require_backup_tool().await?;
        let options = self.options().await?;
        for name in DIRECTORIES {
            if self.data_dir().join(options.text(name)) != self.data_dir() {
                return Err(format!("`{name}` is not the data directory; restore a copy with {PROGRAM} manually"));
            }
        }
        let fetch = |dir: PathBuf| async move { self.fetch(server, source, &dir).await };
        let previous = self.layout().await.replace(server, source, fetch).await?;
        tools::remove(&self.partly_loaded_dump()).await?;
        Ok(previous)
    }

    async fn fetch(&self, server: &Server, source: &Source, dir: &Path) -> Outcome {
        let user = self.spec.database_user();
        let dir = dir.to_string_lossy();
        let unpack = Tool::new(user, &[&self.program("mbstream"), "-x", "-C", &dir]).stream(None).await;
        source.download(unpack.map_err(|error| format!("cannot run mbstream: {error}"))?).await?;
        let prepare = Tool::new(user, &[&self.program(PROGRAM), "--prepare", &format!("--target-dir={dir}")]);
        prepare.run_exclusively(server).await?;
        Tool::script(user, FINISH, &[&self.data_dir().to_string_lossy(), &dir, PENDING]).run().await.map(drop)
    }

    /// Baton 0.3.0 left this file if it was interrupted while it loaded a dump.
    pub(super) fn partly_loaded_dump(&self) -> PathBuf {
        self.data_dir().with_added_extension("incoming.sql")
    }

    pub(super) async fn awaits_position(&self) -> bool {
        tools::exists(self.data_dir().join(PENDING)).await
    }

    pub(super) async fn is_physical_copy(&self) -> bool {
        tools::exists(self.data_dir().join(ADOPTED)).await
    }

    /// Tells a server that has started from a copy which writes it has.
    pub(super) async fn adopt_position(&self) -> Outcome {
        let Ok(text) = tokio::fs::read_to_string(self.data_dir().join(PENDING)).await else { return Ok(()) };
        // The file has the name of a binary log, an offset, and the GTIDs if there are any.
        let position = quote(text.split_whitespace().nth(2).unwrap_or_default());
        // A binary log outside the data directory describes the previous data.
        self.sql("STOP SLAVE; RESET SLAVE ALL; RESET MASTER").await?;
        self.sql(&format!("SET GLOBAL gtid_slave_pos = {position}; FLUSH LOCAL ENGINE LOGS")).await?;
        let arguments = [&self.data_dir().to_string_lossy(), PENDING, ADOPTED];
        Tool::script(self.spec.database_user(), r#"cd "$1"; mv "$2" "$3"; sync ."#, &arguments).run().await.map(drop)
    }
}
