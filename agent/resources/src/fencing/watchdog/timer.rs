//! The machine's watchdog (Documentation/watchdog/watchdog-api.rst): a timer that resets the
//! machine unless it is fed.

use std::{
    fs::{File, OpenOptions},
    io::{self, Write as _},
    os::fd::AsRawFd as _,
    path::Path,
    time::Duration,
};

/// `_IOWR('W', 6, int)` of include/uapi/linux/watchdog.h.
const SET_TIMEOUT: libc::Ioctl = 0xC004_5706_u32 as libc::Ioctl;

/// `_IOR('W', 0, struct watchdog_info)`, and two flags of its `options`.
const GET_SUPPORT: libc::Ioctl = 0x8028_5700_u32 as libc::Ioctl;
const CAN_SET_TIMEOUT: u32 = 0x0080;
const MAGIC_CLOSE: u32 = 0x0100;

/// `struct watchdog_info`.
#[derive(Default)]
#[repr(C)]
struct Info {
    options: u32,
    firmware_version: u32,
    identity: [u8; 32],
}

/// Fails unless the timer keeps running when the agent is killed. A driver without "magic close"
/// stops whenever its device is closed.
fn check_support(options: u32) -> io::Result<()> {
    // A driver that cannot set a timeout is refused when the timeout is set.
    if options & CAN_SET_TIMEOUT != 0 && options & MAGIC_CLOSE == 0 {
        return Err(io::Error::other(
            "the driver does not support magic close, so the watchdog stops when the agent is killed",
        ));
    }
    Ok(())
}

/// An open watchdog. Dropping it does not disarm it: that would save a machine whose agent was
/// killed.
#[derive(Debug)]
pub(super) struct Timer {
    device: File,
    /// The effective timeout, which the driver may have rounded.
    pub(super) timeout: Duration,
}

impl Timer {
    /// Opens the device. Opening, setting the timeout and closing each count as a keepalive.
    pub(super) fn open(path: &Path, timeout: Duration) -> io::Result<Self> {
        let mut device = OpenOptions::new().write(true).open(path)?;
        let mut info = Info::default();
        // SAFETY: the descriptor is open, and the driver writes one `struct watchdog_info`.
        let described = unsafe { libc::ioctl(device.as_raw_fd(), GET_SUPPORT, &raw mut info) };
        if let Err(error) = if described == 0 { check_support(info.options) } else { Err(io::Error::last_os_error()) } {
            device.write_all(b"V")?;
            return Err(error);
        }
        let mut seconds = i32::try_from(timeout.as_secs()).unwrap_or(i32::MAX);
        // SAFETY: the descriptor is open, and the driver reads and writes one int.
        let done = unsafe { libc::ioctl(device.as_raw_fd(), SET_TIMEOUT, &raw mut seconds) };
        let refused = (done != 0).then(io::Error::last_os_error);
        let given = Duration::from_secs(u64::try_from(seconds).unwrap_or_default());
        // Opening the device started the timer with an unknown timeout, so disarm it.
        if refused.is_some() || given.is_zero() {
            device.write_all(b"V")?;
            return Err(refused.unwrap_or_else(|| io::Error::other("the driver does not support setting a timeout")));
        }
        Ok(Self { device, timeout: given })
    }

    /// Sends a keepalive, which restarts the timer.
    pub(super) fn feed(&mut self) -> io::Result<()> {
        self.device.write_all(b"\0")
    }

    /// Stops the timer, unless the driver was configured with `nowayout`.
    pub(super) fn disarm(mut self) -> io::Result<()> {
        self.device.write_all(b"V")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_driver_that_stops_on_close_is_refused() {
        assert_eq!(size_of::<Info>(), 0x28);
        assert!(check_support(CAN_SET_TIMEOUT | MAGIC_CLOSE).is_ok());
        assert!(check_support(CAN_SET_TIMEOUT).unwrap_err().to_string().contains("magic close"));
    }
}
