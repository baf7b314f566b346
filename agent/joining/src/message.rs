//! The messages of the join protocol, sent as JSON over the encrypted channel. Their size is
//! bounded.

use std::net::IpAddr;

use serde::{Deserialize, Serialize, de::DeserializeOwned};
use thiserror::Error;

use crate::ports::{Ends, Outcome};

/// The protocol version, which increases with every incompatible change.
pub const PROTOCOL: u16 = 1;
/// The maximum size of a [`Hello`], enough for several thousand interfaces.
pub const HELLO_BYTES_MAX: usize = 1 << 20;
/// A response contains a configuration of up to 4 MiB, which JSON escaping enlarges.
pub const RESPONSE_BYTES_MAX: usize = 9 << 20;

/// A network interface of the joining machine.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Interface {
    pub name: String,
    /// The addresses and their prefix lengths, excluding loopback addresses.
    pub addresses: Vec<(IpAddr, u8)>,
}

/// The first message from a joining machine.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Hello {
    /// [`PROTOCOL`].
    pub protocol: u16,
    /// Identifies the machine across retries; see [`super::machine::claim_id`].
    pub claim: String,
    /// The member name, if the operator specified it.
    pub name: Option<String>,
    /// The client-facing interfaces, if the operator specified them.
    #[serde(rename = "front")]
    pub client_interfaces: Vec<String>,
    /// All interfaces of the machine.
    #[serde(rename = "devices")]
    pub interfaces: Vec<Interface>,
    /// The machine's keepalived.conf with its included files, for a trial.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub keepalived: Option<baton_config::SecretText>,
}

/// A message from a joining machine after the [`Welcome`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(untagged, deny_unknown_fields)]
pub enum Request {
    /// The machine has opened its ports on these links. The response is [`Response::PortsOpen`].
    TestPorts { links: Vec<Ends> },
    /// The machine has finished its side of the test. The response is [`Response::PortsTested`].
    PortsTested { outcomes: Vec<Outcome> },
    /// The machine's files are written.
    Done {},
}

/// A message from the first member.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "answer", rename_all = "snake_case")]
pub enum Response {
    /// The configuration needs information from other machines. The next response follows without a
    /// request.
    Wait {
        /// The names of those machines.
        missing: Vec<String>,
    },
    Welcome(Welcome),
    Refused(Refusal),
    PortsOpen {
        links: Vec<Ends>,
    },
    PortsTested {
        outcomes: Vec<Outcome>,
    },
    /// Acknowledges [`Request::Done`]: the machine now counts as joined.
    Bye,
}

/// The data that a joining machine installs.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Welcome {
    /// The machine's member name.
    pub name: String,
    /// The content of the cluster key file.
    pub key: String,
    /// The content of the admin key file, which only a node receives.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub admin_key: Option<String>,
    /// The first member's configuration.
    pub configuration: String,
    /// Whether the first member knows [`Request::TestPorts`].
    #[serde(default)]
    pub tests_ports: bool,
}

impl std::fmt::Debug for Welcome {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Welcome({}, …)", self.name)
    }
}

/// The reason why a machine may not join.
#[derive(Clone, Debug, PartialEq, Eq, Error, Serialize, Deserialize)]
#[serde(tag = "reason", rename_all = "snake_case")]
pub enum Refusal {
    #[error(
        "the first member uses join protocol {theirs}, but this machine uses {PROTOCOL}; install the same \
         version on both"
    )]
    Protocol {
        /// The first member's protocol version.
        theirs: u16,
    },
    /// None of the machine's addresses identifies a member.
    #[error(
        "this machine has none of the cluster's backplane addresses; bring up its backplane interface, or \
         specify its name with `--as NAME` (not joined yet: {})",
        list(free)
    )]
    Nameless {
        /// The members that have not joined yet.
        free: Vec<String>,
    },
    #[error("the configuration has no member \"{name}\" (not joined yet: {})", list(free))]
    Unknown {
        name: String,
        /// The members that have not joined yet.
        free: Vec<String>,
    },
    #[error(
        "another machine has already joined as {name}. If that was one of your machines, restart `baton \
         cluster init`. Otherwise the token has leaked: stop `baton cluster init`, move its key file away so \
         that a new key is generated, start it again, and rejoin all members with `--force`"
    )]
    Taken { name: String },
    #[error(
        "{name} is not invited, because it is the first member or was excluded by `--only` (not joined yet: {})",
        list(free)
    )]
    NotInvited {
        name: String,
        /// The members that have not joined yet.
        free: Vec<String>,
    },
    #[error("{name} has no interface {device} (available: {}); {}", list(devices),
        if *fixed {
            "correct `interfaces` on the first member and restart `baton cluster init`"
        } else {
            "choose one with `--interface INTERFACE`"
        }
    )]
    NoDevice {
        name: String,
        /// The missing interface.
        device: String,
        /// The available interfaces.
        devices: Vec<String>,
        /// Whether the missing interface comes from an existing configuration.
        fixed: bool,
    },
    /// The client-facing interface cannot be detected.
    #[error(
        "cannot detect the client-facing interface of {name}; specify it with `--interface INTERFACE` \
         (available: {})",
        list(devices)
    )]
    WhichFront {
        name: String,
        /// The available interfaces.
        devices: Vec<String>,
    },
    /// None of several client-facing interfaces is in the network of a VIP.
    #[error(
        "none of the interfaces of {name} ({}) has an address in the network of {vip}; name only one with \
         `--interface`, or write the configuration file and give that VIP a `device`",
        interfaces.join(", ")
    )]
    NoSubnet { name: String, vip: std::net::IpAddr, interfaces: Vec<String> },
    /// The existing configuration specifies other interfaces.
    #[error(
        "the configuration sets the interfaces of {name} to {}; omit `--interface`, or correct the file on the \
         first member and restart `baton cluster init`",
        list(front)
    )]
    OtherFront {
        name: String,
        /// The interfaces in the configuration.
        front: Vec<String>,
    },
}

fn list(names: &[String]) -> String {
    if names.is_empty() { "none".to_owned() } else { names.join(", ") }
}

/// Decodes a message. The error text never includes message content.
pub(super) fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, String> {
    serde_json::from_slice(bytes).map_err(|e| format!("an invalid message (line {}, column {})", e.line(), e.column()))
}

/// Decodes a hello. One with another protocol version is refused regardless of its other fields.
pub(super) fn decode_hello(bytes: &[u8]) -> Result<Result<Hello, Refusal>, String> {
    #[derive(Deserialize)]
    struct Version {
        protocol: u16,
    }
    if decode::<Version>(bytes)?.protocol != PROTOCOL {
        return Ok(Err(Refusal::Protocol { theirs: PROTOCOL }));
    }
    decode(bytes).map(Ok)
}

#[cfg(any(test, fuzzing))]
baton_parsers::parser!("joining", |bytes| {
    if let Ok(Ok(hello)) = decode_hello(bytes) {
        drop(super::invitees::Invitees::example().claim(&hello));
    }
    if let Ok(Response::Refused(refusal)) = decode(bytes) {
        refusal.to_string();
    }
});

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hello_with_another_protocol_version_is_refused() {
        let refused = decode_hello(br#"{"protocol":9,"something":"new"}"#);
        assert_eq!(refused, Ok(Err(Refusal::Protocol { theirs: PROTOCOL })));
        assert!(decode_hello(b"{}").is_err() && decode_hello(br#"{"protocol":1}"#).is_err());
    }

    #[test]
    fn debug_output_omits_the_key() {
        let welcome = Welcome {
            tests_ports: true,
            name: "lb2".into(),
            key: "secret".into(),
            admin_key: Some("secret".into()),
            configuration: "secret".into(),
        };
        assert_eq!(format!("{welcome:?}"), "Welcome(lb2, …)");
    }
}
