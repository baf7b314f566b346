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
pub(super) async fn send_cluster_events<B: Backend>(writer: &mut OwnedWriteHalf, backend: &B) -> io::Result<()> {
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
pub(super) async fn send_local_events<B: Backend>(
    reader: &mut (impl AsyncRead + Unpin),
    writer: &mut OwnedWriteHalf,
    backend: &B,
    follow: bool,
    since: u64,
) -> io::Result<()> {
    let mut subscription = backend.history().subscribe();
    let mut last_seq = since;
    for event in backend.history().since(since) {
        last_seq = event.seq();
        send(writer, &Response::Event { event: (*event).clone() }).await?;
    }
    if !follow {
        return send(writer, &Response::End {}).await;
    }
    let mut byte = [0; 1];
    loop {
        tokio::select! {
            // Any input from the client ends the stream, and so does end of file.
            _ = reader.read(&mut byte) => return Err(io::ErrorKind::UnexpectedEof.into()),
            event = subscription.recv() => match event {
                Ok(event) if event.seq() > last_seq => send(writer, &Response::Event { event: (*event).clone() }).await?,
                Ok(_) => (),
                Err(RecvError::Lagged(records)) => send(writer, &Response::Skipped { records }).await?,
                Err(RecvError::Closed) => return send(writer, &Response::End {}).await,
            },
        }
    }
}
