//! Decides which address this member uses on a backplane link.

use std::net::IpAddr;

use serde::{Deserialize, Serialize};

use baton_netlink::address::share_network;

/// Identifies a network card. A clone of a virtual machine has another MAC address, and must not take the
/// place of the original.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Card {
    pub name: String,
    pub mac: [u8; 6],
}

/// An address of this machine that is neither a VIP nor in use on another link.
#[derive(Clone, Debug)]
pub struct Assigned {
    pub ip: IpAddr,
    pub prefix: u8,
    pub card: Option<Card>,
}

/// What this member remembers about one of its links.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Memory {
    /// The card that last had the link's address.
    pub card: Option<Card>,
    /// The address that an operator has named.
    pub requested: Option<IpAddr>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Choice {
    /// The machine has an address that is known to be the link's.
    Known(IpAddr),
    /// The link's card has another address instead.
    Replacement(IpAddr),
    Missing,
}

pub fn choose(configured: IpAddr, current: IpAddr, memory: &Memory, assigned: &[Assigned]) -> Choice {
    let mut known = memory.requested.into_iter().chain([configured, current]);
    if let Some(ip) = known.find(|ip| assigned.iter().any(|address| address.ip == *ip)) {
        return Choice::Known(ip);
    }
    // A DHCP client assigns a link-local address when it gets no lease.
    let is_usable =
        |ip: IpAddr| ip.is_ipv4() == configured.is_ipv4() && !matches!(ip, IpAddr::V4(ip) if ip.is_link_local());
    let on_card = assigned.iter().filter(|it| memory.card.is_some() && it.card == memory.card && is_usable(it.ip));
    match on_card.min_by_key(|address| !share_network(address.ip, configured, address.prefix)) {
        Some(address) => Choice::Replacement(address.ip),
        None => Choice::Missing,
    }
}

#[cfg(test)]
mod tests {
    use super::{Choice::*, *};

    fn ip(text: &str) -> IpAddr {
        text.parse().unwrap()
    }

    fn card(number: u8) -> Option<Card> {
        Some(Card { name: "eth0".into(), mac: [2, 0, 0, 0, 0, number] })
    }

    /// The link is configured as 10.0.0.1, and the machine has these addresses on card 1.
    fn choice(current: &str, memory: &Memory, addresses: &[&str]) -> Choice {
        let assigned: Vec<_> = addresses.iter().map(|it| Assigned { ip: ip(it), prefix: 24, card: card(1) }).collect();
        choose(ip("10.0.0.1"), ip(current), memory, &assigned)
    }

    #[test]
    fn a_lost_address_is_replaced_by_the_closest_one_on_the_same_card() {
        let memory = Memory { card: card(1), requested: None };
        assert_eq!(choice("10.0.0.1", &memory, &["9.0.0.1", "10.0.0.7"]), Replacement(ip("10.0.0.7")));
        assert_eq!(choice("10.0.0.1", &memory, &["9.0.0.1"]), Replacement(ip("9.0.0.1")));
        assert_eq!(choice("10.0.0.1", &memory, &["169.254.1.1", "fd00::1"]), Missing);
    }

    #[test]
    fn neither_a_clone_nor_a_mistyped_address_gets_a_replacement() {
        for card in [card(2), None] {
            assert_eq!(choice("10.0.0.1", &Memory { card, requested: None }, &["10.0.0.7"]), Missing);
        }
    }

    #[test]
    fn the_configured_address_is_used_again_unless_an_operator_has_named_another() {
        let mut memory = Memory { card: card(1), requested: None };
        assert_eq!(choice("10.0.0.7", &memory, &["10.0.0.5", "10.0.0.7"]), Known(ip("10.0.0.7")));
        assert_eq!(choice("10.0.0.7", &memory, &["10.0.0.1", "10.0.0.7"]), Known(ip("10.0.0.1")));
        memory.requested = Some(ip("10.0.0.7"));
        assert_eq!(choice("10.0.0.1", &memory, &["10.0.0.1", "10.0.0.7"]), Known(ip("10.0.0.7")));
    }
}
