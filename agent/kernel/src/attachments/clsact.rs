//! Finds and removes Baton's clsact filters, and chooses handles for new ones.

use aya::programs::{
    ProgramError, TcAttachType,
    links::Link as _,
    tc::{SchedClassifierLink, TcHandle},
};
use baton_netlink::{
    NetlinkError, RequestSocket,
    tc::{self, Filter, Qdisc},
};

use crate::{Chain, Hook, Interface, KernelConfig, KernelError, Mechanism, bpf::object, interfaces};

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
    SchedClassifierLink::attached(interface.ifindex, direction.into(), filter.priority, filter.handle.into(), None)?
        .detach()
}

/// Fails if one of these interfaces needs clsact filters and cannot have them.
pub(crate) fn refuse_ingress_qdisc<'a>(
    chain: Chain,
    interfaces: impl Iterator<Item = &'a Interface>,
) -> Result<(), KernelError> {
    if chain.uses_tcx() {
        return Ok(());
    }
    let qdiscs = tc::qdiscs()?;
    for interface in interfaces {
        if qdiscs.get(&interface.ifindex) == Some(&Qdisc::Ingress) {
            return Err(KernelError::IngressQdisc { interface: interface.name.clone() });
        }
    }
    Ok(())
}

/// Removes this voter's filters from all interfaces, except those in `kept`.
pub(crate) fn remove_except(voter: FilterOwner, kept: &[Hook]) {
    for (interface, qdisc) in interfaces_with_qdisc() {
        let is_kept = |filter: &Filter| {
            let mut filters = kept.iter().filter(|hook| hook.mechanism == Mechanism::Clsact);
            filters.any(|hook| hook.interface.ifindex == interface.ifindex && hook.program == filter.name)
        };
        if let Err(error) = clean(&interface, qdisc, &|filter| !is_kept(filter) && belongs_to(filter, voter)) {
            tracing::warn!(interface = interface.name, %error, "cannot remove tc filter");
        }
    }
}

/// Removes the filters of all clusters.
pub(crate) fn remove_all() -> anyhow::Result<()> {
    for (interface, qdisc) in interfaces_with_qdisc() {
        let cleaned = clean(&interface, qdisc, &|filter| object::is_ours(&filter.name));
        cleaned.map_err(|error| error.context(format!("cannot remove a tc filter from {}", interface.name)))?;
    }
    Ok(())
}

fn interfaces_with_qdisc() -> impl Iterator<Item = (Interface, Qdisc)> {
    // A kernel that cannot list qdiscs has none.
    let qdiscs = tc::qdiscs().unwrap_or_default().into_iter();
    qdiscs.filter_map(|(ifindex, qdisc)| {
        Some((Interface { ifindex, name: interfaces::query(ifindex).ok()?.name }, qdisc))
    })
}

/// Also deletes a clsact qdisc that has lost its last filter, to make room for an ingress qdisc.
fn clean(interface: &Interface, qdisc: Qdisc, is_unwanted: &dyn Fn(&Filter) -> bool) -> anyhow::Result<()> {
    let mut has_removed = false;
    let mut is_in_use = qdisc == Qdisc::Ingress;
    for direction in [TcAttachType::Ingress, TcAttachType::Egress] {
        for filter in list(interface, direction)? {
            if is_unwanted(&filter) {
                detach(&filter, interface, direction)?;
                has_removed = true;
            } else {
                is_in_use = true;
            }
        }
    }
    if has_removed && !is_in_use {
        tc::delete_clsact(&mut RequestSocket::open()?, interface.ifindex)?;
    }
    Ok(())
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
