//! Raft's requests on the backplane channel: the client, the server and their messages.

pub(crate) mod client;
pub(crate) mod server;
pub(crate) mod wire;
