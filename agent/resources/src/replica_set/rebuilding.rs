//! Carries out the rebuild of a replica that has left the replica set.

use std::path::{Path, PathBuf};

use baton_replication::{
    Instance,
    copy::{CopyReply, CopyRequest},
};
use baton_types::ids::VoterId;
use tracing::warn;

use super::{QUERY_TIMEOUT, Replicas, within};
use crate::{
    HealthEvent,
    databases::{Outcome, Server, copies, tools, transfer::Source},
};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Method {
    /// Undo the unconfirmed writes that only this server has, or else make a copy.
    Rewind,
    /// Copy the primary, and set the previous data aside.
    Copy,
    /// The same for a server that could be rewound, but whose extra writes may have been confirmed.
    CopyToKeepWrites,
    /// Delete the previous data, and then copy the primary.
    Discard,
}

impl Method {
    /// Chooses the cheapest method that destroys no confirmed write (rule 14).
    pub fn choose(own: &Instance, primary: &Instance, can_rewind: bool) -> Self {
        if !can_rewind || primary.contains(own) {
            Self::Copy
        } else if primary.supersedes(own) {
            Self::Rewind
        } else {
            Self::CopyToKeepWrites
        }
    }

    pub fn describe(self, primary: &str) -> String {
        match self {
            Self::Rewind => format!("the replica is being rewound to follow {primary}, or copied if that fails"),
            Self::Copy | Self::CopyToKeepWrites | Self::Discard => {
                format!("the replica is being rebuilt from {primary}")
            }
        }
    }
}

impl Replicas {
    pub fn rebuild_command(&self) -> String {
        format!("baton resource rebuild {} --node {}", self.info.name(), self.info.node)
    }

    /// This file makes the next agent repeat a requested rebuild that was interrupted.
    fn request_file(&self) -> PathBuf {
        self.info.lasting_file("rebuild")
    }

    pub(super) async fn remember_rebuild(&self) -> Outcome {
        let file = self.request_file();
        tokio::fs::write(&file, "").await.map_err(|error| format!("cannot write {}: {error}", file.display()))
    }

    pub(super) async fn is_rebuild_requested(&self) -> bool {
        tools::exists(self.request_file()).await
    }

    /// This file names the branches of the primary that the server has followed last. Every promotion and
    /// restart of Redis changes them.
    fn followed_file(&self) -> PathBuf {
        self.info.lasting_file("followed")
    }

    pub(super) async fn has_followed(&self, primary: &Instance) -> bool {
        tokio::fs::read_to_string(self.followed_file()).await.is_ok_and(|known| known == branches(primary))
    }

    pub(super) async fn remember_followed(&self, primary: &Instance) {
        if !self.has_followed(primary).await {
            // Without the file, the next start only sets its data aside needlessly.
            tokio::fs::write(self.followed_file(), branches(primary)).await.ok();
        }
    }

    pub async fn request_copy(&self, node: VoterId, request: CopyRequest) -> Outcome<CopyReply> {
        self.log.copy(&self.info, node, request).await
    }

    /// Whether the server has certainly logged other writes than the primary at the same position.
    pub(super) async fn has_other_log(&self, server: &Server, primary: VoterId) -> Outcome<bool> {
        let Some(checkpoint) = server.last_checkpoint().await? else { return Ok(false) };
        let reply = within(QUERY_TIMEOUT, self.request_copy(primary, CopyRequest::Compare(checkpoint))).await?;
        Ok(matches!(reply, CopyReply::Differs(true)))
    }

    /// Returns the method that has succeeded.
    pub(super) async fn rebuild(self, server: Server, node: VoterId, host: String, method: Method) -> Outcome<Method> {
        let result = self.replace_data(&server, node, host, method).await;
        tools::remove(&self.request_file()).await?;
        if result.is_ok() {
            for copy in copies::list(&server.layout().await).await.iter().rev().skip(self.keep_copies) {
                self.delete_copy(copy, &format!("`keep_copies` is {}", self.keep_copies)).await?;
            }
        }
        result
    }

    async fn replace_data(&self, server: &Server, node: VoterId, host: String, method: Method) -> Outcome<Method> {
        let name = self.name_of(node);
        let bytes = match self.request_copy(node, CopyRequest::Prepare { checkpoint: method == Method::Rewind }).await {
            Ok(CopyReply::Size(bytes)) => bytes,
            Err(error) if matches!(method, Method::Rewind | Method::Discard) => return Err(error),
            // The primary's agent may be too old to answer. The copy still ends before the disk is full.
            _ => server.layout().await.size().await.unwrap_or(0),
        };
        server.stop_copying().await?;
        let mut text = format!("the replica was rebuilt from {name}");
        if method == Method::CopyToKeepWrites {
            text += ", because nothing proves that the writes which a rewind would undo were unconfirmed";
        }
        if method == Method::Rewind {
            match server.rewind(server).await {
                Ok(unarchived) => {
                    let text =
                        format!("the replica was rewound to follow {name}, which has undone only unconfirmed writes");
                    self.report_rebuild(text, "the WAL that it had not archived", unarchived);
                    return Ok(method);
                }
                Err(error) => {
                    warn!(resource = self.info.name(), error, "cannot rewind the replica; copying the primary instead");
                    text += &format!(", because it could not be rewound ({error})");
                }
            }
        }
        let discards_data = method == Method::Discard;
        let source =
            Source { replicas: self.clone(), node, host, bytes, discards_data, stop_timeout: self.info.timeouts.stop };
        let previous = server.rebuild(server, &source).await?;
        self.report_rebuild(text, "its previous data", previous);
        Ok(Method::Copy)
    }

    fn report_rebuild(&self, mut text: String, what: &str, kept: Option<PathBuf>) {
        if let Some(path) = kept {
            text += &format!("; {what} is in {}", path.display());
        }
        self.report(HealthEvent::Rebuilt(text));
    }

    pub async fn delete_copy(&self, copy: &Path, reason: &str) -> Outcome {
        copies::delete(copy).await?;
        warn!(resource = self.info.name(), path = %copy.display(), reason, "deleted data that was set aside");
        self.report(HealthEvent::Rebuilt(format!("{} was deleted, because {reason}", copy.display())));
        Ok(())
    }
}

fn branches(server: &Instance) -> String {
    server.history.keys().map(String::as_str).collect::<Vec<_>>().join(" ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_end_of_a_superseded_branch_is_rewound() {
        let primary = Instance {
            history: [("given up".to_owned(), 5), ("replaced".to_owned(), 10)].into(),
            superseded: ["replaced".to_owned()].into(),
            ..Instance::default()
        };
        let method = |branch: &str, end| {
            Method::choose(&Instance { tips: [(branch.to_owned(), end)].into(), ..Instance::default() }, &primary, true)
        };
        assert_eq!(method("replaced", 11), Method::Rewind);
        assert_eq!(method("replaced", 7), Method::Copy, "a rewind does not help a server that is too far behind");
        assert_eq!(method("given up", 6), Method::CopyToKeepWrites);
    }
}
