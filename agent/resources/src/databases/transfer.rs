//! Both ends of a rebuild. `mariadb-backup` reads local files, so its output travels over the
//! backplane, one requested chunk at a time. That leaves the link to Raft in between.

use std::{collections::BTreeMap, time::Duration};

use base64::{Engine as _, engine::general_purpose::STANDARD};
use baton_replication::copy::{Chunk, CopyReply, CopyRequest};
use baton_types::ids::VoterId;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    sync::{Mutex, mpsc, oneshot},
    time::{Instant, timeout},
};

use super::{
    Outcome, Server,
    copies::{self, RESERVE_BYTES, Space, show_size},
    data_dir::Layout,
    tools::{Stream, unique_number},
};
use crate::replica_set::Replicas;
use baton_host::tasks;

const CHUNK_BYTES: usize = 192 << 10;
/// A backup that no replica reads is ended after this time, or after [`PATIENCE`] if it blocks clients.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);
const PATIENCE: Duration = Duration::from_secs(2);
const INTERRUPTED: &str = "the backup was interrupted";

/// The primary from which a replica is rebuilt, and the terms of that rebuild.
pub struct Source {
    pub(crate) replicas: Replicas,
    pub node: VoterId,
    pub host: String,
    /// The expected size of the copy.
    pub bytes: u64,
    /// Whether an operator has asked to delete the previous data first.
    pub discards_data: bool,
    pub stop_timeout: Duration,
}

impl Source {
    /// Feeds a backup of the primary to a tool.
    pub(super) async fn download(&self, mut sink: Stream) -> Outcome {
        let backup = unique_number();
        let mut offset = 0;
        loop {
            let bytes = match self.replicas.request_copy(self.node, CopyRequest::Read { backup, offset }).await? {
                CopyReply::Chunk(text) => STANDARD.decode(text.0).map_err(|error| error.to_string())?,
                CopyReply::End => return sink.finish().await,
                CopyReply::Size(_) | CopyReply::Differs(_) => return Err(INTERRUPTED.to_owned()),
            };
            offset += bytes.len() as u64;
            if let Err(error) = sink.socket.write_all(&bytes).await {
                sink.finish().await?;
                return Err(format!("cannot unpack the backup: {error}"));
            }
        }
    }

    /// Deletes the oldest copies until this many more bytes fit, or none if that would not be enough.
    pub(super) async fn make_room(&self, layout: &Layout, bytes: u64) -> Outcome {
        let needed = bytes.saturating_add(RESERVE_BYTES);
        let mut available = Space::at(&layout.path).await?.free;
        let mut expendable = Vec::new();
        for copy in copies::list(layout).await {
            if available < needed {
                available += copies::disk_usage(&copy, &[]).await?;
                expendable.push(copy);
            }
        }
        if available < needed {
            return Err(format!(
                "the copy needs {} of free space at {}, and {} are available; free some, or run `{} --discard`",
                show_size(needed),
                layout.path.display(),
                show_size(available),
                self.replicas.rebuild_command()
            ));
        }
        for copy in expendable {
            self.replicas.delete_copy(&copy, "a rebuild needs the space").await?;
        }
        Ok(())
    }
}

/// The backups that this primary sends, at most one per node.
#[derive(Debug, Default)]
pub(crate) struct Outgoing(Mutex<BTreeMap<VoterId, Backup>>);

#[derive(Clone, Debug)]
struct Backup {
    number: u64,
    reads: mpsc::Sender<Read>,
}

struct Read {
    offset: u64,
    reply: oneshot::Sender<Outcome<CopyReply>>,
}

impl Server {
    /// Answers a node that rebuilds its replica.
    pub async fn serve_copy(&self, to: VoterId, request: CopyRequest) -> Outcome<CopyReply> {
        match request {
            CopyRequest::Prepare { checkpoint } => {
                self.check_backup().await?;
                if checkpoint {
                    self.checkpoint().await?;
                }
                // Redis may have no snapshot.
                Ok(CopyReply::Size(self.layout().await.size().await.unwrap_or(0)))
            }
            CopyRequest::Read { backup, offset } => self.read_backup(to, backup, offset).await,
            CopyRequest::Compare(checkpoint) => self.contradicts(checkpoint).await.map(CopyReply::Differs),
        }
    }

    async fn read_backup(&self, to: VoterId, number: u64, offset: u64) -> Outcome<CopyReply> {
        let mut backups = self.shared.outgoing.0.lock().await;
        let reads = match backups.get(&to) {
            Some(backup) if backup.number == number => backup.reads.clone(),
            _ if offset == 0 => {
                let (reads, requests) = mpsc::channel(1);
                backups.insert(to, Backup { number, reads: reads.clone() });
                tasks::spawn(send(self.clone(), self.start_backup().await?, requests));
                reads
            }
            _ => return Err(INTERRUPTED.to_owned()),
        };
        drop(backups);
        let (reply, response) = oneshot::channel();
        reads.send(Read { offset, reply }).await.map_err(|_| INTERRUPTED)?;
        response.await.map_err(|_| INTERRUPTED)?
    }
}

/// Answers the reads of one backup. Returning kills the tool, which releases its locks.
async fn send(server: Server, mut backup: Stream, mut requests: mpsc::Receiver<Read>) {
    let mut sent = 0;
    let mut chunk = vec![0; CHUNK_BYTES];
    while let Some(read) = next_read(&server, &mut requests).await
        && read.offset == sent
    {
        let reply = match timeout(PATIENCE, backup.socket.read(&mut chunk)).await {
            Ok(Ok(0)) => backup.finish().await.map(|()| CopyReply::End),
            Ok(Ok(length)) => {
                sent += length as u64;
                Ok(CopyReply::Chunk(Chunk(STANDARD.encode(&chunk[..length]))))
            }
            Ok(Err(error)) => Err(format!("cannot read the backup: {error}")),
            Err(_) => Ok(CopyReply::Chunk(Chunk(String::new()))),
        };
        let is_last = !matches!(reply, Ok(CopyReply::Chunk(_)));
        if read.reply.send(reply).is_err() || is_last {
            return;
        }
    }
}

async fn next_read(server: &Server, requests: &mut mpsc::Receiver<Read>) -> Option<Read> {
    let since = Instant::now();
    loop {
        if let Ok(read) = timeout(PATIENCE, requests.recv()).await {
            return read;
        }
        if since.elapsed() >= IDLE_TIMEOUT || server.is_blocked_by_backup().await {
            return None;
        }
    }
}
