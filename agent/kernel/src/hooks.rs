//! Attaching programs to devices: TCX from Linux 6.6, clsact below, XDP where it is asked for and native.
//!
//! TCX and XDP links are pinned, so that they outlive the agent and the next one swaps its programs in without a gap.
//! A clsact filter stays by itself; the next agent adds its own before it, under a handle that nobody has, and then removes it.

use std::{
    io,
    path::{Path, PathBuf},
};

use aya::{
    Ebpf,
    programs::{
        LinkOrder, ProgramError, ProgramInfo, SchedClassifier, TcAttachType, XdpMode,
        links::{FdLink, LinkError, PinnedLink},
        tc::{self, NlOptions, TcAttachOptions},
    },
    util::KernelVersion,
};

use super::{
    Device, bpffs, device,
    error::KernelError,
    filters::{self, Voter},
    object::{self, BEAT_EGRESS, BEAT_INGRESS, BEAT_XDP, STEER_INGRESS},
};

/// How tc programs are chained on a device.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Chain {
    /// TCX where the kernel has it (6.6), else clsact.
    #[default]
    Auto,
    /// clsact always.
    Clsact,
}

impl Chain {
    fn tcx(self) -> bool {
        self == Self::Auto && KernelVersion::current().is_ok_and(|version| version >= KernelVersion::new(6, 6, 0))
    }
}

/// How a program is attached.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mechanism {
    /// A TCX link.
    Tcx,
    /// A clsact filter.
    Clsact,
    /// Native XDP.
    Xdp,
}

/// A program on a device, for status.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Hook {
    /// The program's name.
    pub program: &'static str,
    /// The device.
    pub device: Device,
    /// How.
    pub mechanism: Mechanism,
    /// The way, for tc.
    pub(super) direction: Option<TcAttachType>,
    /// The program's number in the kernel.
    pub(super) program_id: u32,
    /// Why it is not attached as was asked for.
    pub fallback: Option<String>,
}

/// Attaches programs of one object, and keeps the list of what is attached.
pub(super) struct Attacher<'a> {
    /// A newly loaded object, or `None` to use the tc programs that are pinned in `folder`.
    pub(super) ebpf: Option<&'a mut Ebpf>,
    pub(super) folder: &'a Path,
    pub(super) chain: Chain,
    /// Whose programs they are.
    pub(super) voter: Voter,
    pub(super) hooks: Vec<Hook>,
}

impl Attacher<'_> {
    /// Attaches a tc program first in its chain, or swaps it into its pinned link.
    pub(super) fn tc(
        &mut self,
        program: &'static str,
        device: &Device,
        direction: TcAttachType,
        fallback: Option<String>,
    ) -> Result<(), KernelError> {
        let pin = self.pin(program, device);
        let voter = self.voter;
        let classifier = match &mut self.ebpf {
            Some(ebpf) => object::classifier(ebpf, program)?,
            None => {
                &mut SchedClassifier::from_pin(self.folder.join(program)).map_err(object::program_error(program))?
            }
        };
        let error = attach_error(program, device);
        let mechanism = if self.chain.tcx() { Mechanism::Tcx } else { Mechanism::Clsact };
        match mechanism {
            Mechanism::Tcx => tcx(classifier, device, direction, &pin).map_err(error)?,
            _ => clsact(classifier, device, direction, program, voter).map_err(error)?,
        }
        let program_id = classifier.info().map_err(object::program_error(program))?.id();
        self.hooks.push(Hook {
            program,
            device: device.clone(),
            mechanism,
            direction: Some(direction),
            program_id,
            fallback,
        });
        Ok(())
    }

    /// Takes a tc program off a device, where an agent of before may have left it: pinned links go by [`Self::remove_stale`], filters
    /// stay until somebody removes them.
    pub(super) fn without(&self, program: &'static str, device: &Device, direction: TcAttachType) {
        if !self.chain.tcx() {
            filters::remove(device, direction, self.voter, |name| name == program);
        }
    }

    /// Attaches the XDP program in native mode, or swaps it into its pinned link.
    pub(super) fn xdp(&mut self, device: &Device) -> Result<(), KernelError> {
        let pin = self.pin(BEAT_XDP, device);
        let program = object::xdp(self.ebpf.as_mut().ok_or(KernelError::Missing(BEAT_XDP))?, BEAT_XDP)?;
        let error = attach_error(BEAT_XDP, device);
        let attached = (|| {
            if let Some(old) = pinned(&pin) {
                if let Ok(link) = old.try_into()
                    && let Ok(id) = program.attach_to_link(link)
                    && device::look(device.ifindex)?.xdp == Some(program.info()?.id())
                {
                    return keep(owned(program.take_link(id)?)?, &pin);
                }
                forget(&pin)?;
            }
            let id = program.attach_to_if_index(device.ifindex, XdpMode::Driver)?;
            keep(owned(program.take_link(id)?)?, &pin)
        })();
        attached.map_err(error)?;
        let program_id = program.info().map_err(object::program_error(BEAT_XDP))?.id();
        self.hooks.push(Hook {
            program: BEAT_XDP,
            device: device.clone(),
            mechanism: Mechanism::Xdp,
            direction: None,
            program_id,
            fallback: None,
        });
        Ok(())
    }

    /// Removes the links of devices and programs that are no longer configured.
    pub(super) fn remove_stale(&self) -> Result<(), KernelError> {
        let wanted: std::collections::BTreeSet<_> =
            self.hooks.iter().map(|hook| link_name(hook.program, &hook.device)).collect();
        for name in bpffs::names(self.folder)? {
            if name.starts_with(LINK_PREFIX) && !wanted.contains(&name) {
                bpffs::remove(&self.folder.join(name))?;
            }
        }
        Ok(())
    }

    fn pin(&self, program: &str, device: &Device) -> PathBuf {
        self.folder.join(link_name(program, device))
    }
}

/// How the pins of links are called.
pub(super) const LINK_PREFIX: &str = "link_";

/// By interface number: names may hold dots, which bpffs reserves, and move between devices.
fn link_name(program: &str, device: &Device) -> String {
    format!("{LINK_PREFIX}{program}_{}", device.ifindex)
}

fn attach_error(program: &'static str, device: &Device) -> impl FnOnce(ProgramError) -> KernelError + use<> {
    let device = device.name.clone();
    move |source| KernelError::Attach { program, device, source: Box::new(source) }
}

fn tcx(
    program: &mut SchedClassifier,
    device: &Device,
    direction: TcAttachType,
    pin: &Path,
) -> Result<(), ProgramError> {
    // A program of another's that was put before ours stays there when the program of our link changes: then a new link goes first, and
    // the old one only when that is there. So does one whose device is gone, or has left its number to this one.
    let old = pinned(pin);
    if let Some(link) = old {
        let running = link.info().map_err(|error| ProgramError::IOError(io::Error::other(error)))?.program_id();
        if matches!(position(device, direction, Mechanism::Tcx, running), Ok(Some(0)))
            && let Ok(link) = link.try_into()
            && let Ok(id) = program.attach_to_link(link)
        {
            return keep(owned(program.take_link(id)?)?, pin);
        }
    }
    let first = TcAttachOptions::TcxOrder(LinkOrder::first());
    let id = program.attach_with_options(&device.name, direction, first)?;
    let link = owned(program.take_link(id)?)?;
    if pin.exists() {
        forget(pin)?;
    }
    keep(link, pin)
}

/// How many programs of others run before ours in a device's chain; `None` when ours is not there.
fn position(
    device: &Device,
    direction: TcAttachType,
    mechanism: Mechanism,
    program: u32,
) -> Result<Option<usize>, ProgramError> {
    // A device that is front and backplane at once has several of ours, in any order.
    let is_ours = |known: &ProgramInfo| known.name_as_str().is_some_and(object::is_ours);
    let chain: Vec<(Option<u32>, bool)> = if mechanism == Mechanism::Tcx {
        let (_, programs) = SchedClassifier::query_tcx(&device.name, direction)?;
        programs.iter().map(|known| (Some(known.id()), is_ours(known))).collect()
    } else {
        let filters =
            filters::list(device, direction).map_err(|error| ProgramError::IOError(io::Error::other(error)))?;
        filters.iter().map(|filter| (filter.program, object::is_ours(&filter.name))).collect()
    };
    let ours = chain.iter().position(|(known, _)| *known == Some(program));
    Ok(ours.map(|ours| chain[..ours].iter().filter(|(_, ours)| !ours).count()))
}

/// Removes this voter's clsact filters from a device; that there are none is no error.
pub(super) fn remove_filters(device: &Device, voter: Voter) {
    for direction in [TcAttachType::Ingress, TcAttachType::Egress] {
        filters::remove(device, direction, voter, |_| true);
    }
}

/// The priority of a clsact filter. The gate's is the first that there is; heartbeats come after it, and steering last.
fn priority(program: &str) -> u16 {
    match program {
        BEAT_INGRESS | BEAT_EGRESS => 2,
        STEER_INGRESS => 3,
        _ => 1,
    }
}

/// Of one priority the filter that was added last runs first. So each start adds its own, and then removes those of before: the gate is
/// never away, and never behind what others have added meanwhile.
fn clsact(
    program: &mut SchedClassifier,
    device: &Device,
    direction: TcAttachType,
    name: &'static str,
    voter: Voter,
) -> Result<(), ProgramError> {
    // It is there already, or the attachment below says what is wrong.
    if let Err(error) = tc::qdisc_add_clsact(&device.name) {
        tracing::debug!(device = device.name, %error, "clsact not added");
    }
    let priority = priority(name);
    let before = filters::list(device, direction).map_err(|error| ProgramError::IOError(io::Error::other(error)))?;
    let options = NlOptions { priority, handle: filters::free_handle(&before, priority), classid: None };
    let id = program.attach_with_options(&device.name, direction, TcAttachOptions::Netlink(options))?;
    // The filter is to outlive this process; dropping the handle would remove it.
    std::mem::forget(program.take_link(id)?);
    for old in before.iter().filter(|filter| filter.name == name && filter.is_of(voter)) {
        old.remove(device, direction)?;
    }
    Ok(())
}

fn pinned(pin: &Path) -> Option<FdLink> {
    pin.exists().then(|| PinnedLink::from_pin(pin).ok()).flatten().map(FdLink::from)
}

/// A link of a program as one by file descriptor; older kernels' XDP has none.
fn owned(link: impl TryInto<FdLink, Error = LinkError>) -> Result<FdLink, ProgramError> {
    link.try_into().map_err(|error| ProgramError::IOError(io::Error::other(error)))
}

/// Pins a link; one that was adopted is pinned already.
fn keep(link: FdLink, pin: &Path) -> Result<(), ProgramError> {
    if pin.exists() {
        return Ok(());
    }
    link.pin(pin).map(drop).map_err(|error| ProgramError::IOError(io::Error::other(error)))
}

fn forget(pin: &Path) -> Result<(), ProgramError> {
    std::fs::remove_file(pin).map_err(ProgramError::IOError)
}

impl Hook {
    /// Whether no program of others runs before this one in its chain; `None` for XDP, which has no chain.
    /// To be called in the agent's network namespace.
    pub fn is_first(&self) -> Option<bool> {
        self.direction.map(|_| matches!(self.programs_before(), Ok(Some(0))))
    }

    /// How many programs of others run before this one in its chain; `None` when it is not there, or is XDP.
    ///
    /// # Errors
    /// A chain that cannot be looked at, such as that of a device that is gone.
    pub(super) fn programs_before(&self) -> Result<Option<usize>, ProgramError> {
        let Some(direction) = self.direction else { return Ok(None) };
        position(&self.device, direction, self.mechanism, self.program_id)
    }

    /// Removes a clsact filter. TCX and XDP links go with their pins.
    pub(super) fn remove_filter(&self, voter: Voter) {
        if let (Mechanism::Clsact, Some(direction)) = (self.mechanism, self.direction) {
            filters::remove(&self.device, direction, voter, |name| name == self.program);
        }
    }
}
