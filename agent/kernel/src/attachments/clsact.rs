//! The clsact filters of a device, as the kernel lists them: which are whose, and in which order
//! they run.

use aya::programs::{
    ProgramError, TcAttachType,
    links::Link as _,
    tc::{SchedClassifierLink, TcHandle},
};
use baton_netlink::{
    NetlinkError, RequestSocket,
    wire::{attributes, text, u32_at},
};
use netlink_packet_core::Emitable;

use crate::{Interface, KernelConfig, bpf::object};

const RTM_GETTFILTER: u16 = 46;
/// struct tcmsg (linux/rtnetlink.h): family, interface, handle, parent, info.
const HEADER_LEN: usize = 20;
const TCA_OPTIONS: u16 = 2;
const TCA_BPF_NAME: u16 = 7;
const TCA_BPF_ID: u16 = 11;
/// `TC_H_MAKE(TC_H_CLSACT, TC_H_MIN_INGRESS)` and the same for egress (linux/pkt_sched.h).
const INGRESS: u32 = 0xffff_fff2;
const EGRESS: u32 = 0xffff_fff3;

/// The upper half of the handles of Baton's filters. Others count from 1 or let the kernel choose,
/// and a request for a handle that is taken may replace the program behind it, whoever's it is.
const HANDLE_MAJOR: u16 = 0x0ba7;

/// Whose programs they are: the cluster's number and the voter's.
pub(crate) type FilterOwner = (u64, u64);

pub(crate) fn voter(config: &KernelConfig) -> FilterOwner {
    (config.cluster_id.into(), config.me.0.into())
}

/// A filter of a device's ingress or egress.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Filter {
    priority: u16,
    handle: u32,
    /// The name of its program; empty for a filter that is no BPF program.
    pub(crate) name: String,
    /// Its program's number.
    pub(crate) program: Option<u32>,
}

struct Request([u8; HEADER_LEN]);

impl Emitable for Request {
    fn buffer_len(&self) -> usize {
        HEADER_LEN
    }

    fn emit(&self, buffer: &mut [u8]) {
        buffer[..HEADER_LEN].copy_from_slice(&self.0);
    }
}

/// The filters of a device in the order in which they run. To be called in the agent's network
/// namespace.
///
/// # Errors
/// As [`RequestSocket::dump`].
pub(crate) fn list(interface: &Interface, direction: TcAttachType) -> Result<Vec<Filter>, NetlinkError> {
    let parent = if direction == TcAttachType::Ingress { INGRESS } else { EGRESS };
    let mut header = [0; HEADER_LEN];
    header[4..8].copy_from_slice(&interface.ifindex.to_ne_bytes());
    header[12..16].copy_from_slice(&parent.to_ne_bytes());
    let kept = RequestSocket::open()?.dump(RTM_GETTFILTER, &Request(header))?;
    Ok(kept.iter().filter_map(|(_, payload)| parse(payload)).collect())
}

/// `None` for the head of a priority, which the kernel lists as well.
fn parse(payload: &[u8]) -> Option<Filter> {
    let (handle, info) = (u32_at(payload, 8)?, u32_at(payload, 16)?);
    let options = attributes(payload, HEADER_LEN).find(|(kind, _)| *kind == TCA_OPTIONS).map_or(&[][..], |(_, v)| v);
    let option = |wanted| attributes(options, 0).find(|(kind, _)| *kind == wanted).map(|(_, value)| value);
    (handle != 0).then(|| Filter {
        priority: (info >> 16) as u16,
        handle,
        name: option(TCA_BPF_NAME).map(text).unwrap_or_default(),
        program: option(TCA_BPF_ID).and_then(|value| u32_at(value, 0)),
    })
}

/// A handle of Baton's that no filter of this priority has.
pub(crate) fn free_handle(filters: &[Filter], priority: u16) -> TcHandle {
    let taken = |handle: &TcHandle| filters.iter().any(|f| f.priority == priority && f.handle == u32::from(*handle));
    // More than a priority can hold: the first one is as good as any, and refused by the kernel.
    (1..=u16::MAX)
        .map(|minor| TcHandle::new(HANDLE_MAJOR, minor))
        .find(|handle| !taken(handle))
        .unwrap_or(TcHandle::new(HANDLE_MAJOR, 1))
}

impl Filter {
    /// Whether this voter, in whatever incarnation, has put it there. Maps of another layout cannot
    /// be read: then the program's name speaks.
    pub(crate) fn belongs_to(&self, voter: FilterOwner) -> bool {
        object::is_ours(&self.name)
            && self.program.and_then(object::control_of).is_none_or(|control| {
                control.rows().first().is_some_and(|control| (control.cluster.load(), control.me.load()) == voter)
            })
    }

    /// Takes it off the device.
    pub(crate) fn remove(&self, interface: &Interface, direction: TcAttachType) -> Result<(), ProgramError> {
        let handle = TcHandle::from(self.handle);
        SchedClassifierLink::attached(&interface.name, direction, self.priority, handle, None)?.detach()
    }
}

/// Takes this voter's filters off a device whose program is among those named.
pub(crate) fn remove(
    interface: &Interface,
    direction: TcAttachType,
    voter: FilterOwner,
    matches_name: impl Fn(&str) -> bool,
) {
    let found = list(interface, direction).unwrap_or_else(|error| {
        tracing::debug!(device = interface.name, %error, "filters cannot be listed");
        Vec::new()
    });
    for filter in found.iter().filter(|filter| matches_name(&filter.name) && filter.belongs_to(voter)) {
        if let Err(error) = filter.remove(interface, direction) {
            tracing::warn!(interface = %interface.name, program = %filter.name, %error, "cannot remove tc filter");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn attribute(kind: u16, value: &[u8]) -> Vec<u8> {
        let length = u16::try_from(4 + value.len()).unwrap();
        let mut bytes = [&length.to_ne_bytes()[..], &kind.to_ne_bytes(), value].concat();
        bytes.resize(bytes.len().next_multiple_of(4), 0);
        bytes
    }

    #[test]
    fn a_filter_is_read_and_a_head_is_none() {
        let mut message = vec![0; HEADER_LEN];
        message[16..20].copy_from_slice(&(1u32 << 16 | 3).to_ne_bytes());
        assert_eq!(parse(&message), None);
        message[8..12].copy_from_slice(&7u32.to_ne_bytes());
        message.extend(attribute(1, b"bpf\0"));
        message.extend(attribute(2, &[attribute(7, b"gate_egress\0"), attribute(11, &9u32.to_ne_bytes())].concat()));
        let filter = Filter { priority: 1, handle: 7, name: "gate_egress".into(), program: Some(9) };
        assert_eq!(parse(&message), Some(filter));
        assert_eq!(parse(&message[..12]), None);
    }

    #[test]
    fn free_handle_skips_used_handles() {
        let filter = |priority, minor| {
            let handle = TcHandle::new(HANDLE_MAJOR, minor).into();
            Filter { priority, handle, name: String::new(), program: None }
        };
        let existing = [filter(1, 1), filter(2, 2), filter(1, 3)];
        assert_eq!(free_handle(&existing, 1), TcHandle::new(HANDLE_MAJOR, 2));
        assert_eq!(free_handle(&existing, 2), TcHandle::new(HANDLE_MAJOR, 1));
    }
}
