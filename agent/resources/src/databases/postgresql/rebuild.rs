//! Replaces a data directory with a base backup. `pg_rewind` would overwrite the diverged data, and
//! saving that first would also take a full copy.

use std::{
    fs, io,
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
};

use baton_host::files::{parent_dir, sync_dir};
use rustix::fs::{CWD, RenameFlags, renameat_with};
use tokio::task::spawn_blocking;

use super::PostgreSql;
use crate::databases::{Outcome, tools};

/// Keeps this node's own settings and certificates.
const KEEP_SETTINGS: &str = r#"for file in "$1"/*.conf "$1"/*.crt "$1"/*.key; do
    [ ! -e "$file" ] || cp -a -- "$file" "$2"; done; touch "$2/standby.signal"; sync -f "$2""#;

#[expect(clippy::disallowed_methods, reason = "this exchanges directories")]
pub async fn run(server: &PostgreSql) -> Outcome<PathBuf> {
    let configured = server.data_dir.clone();
    let dir = blocking(server, move || replaceable_dir(Path::new(&configured))).await?;
    let incoming = dir.with_added_extension("incoming");
    let aside = tools::aside(&dir);
    let [old, new] = [&dir, &incoming].map(|path| path.to_string_lossy().into_owned());
    tools::run(&server.user, &["/bin/rm", "-rf", "--", &new], &[]).await?;
    tools::require_space(parent_dir(&dir), tools::disk_usage(&old).await?).await?;
    let (source, password) = without_password(&connection(server).await?);
    // Under the node's name, the copy would count as a synchronous replica.
    let source =
        format!("connect_timeout=5 keepalives_idle=5 keepalives_interval=2 {source} application_name=pg_basebackup");
    let backup = [&server.program("pg_basebackup"), "-w", "-d", &source, "-D", &new, "--checkpoint=fast"];
    tools::run(&server.user, &backup, &[("PGPASSWORD", &password)]).await?;
    tools::run(&server.user, &["/bin/sh", "-ec", KEEP_SETTINGS, "sh", &old, &new], &[]).await?;
    if server.sql("SELECT 1").await.is_ok() {
        server.shut_down().await?;
    }
    blocking(server, move || {
        // In this order, the previous data never has the name that the next attempt deletes.
        renameat_with(CWD, &incoming, CWD, &aside, RenameFlags::NOREPLACE)?;
        renameat_with(CWD, &aside, CWD, &dir, RenameFlags::EXCHANGE)?;
        sync_dir(parent_dir(&dir)).map(|()| aside)
    })
    .await
}

async fn blocking(
    server: &PostgreSql,
    work: impl FnOnce() -> io::Result<PathBuf> + Send + 'static,
) -> Outcome<PathBuf> {
    let done = spawn_blocking(work).await.unwrap_or_else(|error| Err(error.into()));
    done.map_err(|error| format!("cannot replace {}: {error}", server.data_dir))
}

fn replaceable_dir(configured: &Path) -> io::Result<PathBuf> {
    let dir = configured.canonicalize()?;
    let device = fs::metadata(parent_dir(&dir))?.dev();
    let wal = fs::symlink_metadata(dir.join("pg_wal"))?;
    if wal.dev() != device || wal.is_symlink() || fs::read_dir(dir.join("pg_tblspc"))?.next().is_some() {
        return Err(io::Error::other(
            "it is a mount point, or has WAL or tablespaces elsewhere; run pg_basebackup manually",
        ));
    }
    Ok(dir)
}

/// Returns the connection string with which this node replicates.
async fn connection(server: &PostgreSql) -> Outcome<String> {
    let parameter = |name, default| server.spec.parameter(name, default);
    if server.is_paf {
        let mut arguments = vec!["-C", "primary_conninfo", "-D", parameter("pgdata", &server.data_dir)];
        arguments.extend(parameter("start_opts", "").split_whitespace());
        return server.run("postgres", &arguments).await;
    }
    let host = parameter("master_ip", "");
    let port = parameter("pgport", "5432");
    let user = parameter("repuser", "postgres");
    // The resource agent puts the options between single quotes.
    Ok(format!("host={host} port={port} user={user} {}", parameter("primary_conninfo_opt", "").replace("''", "'")))
}

/// Splits the password off a connection string, which becomes part of a command line.
fn without_password(connection: &str) -> (String, String) {
    let mut rest = connection;
    let mut others = Vec::new();
    let mut password = String::new();
    while let Some((name, tail)) = rest.split_once('=') {
        let tail = tail.trim_start();
        let is_quoted = tail.starts_with('\'');
        let mut value = String::new();
        let mut letters = tail[usize::from(is_quoted)..].chars();
        while let Some(letter) =
            letters.next().filter(|letter| if is_quoted { *letter != '\'' } else { !letter.is_whitespace() })
        {
            value.extend(if letter == '\\' { letters.next() } else { Some(letter) });
        }
        rest = letters.as_str();
        match name.trim() {
            "password" => password = value,
            name => others.push(format!("{name}={}", tail[..tail.len() - rest.len()].trim_end())),
        }
    }
    (others.join(" "), password)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_password_leaves_the_connection_string() {
        let split = without_password("host=a password = 'x \\' user=y' options='-c a=b'\n");
        assert_eq!(split, ("host=a options='-c a=b'".to_owned(), "x ' user=y".to_owned()));
        assert_eq!(without_password("password=é"), (String::new(), "é".to_owned()));
    }
}
