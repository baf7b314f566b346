//! The thread and its system calls.

mod sockets;
mod sockops;
mod source;
pub mod worker;
