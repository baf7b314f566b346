//! Finds and removes Baton's clsact filters, and chooses handles for new ones.

use aya::programs::{
    ProgramError, TcAttachType,
    links::Link as _,
    tc::{SchedClassifierLink, TcHandle},
};
use baton_netlink::{
    NetlinkError, RequestSocket,
    tc::{self, Filter},
};

use crate::{Interface, KernelConfig, bpf::object};

/// The upper half of the handles of Baton's filters. Other software counts from 1 or lets the kernel
/// choose, and a request for a handle that is in use may replace its program.
const HANDLE_MAJOR: u16 = 0x0ba7;

/// The cluster ID and voter ID that a filter belongs to.
pub(crate) type FilterOwner = (u64, u64);

pub(crate) fn voter(config: &KernelConfig) -> FilterOwner {
    (config.cluster_id.into(), config.me.0.into())
}

/// Returns the filters of an interface in the order in which they run.
pub(crate) fn list(interface: &Interface, direction: TcAttachType) -> Result<Vec<Filter>, NetlinkError> {
    tc::filters(&mut RequestSocket::open()?, interface.ifindex, direction == TcAttachType::Ingress)
}

/// Returns a handle in Baton's range that no filter of this priority uses.
pub(crate) fn free_handle(filters: &[Filter], priority: u16) -> TcHandle {
    let taken = |handle: &TcHandle| filters.iter().any(|f| f.priority == priority && f.handle == u32::from(*handle));
    // If all handles are in use, the kernel refuses the first one.
    (1..=u16::MAX)
        .map(|minor| TcHandle::new(HANDLE_MAJOR, minor))
        .find(|handle| !taken(handle))
        .unwrap_or(TcHandle::new(HANDLE_MAJOR, 1))
}

/// Returns whether any incarnation of this voter attached a filter. Maps with another layout cannot
/// be read, so the program's name decides.
pub(crate) fn belongs_to(filter: &Filter, voter: FilterOwner) -> bool {
    object::is_ours(&filter.name)
        && filter.program.and_then(object::control_of).is_none_or(|control| {
            control.rows().first().is_some_and(|control| (control.cluster.load(), control.me.load()) == voter)
        })
}

pub(crate) fn detach(filter: &Filter, interface: &Interface, direction: TcAttachType) -> Result<(), ProgramError> {
    SchedClassifierLink::attached(&interface.name, direction, filter.priority, filter.handle.into(), None)?.detach()
}

/// Removes those of this voter's filters whose program name matches.
pub(crate) fn remove(
    interface: &Interface,
    direction: TcAttachType,
    voter: FilterOwner,
    matches_name: impl Fn(&str) -> bool,
) {
    let found = list(interface, direction).unwrap_or_else(|error| {
        tracing::debug!(interface = interface.name, %error, "filters cannot be listed");
        Vec::new()
    });
    for filter in found.iter().filter(|filter| matches_name(&filter.name) && belongs_to(filter, voter)) {
        if let Err(error) = detach(filter, interface, direction) {
            tracing::warn!(interface = %interface.name, program = %filter.name, %error, "cannot remove tc filter");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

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
