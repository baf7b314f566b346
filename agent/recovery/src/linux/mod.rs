//! The thread and its system calls.

mod capture;
mod courier;
mod packet;
mod sockets;
mod sockops;
pub mod source;
pub mod worker;
