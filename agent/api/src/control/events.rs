//! Streams the event history to a client of the control socket.

use std::io;

use tokio::{
    io::{AsyncRead, AsyncReadExt as _},
    net::unix::OwnedWriteHalf,
    sync::broadcast::error::RecvError,
};

use super::send;
use crate::{Backend, protocol::Response};

/// Sends the events of all members, and names the members whose events are missing.
pub(super) async fn of_cluster<B: Backend>(writer: &mut OwnedWriteHalf, backend: &B) -> io::Result<()> {
    let (remote, missing) = backend.remote_events().await;
    let local = backend.history().since(0).into_iter().map(|event| (*event).clone());
    for event in local.chain(remote) {
        send(writer, &Response::Event { event }).await?;
    }
    if !missing.is_empty() {
        send(writer, &Response::Missing { members: missing }).await?;
    }
    send(writer, &Response::End {}).await
}

/// Sends this member's events. With `follow`, continues until the client disconnects.
pub(super) async fn of_this_member<B: Backend>(
    reader: &mut (impl AsyncRead + Unpin),
    writer: &mut OwnedWriteHalf,
    backend: &B,
    follow: bool,
    since: u64,
) -> io::Result<()> {
    let mut news = backend.history().follow();
    let mut seen = since;
    for event in backend.history().since(since) {
        seen = event.seq();
        send(writer, &Response::Event { event: (*event).clone() }).await?;
    }
    if !follow {
        return send(writer, &Response::End {}).await;
    }
    let mut byte = [0; 1];
    loop {
        tokio::select! {
            // Whatever a follower says, it ends the stream: so does its end.
            _ = reader.read(&mut byte) => return Err(io::ErrorKind::UnexpectedEof.into()),
            event = news.recv() => match event {
                Ok(event) if event.seq() > seen => send(writer, &Response::Event { event: (*event).clone() }).await?,
                Ok(_) => (),
                Err(RecvError::Lagged(records)) => send(writer, &Response::Skipped { records }).await?,
                Err(RecvError::Closed) => return send(writer, &Response::End {}).await,
            },
        }
    }
}
