//! Baseboard management controllers (BMCs) for lab machines. Each is an instance of OpenIPMI's
//! simulator, which real fence agents can talk to.

use std::{
    fs,
    net::{IpAddr, SocketAddr},
    os::unix::fs::PermissionsExt as _,
    path::{Path, PathBuf},
    process::Command,
    time::Duration,
};

use anyhow::{Context, Result};
use rustix::process::Signal;

use crate::{lab_dir::LabDir, process::Proc, topology::Machine, wait};

/// The IPMI user that may control the power.
pub const USER: &str = "baton";
pub const PASSWORD: &str = "s3cret-of-ipmi";
/// The first port. Controllers that share an address use consecutive ports.
const PORT: u16 = 9_001;
const TIMEOUT: Duration = Duration::from_secs(20);

/// The script through which the simulator gets and sets the power state. Files in its directory
/// change its behavior:
///
/// - `late` holds the delay in seconds before a command takes effect.
/// - `deaf` makes it acknowledge commands without executing them.
/// - `switched` is run with the new state before that state is reported.
const CHASSIS: &str = r#"#!/bin/sh
cd "$(dirname "$0")" || exit 1
while [ $# -gt 0 ]; do
    case $1-$2 in
    get-power) echo "power:$(cat power)"; shift 2;;
    set-power)
        echo "$3" >>orders
        if [ ! -e deaf ]; then
            (sleep "$(cat late 2>/dev/null || echo 0)"; [ ! -x switched ] || ./switched "$3"; echo "$3" >new; mv new power) \
                </dev/null >/dev/null 2>&1 &
        fi
        shift 3;;
    *) shift;;
    esac
done
"#;

/// A simulated BMC that runs until it is dropped.
#[derive(Debug)]
pub struct Bmc {
    process: Proc,
    dir: PathBuf,
    address: SocketAddr,
}

impl Bmc {
    /// Starts a BMC for the machine `name`, which is initially powered on. The BMC listens on the
    /// client network address of `host`, and `number` selects its port.
    pub fn start(lab_dir: &LabDir, host: &Machine, name: &str, number: u16) -> Result<Self> {
        let (address, _) = host.client_addresses.context("the BMC's host is not on the client network")?;
        Self::start_at(lab_dir, host, name, SocketAddr::new(IpAddr::from(address), PORT + number))
    }

    /// Like [`Self::start`], on any address of `host`.
    pub fn start_at(lab_dir: &LabDir, host: &Machine, name: &str, address: SocketAddr) -> Result<Self> {
        let dir = lab_dir.path().join(format!("bmc-{name}"));
        fs::create_dir_all(dir.join("state"))?;
        let chassis = dir.join("chassis");
        fs::write(&chassis, CHASSIS)?;
        fs::set_permissions(&chassis, fs::Permissions::from_mode(0o755))?;
        fs::write(dir.join("power"), "1\n")?;
        let allowed =
            ["callback", "user", "operator", "admin"].map(|who| format!("  allowed_auths_{who} md5\n")).concat();
        let lan = format!(
            "name \"{name}\"\nset_working_mc 0x20\nstartlan 1\n  addr {} {}\n  priv_limit admin\n{allowed}  guid {:032x}\nendlan\n\
             chassis_control \"{}\"\nuser 2 true \"{USER}\" \"{PASSWORD}\" admin 10 md5\n",
            address.ip(),
            address.port(),
            0xba70_0000_u128 + u128::from(address.port()),
            chassis.display()
        );
        fs::write(dir.join("lan.conf"), lan)?;
        let commands = "mc_setbmc 0x20\nmc_add 0x20 0 no-device-sdrs 0x23 9 8 0x9f 0x1291 0xf02\nmc_enable 0x20\n";
        fs::write(dir.join("commands"), commands)?;
        let mut command = Command::new("ipmi_sim");
        command.arg("-n").arg("-c").arg(dir.join("lan.conf"));
        command.arg("-f").arg(dir.join("commands")).arg("-s").arg(dir.join("state"));
        let process = Proc::spawn(lab_dir, &host.ns, &format!("ipmi-{name}"), command)?;
        // Do not probe the port by binding it, because that could make the simulator's bind fail.
        let (sockets, port) = (format!("/proc/{}/net/udp", process.pid()), format!(":{:04X} ", address.port()));
        wait::until(TIMEOUT, "the controller to listen", || Ok(fs::read_to_string(&sockets)?.contains(&port)))?;
        Ok(Self { process, dir, address })
    }

    /// Returns the `[[fence_device]]` settings for this BMC. `password` is the path of a file.
    pub fn fence_device_config(&self, password: &Path) -> String {
        // The simulator supports no newer cipher suite. Baton itself waits until the power is off.
        format!(
            "agent = \"fence_ipmilan\"\nparameters = {{ ip = \"{}\", ipport = {}, username = \"{USER}\", lanplus = true, cipher = 3, \
             power_wait = 0 }}\nsecrets = {{ password = \"{}\" }}\n",
            self.address.ip(),
            self.address.port(),
            password.display()
        )
    }

    pub const fn address(&self) -> SocketAddr {
        self.address
    }

    pub fn has_power(&self) -> Result<bool> {
        Ok(fs::read_to_string(self.dir.join("power"))?.trim() == "1")
    }

    /// Returns the number of power-off commands received.
    pub fn power_off_count(&self) -> usize {
        let commands = fs::read_to_string(self.dir.join("orders")).unwrap_or_default();
        commands.lines().filter(|command| *command == "0").count()
    }

    /// Delays the effect of later commands, but still acknowledges them immediately.
    pub fn set_delay(&self, delay: Duration) -> Result<()> {
        Ok(fs::write(self.dir.join("late"), delay.as_secs().to_string())?)
    }

    /// Sets whether the BMC acknowledges commands without executing them.
    pub fn set_ignore_commands(&self, ignore: bool) -> Result<()> {
        let file = self.dir.join("deaf");
        if ignore {
            fs::write(file, "")?
        } else {
            fs::remove_file(file)?
        }
        Ok(())
    }

    /// Installs a shell script that runs on every power change, with the new state (0 or 1) as its
    /// argument.
    pub fn on_power_change(&self, script: &str) -> Result<()> {
        let file = self.dir.join("switched");
        fs::write(&file, format!("#!/bin/sh\n{script}\n"))?;
        Ok(fs::set_permissions(file, fs::Permissions::from_mode(0o755))?)
    }

    /// Makes the BMC stop responding.
    pub fn pause(&self) -> Result<()> {
        self.process.signal(Signal::STOP)
    }

    /// Makes the BMC respond again.
    pub fn resume(&self) -> Result<()> {
        self.process.signal(Signal::CONT)
    }
}
