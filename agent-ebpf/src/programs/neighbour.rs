//! Finds the address that an ARP (RFC 826, RFC 5227) or neighbor discovery (RFC 4861) packet
//! requests, responds for or announces.
//!
//! The gate blocks only packets that would make *this* node appear to have the address. A request
//! for a VIP passes at egress, because a standby may be a client of the VIP. An announcement passes
//! at ingress, because a standby must learn of the new owner.

use aya_ebpf::programs::TcContext;

use super::{
    frame::Frame,
    vip::{Address, mapped},
};

const NEIGHBOUR_SOLICITATION: u8 = 135;
const NEIGHBOUR_ADVERTISEMENT: u8 = 136;

/// An ARP packet for IPv4 over Ethernet, starting at the hardware type.
#[derive(Clone, Copy)]
#[repr(C)]
struct Arp {
    types: [u8; 6],
    operation: [u8; 2],
    sender_mac: [u8; 6],
    sender: [u8; 4],
    target_mac: [u8; 6],
    target: [u8; 4],
}

/// What a packet states about an address.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Claim {
    /// Nothing that the gate blocks.
    None,
    /// A request or a probe.
    Request,
    /// A response or an announcement.
    Response,
}

/// Classifies an ARP packet. Sets `address` to the target address at ingress, and to the sender
/// address at egress.
#[inline(always)]
pub fn arp(frame: &TcContext, network: u32, ingress: bool, address: &mut Address) -> Claim {
    const ETHERNET_IPV4: [u8; 6] = [0, 1, 8, 0, 6, 4];
    let Some(arp) = frame.get::<Arp>(network) else {
        return Claim::None;
    };
    if arp.types != ETHERNET_IPV4 {
        return Claim::None;
    }
    let announces = arp.sender == arp.target;
    if ingress {
        *address = mapped(arp.target);
        return if announces { Claim::None } else { Claim::Request };
    }
    *address = mapped(arp.sender);
    if announces || arp.operation == [0, 2] { Claim::Response } else { Claim::Request }
}

/// Classifies a neighbor discovery packet, and stores its target address in `target`.
///
/// At ingress, the gate applies to solicitations. At egress, it applies to advertisements, and to
/// solicitations from `::`, because duplicate address detection claims the address.
#[inline(always)]
pub fn discovery(frame: &TcContext, transport: u32, ingress: bool, source: &Address, target: &mut Address) -> Claim {
    let Some(kind) = frame.get::<u8>(transport) else {
        return Claim::None;
    };
    let advertisement = kind == NEIGHBOUR_ADVERTISEMENT;
    if !advertisement && kind != NEIGHBOUR_SOLICITATION {
        return Claim::None;
    }
    let unspecified = *source == [0; 4];
    let gated = if ingress { !advertisement } else { advertisement || unspecified };
    if !gated {
        return Claim::None;
    }
    if !frame.fill(transport + 8, target) {
        return Claim::None;
    }
    if advertisement { Claim::Response } else { Claim::Request }
}
