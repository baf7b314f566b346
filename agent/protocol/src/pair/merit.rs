//! Which of two nodes that are both alone has the better claim.

use serde::{Deserialize, Serialize};

/// Decides between two nodes that are both alone. The fields are compared in order, and the greater one wins.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Merit {
    pub clients: Clients,
    /// Whether the node owned a group before.
    pub was_owner: bool,
}

/// When clients have reached a node since it became alone.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Clients {
    Never = 1,
    Earlier,
    Recently,
}

impl Merit {
    /// Returns three bits that are never all zero.
    pub fn encode(self) -> u8 {
        (self.clients as u8) << 1 | u8::from(self.was_owner)
    }

    pub fn decode(bits: u8) -> Option<Self> {
        let mut all = [Clients::Never, Clients::Earlier, Clients::Recently].into_iter();
        Some(Self { clients: all.find(|clients| *clients as u8 == bits >> 1)?, was_owner: bits & 1 != 0 })
    }
}
