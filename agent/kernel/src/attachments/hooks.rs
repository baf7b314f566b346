//! Attaches programs to interfaces: through TCX if the kernel has it, otherwise through
//! clsact, and through native XDP on request.
//!
//! TCX and XDP links are pinned, so they outlive the agent and the next agent can swap in its
//! programs without a gap. A clsact filter persists without a pin. The next agent inserts its own
//! filter in front, under a free handle, and then removes the old one.

use std::{
    io,
    path::{Path, PathBuf},
};

use aya::{
    Ebpf,
    programs::{
        LinkOrder, ProgramError, ProgramInfo, SchedClassifier, TcAttachType, XdpMode,
        links::{FdLink, LinkError, PinnedLink},
        tc::{self, NlOptions, TcAttach},
    },
};

use super::clsact::{self, FilterOwner};
use crate::{
    Interface, KernelError,
    bpf::{
        bpffs,
        object::{self, HEARTBEAT_XDP},
    },
    interfaces,
};

/// How tc programs are attached to an interface.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Chain {
    /// TCX if the kernel supports it, otherwise clsact.
    #[default]
    Auto,
    /// Always clsact.
    Clsact,
}

impl Chain {
    pub(crate) fn uses_tcx(self) -> bool {
        self == Self::Auto && crate::Features::detect().tcx
    }
}

/// How a program is attached.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mechanism {
    Tcx,
    Clsact,
    /// XDP in native mode.
    Xdp,
}

/// A program that is attached to an interface.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Hook {
    pub program: &'static str,
    pub interface: Interface,
    pub mechanism: Mechanism,
    /// The tc direction, or `None` for XDP.
    pub(crate) direction: Option<TcAttachType>,
    pub(crate) program_id: u32,
    /// The reason why the requested mechanism was not used.
    pub fallback: Option<String>,
}

/// Attaches the programs of one object and records the resulting hooks.
pub(crate) struct Attacher<'a> {
    /// A newly loaded object, or `None` to use the tc programs that are pinned in `folder`.
    pub(crate) ebpf: Option<&'a mut Ebpf>,
    pub(crate) dir: &'a Path,
    pub(crate) chain: Chain,
    pub(crate) voter: FilterOwner,
    pub(crate) hooks: Vec<Hook>,
}

impl Attacher<'_> {
    pub(crate) fn has(&self, program: &str, interface: &Interface) -> bool {
        self.hooks.iter().any(|hook| hook.interface.ifindex == interface.ifindex && hook.program == program)
    }

    /// Attaches a tc program first in its chain, or swaps it into its pinned link.
    pub(crate) fn tc(
        &mut self,
        program: &'static str,
        interface: &Interface,
        direction: TcAttachType,
        fallback: Option<String>,
    ) -> Result<(), KernelError> {
        let pin = self.pin(program, interface);
        let voter = self.voter;
        let classifier = match &mut self.ebpf {
            Some(ebpf) => object::classifier(ebpf, program)?,
            None => &mut SchedClassifier::from_pin(self.dir.join(program)).map_err(object::program_error(program))?,
        };
        let error = attach_error(program, interface);
        let mechanism = if self.chain.uses_tcx() { Mechanism::Tcx } else { Mechanism::Clsact };
        match mechanism {
            Mechanism::Tcx => tcx(classifier, interface, direction, &pin).map_err(error)?,
            _ => clsact(classifier, interface, direction, program, voter).map_err(error)?,
        }
        let program_id = classifier.info().map_err(object::program_error(program))?.id();
        self.hooks.push(Hook {
            program,
            interface: interface.clone(),
            mechanism,
            direction: Some(direction),
            program_id,
            fallback,
        });
        Ok(())
    }

    /// Attaches the XDP program in native mode, or swaps it into its pinned link.
    pub(crate) fn xdp(&mut self, interface: &Interface) -> Result<(), KernelError> {
        let pin = self.pin(HEARTBEAT_XDP, interface);
        let program = object::xdp(self.ebpf.as_mut().ok_or(KernelError::Missing(HEARTBEAT_XDP))?, HEARTBEAT_XDP)?;
        let error = attach_error(HEARTBEAT_XDP, interface);
        let attached = (|| {
            if let Some(old) = open_pinned_link(&pin) {
                if let Ok(link) = old.try_into()
                    && let Ok(id) = program.attach_to_link(link)
                    && interfaces::xdp_program(interface.ifindex)? == Some(program.info()?.id())
                {
                    return pin_link(into_fd_link(program.take_link(id)?)?, &pin);
                }
                unpin_link(&pin)?;
            }
            let id = program.attach(interface.ifindex, XdpMode::Driver)?;
            pin_link(into_fd_link(program.take_link(id)?)?, &pin)
        })();
        attached.map_err(error)?;
        let program_id = program.info().map_err(object::program_error(HEARTBEAT_XDP))?.id();
        self.hooks.push(Hook {
            program: HEARTBEAT_XDP,
            interface: interface.clone(),
            mechanism: Mechanism::Xdp,
            direction: None,
            program_id,
            fallback: None,
        });
        Ok(())
    }

    /// Removes the pinned links of interfaces and programs that are no longer wanted.
    pub(crate) fn remove_stale(&self) -> Result<(), KernelError> {
        let wanted: std::collections::BTreeSet<_> = self
            .hooks
            .iter()
            .filter(|hook| hook.mechanism != Mechanism::Clsact)
            .map(|hook| link_name(hook.program, &hook.interface))
            .collect();
        for name in bpffs::list_dir(self.dir)? {
            if name.starts_with(LINK_PREFIX) && !wanted.contains(&name) {
                bpffs::remove(&self.dir.join(name))?;
            }
        }
        Ok(())
    }

    fn pin(&self, program: &str, interface: &Interface) -> PathBuf {
        self.dir.join(link_name(program, interface))
    }
}

/// The name prefix of link pins.
pub(crate) const LINK_PREFIX: &str = "link_";

/// Uses the ifindex, because interface names can contain dots, which bpffs reserves, and can move
/// between interfaces.
fn link_name(program: &str, interface: &Interface) -> String {
    format!("{LINK_PREFIX}{program}_{}", interface.ifindex)
}

fn attach_error(program: &'static str, interface: &Interface) -> impl FnOnce(ProgramError) -> KernelError + use<> {
    let interface = interface.name.clone();
    move |source| KernelError::Attach { program, interface, source: Box::new(source) }
}

fn tcx(
    program: &mut SchedClassifier,
    interface: &Interface,
    direction: TcAttachType,
    pin: &Path,
) -> Result<(), ProgramError> {
    // Replacing a link's program does not move it ahead of a foreign program. In that case, attach
    // a new link at the head before removing the old one. Do the same if the old link's interface
    // is gone or its ifindex was reused.
    if let Some(link) = open_pinned_link(pin) {
        let running = link.info().map_err(|error| ProgramError::IOError(io::Error::other(error)))?.program_id();
        if matches!(foreign_programs_before(interface, direction, Mechanism::Tcx, running), Ok(Some(0)))
            && let Ok(link) = link.try_into()
            && let Ok(id) = program.attach_to_link(link)
        {
            return pin_link(into_fd_link(program.take_link(id)?)?, pin);
        }
    }
    let first = TcAttach::Tcx { attach_type: direction, order: LinkOrder::first() };
    let id = program.attach(interface.ifindex, first)?;
    let link = into_fd_link(program.take_link(id)?)?;
    if pin.exists() {
        unpin_link(pin)?;
    }
    pin_link(link, pin)
}

/// Returns the number of foreign programs that run before ours, or `None` if ours is not attached.
fn foreign_programs_before(
    interface: &Interface,
    direction: TcAttachType,
    mechanism: Mechanism,
    program: u32,
) -> Result<Option<usize>, ProgramError> {
    // An interface may have several of our programs, in any order.
    let is_ours = |known: &ProgramInfo| known.name_as_str().is_some_and(object::is_ours);
    let chain: Vec<(Option<u32>, bool)> = if mechanism == Mechanism::Tcx {
        let (_, programs) = SchedClassifier::query_tcx(interface.ifindex, direction)?;
        programs.iter().map(|known| (Some(known.id()), is_ours(known))).collect()
    } else {
        let filters =
            clsact::list(interface, direction).map_err(|error| ProgramError::IOError(io::Error::other(error)))?;
        filters.iter().map(|filter| (filter.program, object::is_ours(&filter.name))).collect()
    };
    let ours = chain.iter().position(|(known, _)| *known == Some(program));
    Ok(ours.map(|ours| chain[..ours].iter().filter(|(_, ours)| !ours).count()))
}

/// The priority of all clsact filters. No other runs earlier.
const PRIORITY: u16 = 1;

/// Within a priority, the filter that was added last runs first. Adding the new filter before
/// removing the old ones keeps the gate attached throughout, and puts it ahead of filters that
/// others have added.
fn clsact(
    program: &mut SchedClassifier,
    interface: &Interface,
    direction: TcAttachType,
    name: &'static str,
    voter: FilterOwner,
) -> Result<(), ProgramError> {
    // Either the qdisc already exists, or the attachment below reports the problem.
    if let Err(error) = tc::qdisc_add_clsact(interface.ifindex) {
        tracing::debug!(interface = interface.name, %error, "clsact not added");
    }
    let before = clsact::list(interface, direction).map_err(|error| ProgramError::IOError(io::Error::other(error)))?;
    let options = NlOptions { priority: PRIORITY, handle: clsact::free_handle(&before, PRIORITY), classid: None };
    let id = program.attach(interface.ifindex, TcAttach::Netlink { parent: direction.into(), options })?;
    // The filter must outlive this process, and dropping the handle would remove it.
    std::mem::forget(program.take_link(id)?);
    for old in before.iter().filter(|filter| filter.name == name && clsact::belongs_to(filter, voter)) {
        clsact::detach(old, interface, direction)?;
    }
    Ok(())
}

fn open_pinned_link(pin: &Path) -> Option<FdLink> {
    pin.exists().then(|| PinnedLink::from_pin(pin).ok()).flatten().map(FdLink::from)
}

/// Fails for XDP on older kernels, where links have no file descriptor.
fn into_fd_link(link: impl TryInto<FdLink, Error = LinkError>) -> Result<FdLink, ProgramError> {
    link.try_into().map_err(|error| ProgramError::IOError(io::Error::other(error)))
}

/// Pins a link, unless it was adopted and is already pinned.
fn pin_link(link: FdLink, pin: &Path) -> Result<(), ProgramError> {
    if pin.exists() {
        return Ok(());
    }
    link.pin(pin).map(drop).map_err(|error| ProgramError::IOError(io::Error::other(error)))
}

fn unpin_link(pin: &Path) -> Result<(), ProgramError> {
    std::fs::remove_file(pin).map_err(ProgramError::IOError)
}

impl Hook {
    /// Returns whether no foreign program runs before this one, or `None` for XDP, which has no
    /// chain. Must be called in the agent's network namespace.
    pub fn is_first(&self) -> Option<bool> {
        self.direction.map(|_| matches!(self.programs_before(), Ok(Some(0))))
    }

    /// Whether a quick look shows that only programs of `own` run before this one.
    pub(crate) fn is_certainly_first(&self, own: &[Self]) -> bool {
        let (Mechanism::Tcx, Some(direction)) = (self.mechanism, self.direction) else { return false };
        let chain = crate::bpf::tcx::chain(self.interface.ifindex, direction).unwrap_or_default();
        let is_own = |id: &u32| own.iter().any(|hook| hook.program_id == *id);
        chain.into_iter().take_while(is_own).any(|id| id == self.program_id)
    }

    /// Returns the number of foreign programs that run before this one, or `None` if it is not
    /// attached or is an XDP program.
    pub(crate) fn programs_before(&self) -> Result<Option<usize>, ProgramError> {
        let Some(direction) = self.direction else { return Ok(None) };
        foreign_programs_before(&self.interface, direction, self.mechanism, self.program_id)
    }
}
