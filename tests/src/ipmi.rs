//! The management controllers (BMC) of a lab's machines: OpenIPMI's simulator, one a machine, which fence agents talk to as to a real one.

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

use crate::{home::Home, process::Proc, topology::Machine, wait};

/// Who may switch the machine.
pub const USER: &str = "baton";
/// The user's password.
pub const PASSWORD: &str = "s3cret-of-ipmi";
/// The first port; each controller at an address has its own.
const PORT: u16 = 9_001;
const LIMIT: Duration = Duration::from_secs(20);

/// What the simulator calls to look at the power, and to switch it. `late` has the seconds before it obeys; `deaf` is there when it says
/// yes and does nothing; `switched` is a program that is called with the new state, before the controller says that it is so.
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

/// A running controller; it ends when dropped.
#[derive(Debug)]
pub struct Bmc {
    process: Proc,
    folder: PathBuf,
    address: SocketAddr,
}

impl Bmc {
    /// Starts one at a machine's address on the front, for the machine with this name, which has power. `number` tells those at one
    /// address apart.
    pub fn start(home: &Home, at: &Machine, name: &str, number: u16) -> Result<Self> {
        let (address, _) = at.front.context("a machine without a front has no address for a controller")?;
        let address = SocketAddr::new(IpAddr::from(address), PORT + number);
        let folder = home.path().join(format!("bmc-{name}"));
        fs::create_dir_all(folder.join("state"))?;
        let chassis = folder.join("chassis");
        fs::write(&chassis, CHASSIS)?;
        fs::set_permissions(&chassis, fs::Permissions::from_mode(0o755))?;
        fs::write(folder.join("power"), "1\n")?;
        let allowed =
            ["callback", "user", "operator", "admin"].map(|who| format!("  allowed_auths_{who} md5\n")).concat();
        let lan = format!(
            "name \"{name}\"\nset_working_mc 0x20\nstartlan 1\n  addr {} {}\n  priv_limit admin\n{allowed}  guid {:032x}\nendlan\n\
             chassis_control \"{}\"\nuser 2 true \"{USER}\" \"{PASSWORD}\" admin 10 md5\n",
            address.ip(),
            address.port(),
            0xba70_0000_u128 + u128::from(number),
            chassis.display()
        );
        fs::write(folder.join("lan.conf"), lan)?;
        let commands = "mc_setbmc 0x20\nmc_add 0x20 0 no-device-sdrs 0x23 9 8 0x9f 0x1291 0xf02\nmc_enable 0x20\n";
        fs::write(folder.join("commands"), commands)?;
        let mut command = Command::new("ipmi_sim");
        command.arg("-n").arg("-c").arg(folder.join("lan.conf"));
        command.arg("-f").arg(folder.join("commands")).arg("-s").arg(folder.join("state"));
        let process = Proc::spawn(home, &at.ns, &format!("ipmi-{name}"), command)?;
        // To try the port would take it from the simulator, should that come in the same moment.
        let (sockets, port) = (format!("/proc/{}/net/udp", process.pid()), format!(":{:04X} ", address.port()));
        wait::until(LIMIT, "the controller to listen", || Ok(fs::read_to_string(&sockets)?.contains(&port)))?;
        Ok(Self { process, folder, address })
    }

    /// What a fence agent has to know to reach it, as lines of a `[[fence_device]]`. `password` is a file.
    pub fn device(&self, password: &Path) -> String {
        // The simulator knows no newer ciphers, and Baton itself waits until the power is off.
        format!(
            "agent = \"fence_ipmilan\"\nparameters = {{ ip = \"{}\", ipport = {}, username = \"{USER}\", lanplus = true, cipher = 3, \
             power_wait = 0 }}\nsecrets = {{ password = \"{}\" }}\n",
            self.address.ip(),
            self.address.port(),
            password.display()
        )
    }

    /// Where it listens.
    pub const fn address(&self) -> SocketAddr {
        self.address
    }

    /// Whether the machine has power.
    pub fn has_power(&self) -> Result<bool> {
        Ok(fs::read_to_string(self.folder.join("power"))?.trim() == "1")
    }

    /// How often it was told to cut the power.
    pub fn cuts(&self) -> usize {
        let orders = fs::read_to_string(self.folder.join("orders")).unwrap_or_default();
        orders.lines().filter(|order| *order == "0").count()
    }

    /// From now on it obeys so much later than it says.
    pub fn obey_late(&self, by: Duration) -> Result<()> {
        Ok(fs::write(self.folder.join("late"), by.as_secs().to_string())?)
    }

    /// From now on it says yes, and does nothing; or it obeys again.
    pub fn set_deaf(&self, deaf: bool) -> Result<()> {
        let file = self.folder.join("deaf");
        if deaf {
            fs::write(file, "")?
        } else {
            fs::remove_file(file)?
        }
        Ok(())
    }

    /// Has a shell script run whenever the power is switched, with the new state (0 or 1) as its argument.
    pub fn when_switched(&self, script: &str) -> Result<()> {
        let file = self.folder.join("switched");
        fs::write(&file, format!("#!/bin/sh\n{script}\n"))?;
        Ok(fs::set_permissions(file, fs::Permissions::from_mode(0o755))?)
    }

    /// It stops answering.
    pub fn fall_silent(&self) -> Result<()> {
        self.process.signal(Signal::STOP)
    }

    /// It answers again.
    pub fn speak(&self) -> Result<()> {
        self.process.signal(Signal::CONT)
    }
}
