//! Dispatches to the configured driver: the kernel's RBD driver (`sysfs`) or `rbd-nbd` (`nbd`).

use std::{io, path::PathBuf, time::Duration};

use super::config::{Driver, Rbd};
use super::{nbd, sysfs};
use crate::filesystem::mountinfo::Dev;

/// A mapped image.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Mapping {
    /// The prefix of the device name, "rbd" or "nbd".
    pub device: &'static str,
    /// The index of the device, as in /dev/rbdN.
    pub id: u32,
    /// The address of the client, if the driver exposes it.
    pub address: Option<String>,
    pub dev: Dev,
    /// Whether the mapping holds the image's lock permanently and has a dedicated client.
    pub exclusive: bool,
}

impl Mapping {
    /// Returns the path of the device node.
    pub fn device(&self) -> PathBuf {
        PathBuf::from(format!("/dev/{}{}", self.device, self.id))
    }
}

/// The reason why an image could not be mapped.
#[derive(Debug)]
pub enum MapError {
    /// The user's key cannot be used.
    Key(String),
    /// An errno from the kernel or from a Ceph library.
    Kernel(io::Error),
    /// The error output of a command.
    Command(String),
}

/// Returns the name of the kernel module.
pub fn module(spec: &Rbd) -> &'static str {
    match spec.driver {
        Driver::Kernel => "rbd",
        Driver::Nbd => "nbd",
    }
}

/// Returns whether the kernel module is loaded.
pub fn is_loaded(spec: &Rbd) -> bool {
    match spec.driver {
        Driver::Kernel => sysfs::is_loaded(),
        Driver::Nbd => nbd::is_loaded(),
    }
}

/// Finds the mapping of an image on this machine.
///
/// # Errors
/// sysfs cannot be read.
pub fn find(spec: &Rbd) -> io::Result<Option<Mapping>> {
    match spec.driver {
        Driver::Kernel => sysfs::find(spec),
        Driver::Nbd => nbd::find(spec),
    }
}

/// Maps an image. Waits up to `monitors` for the monitors, and up to `lock` for the exclusive lock.
///
/// # Errors
/// The key is unusable, or the driver fails to map the image.
pub fn map(spec: &Rbd, monitors: Duration, lock: Duration) -> Result<(), MapError> {
    match spec.driver {
        Driver::Kernel => sysfs::map(spec, monitors, lock),
        Driver::Nbd => nbd::map(spec, monitors, lock),
    }
}

/// Returns the client address of a mapping that holds the image's lock.
///
/// # Errors
/// The lock holder cannot be determined.
pub fn address(spec: &Rbd, mapping: &Mapping) -> Result<String, String> {
    match &mapping.address {
        Some(address) => Ok(address.clone()),
        None => nbd::address(spec),
    }
}

/// Unmaps an image. `force` also unmaps one that is in use, whose I/O then fails. An image that is
/// already unmapped is not an error.
///
/// # Errors
/// Returns EBUSY while the image is in use, or another error from the driver.
pub fn unmap(spec: &Rbd, id: u32, force: bool) -> io::Result<()> {
    match spec.driver {
        Driver::Kernel => sysfs::unmap(id, force),
        Driver::Nbd => nbd::unmap(id, force),
    }
}
