//! How machines become a cluster: the first one invites (`baton cluster init`), the others join by a token (`baton cluster join`).
//!
//! The token carries where the first machine listens and a secret that only this invitation knows. The secret is the pre-shared key of
//! a Noise handshake, so that each side proves to the other that it was given the token, and a stranger learns nothing. Through that
//! channel the other machine says which devices and addresses it has, and gets the cluster's key and configuration.
//!
//! [`invitees`] decides who is who, [`host`] serves, [`guest`] asks; [`draft`] writes a configuration out of options, [`files`] puts
//! whole files in their places. docs/concepts/security.md says what this protects against.

pub mod channel;
pub mod devices;
pub mod draft;
pub mod files;
pub mod guest;
pub mod host;
pub mod invitees;
mod limit;
pub mod message;
pub mod token;

#[cfg(test)]
mod tests {
    #[test]
    fn parsers_take_any_input() {
        baton_parsers::replay();
    }
}
