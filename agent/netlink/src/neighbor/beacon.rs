//! A short message in the padding of an ARP request, which passes the filters that drop IP packets.

use std::net::Ipv4Addr;

use crate::{
    frame::{ARP_LEN, ETHERTYPE_ARP, Frame},
    link::Mac,
};

/// The dummy address of RFC 7600. No host has it, so no switch answers from its cache instead of flooding.
pub(super) const ADDRESS: Ipv4Addr = Ipv4Addr::new(192, 0, 0, 8);

/// This fills an ARP request to the least size of an Ethernet frame.
pub type Payload = [u8; 60 - ARP_LEN];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BeaconFrame {
    /// The sender's addresses, as in any ARP request.
    pub mac: Mac,
    pub address: Ipv4Addr,
    pub payload: Payload,
}

impl BeaconFrame {
    /// Builds the frame, which is a broadcast unless it has a recipient.
    pub fn addressed_to(&self, recipient: Option<Mac>) -> Frame {
        let mut frame = Frame::request(recipient, self.mac, self.address, ADDRESS);
        frame.put(&self.payload);
        frame
    }

    pub fn parse(frame: &[u8]) -> Option<Self> {
        if frame.get(12..14)? != ETHERTYPE_ARP || frame.get(38..ARP_LEN)? != ADDRESS.octets() {
            return None;
        }
        Some(Self {
            mac: Mac(*frame.get(22..)?.first_chunk()?),
            address: Ipv4Addr::from(*frame.get(28..)?.first_chunk::<4>()?),
            payload: *frame.get(ARP_LEN..)?.first_chunk()?,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_whole_beacon_is_parsed() {
        let beacon = BeaconFrame { mac: Mac([2, 0, 0, 0, 0, 1]), address: [192, 0, 2, 1].into(), payload: [7; 18] };
        let frame = beacon.addressed_to(None);
        assert_eq!(BeaconFrame::parse(frame.as_bytes()), Some(beacon));
        assert!((0..60).all(|length| BeaconFrame::parse(&frame.as_bytes()[..length]).is_none()));
        let mut request = Frame::request(None, beacon.mac, beacon.address, [192, 0, 2, 2].into());
        assert_eq!(BeaconFrame::parse(request.put(&[0; 18]).as_bytes()), None);
    }
}
