//! Cluster creation: the first member invites (`baton cluster init`), and the others join with a
//! token (`baton cluster join`).
//!
//! The token contains the first member's addresses and a secret that is unique to the invitation.
//! The secret is the pre-shared key of a Noise handshake, so both sides prove that they have the
//! token and an eavesdropper learns nothing. Over that channel, the joining machine sends its
//! interfaces and addresses, and receives the cluster key and configuration.
//!
//! [`server`] and [`client`] are the two sides, [`invitees`] matches machines to members, [`draft`]
//! generates a configuration from options, and [`files`] installs files atomically.
//! docs/concepts/security.md describes the threat model.

#![forbid(unsafe_code)]

pub mod channel;
pub mod client;
pub mod draft;
pub mod files;
pub mod invitees;
mod limit;
pub mod links;
pub mod machine;
pub mod message;
pub mod ports;
pub mod server;
pub mod token;
pub mod writer;

#[cfg(test)]
mod tests {
    #[test]
    fn parsers_take_any_input() {
        baton_parsers::replay();
    }
}
