//! Carries out the rebuild of a replica that has left the replica set.

use std::path::{Path, PathBuf};

use baton_cluster::{
    ids::VoterId,
    replication::{
        Instance,
        copy::{CopyReply, CopyRequest},
    },
};
use tracing::warn;

use super::Replicas;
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
    /// Delete the previous data, and then copy the primary.
    Discard,
}

impl Method {
    /// Chooses the cheapest method that destroys no confirmed write (rule 14).
    pub fn choose(own: &Instance, primary: &Instance) -> Self {
        let has_diverged = !primary.contains(own);
        if has_diverged && primary.supersedes(own) { Self::Rewind } else { Self::Copy }
    }
}

impl Replicas {
    pub fn rebuild_command(&self) -> String {
        format!("baton resource rebuild {} --node {}", self.info.name(), self.info.node)
    }

    /// This file makes the next agent repeat a requested rebuild that was interrupted.
    fn request_file(&self) -> PathBuf {
        self.info.data_dir.join(format!("{}.rebuild", self.info.file_stem()))
    }

    pub(super) async fn remember_rebuild(&self) -> Outcome {
        let file = self.request_file();
        tokio::fs::write(&file, "").await.map_err(|error| format!("cannot write {}: {error}", file.display()))
    }

    pub(super) async fn is_rebuild_requested(&self) -> bool {
        tools::exists(self.request_file()).await
    }

    pub async fn request_copy(&self, node: VoterId, request: CopyRequest) -> Outcome<CopyReply> {
        self.log.copy(&self.info, node, request).await
    }

    /// Returns the method that has succeeded.
    pub(super) async fn rebuild(self, server: Server, node: VoterId, host: String, method: Method) -> Outcome<Method> {
        let size = match self.request_copy(node, CopyRequest::Prepare).await {
            Ok(CopyReply::Size(bytes)) => Some(bytes),
            _ => None,
        };
        if method == Method::Rewind && size.is_some() && self.try_rewind(&server, node).await {
            return Ok(method);
        }
        let bytes = match size {
            Some(bytes) => bytes,
            // The primary's agent may be too old to answer. The copy still ends before the disk is full.
            None => server.layout().await.size().await.unwrap_or(0),
        };
        let discards_data = method == Method::Discard;
        let source =
            Source { replicas: self.clone(), node, host, bytes, discards_data, stop_timeout: self.info.timeouts.stop };
        let copied = self.copy(&server, &source).await;
        tools::remove(&self.request_file()).await?;
        copied.map(|()| Method::Copy)
    }

    async fn try_rewind(&self, server: &Server, node: VoterId) -> bool {
        let is_rewound = server.rewind(server).await.unwrap_or_else(|error| {
            warn!(resource = self.info.name(), error, "cannot rewind the replica; copying the primary instead");
            false
        });
        if is_rewound {
            let text = format!(
                "the replica was rewound to follow {}, which has undone only unconfirmed writes",
                self.name_of(node)
            );
            self.report(HealthEvent::Degraded(text));
        }
        is_rewound
    }

    async fn copy(&self, server: &Server, source: &Source) -> Outcome {
        server.stop_copying().await?;
        let mut text = format!("the replica was rebuilt from {}", self.name_of(source.node));
        if let Some(previous) = server.rebuild(server, source).await? {
            text += &format!("; its previous data is in {}", previous.display());
        }
        self.report(HealthEvent::Degraded(text));
        for copy in copies::list(&server.layout().await).await.iter().rev().skip(self.keep_copies) {
            self.delete_copy(copy, &format!("`keep_copies` is {}", self.keep_copies)).await?;
        }
        Ok(())
    }

    pub async fn delete_copy(&self, copy: &Path, reason: &str) -> Outcome {
        copies::delete(copy).await?;
        warn!(resource = self.info.name(), path = %copy.display(), reason, "deleted data that was set aside");
        self.report(HealthEvent::Degraded(format!("{} was deleted, because {reason}", copy.display())));
        Ok(())
    }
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
            Method::choose(&Instance { tips: [(branch.to_owned(), end)].into(), ..Instance::default() }, &primary)
        };
        assert_eq!(method("replaced", 11), Method::Rewind);
        assert_eq!(method("replaced", 7), Method::Copy, "a rewind does not help a server that is too far behind");
        assert_eq!(method("given up", 6), Method::Copy);
    }
}
