//! `baton member renumber`: changes the backplane addresses of a member.
//!
//! The running agents switch to the new addresses first. The change of the configuration then affects no
//! connection between them, so it can be rolled out even over a single link.

use std::{
    io::{self, Write as _},
    net::IpAddr,
    path::Path,
    time::{Duration, Instant},
};

use super::{CHANGE_TIMEOUT, machines::roll_out};
use crate::{
    client::Client,
    configure::session::Session,
    exit::{CliError, Exit},
};
use baton_config::{Config, Voter};
use baton_host::address_book::{self, AddressBook};
use baton_joining::{draft::Machine, machine::local_interfaces};
use baton_protocol::entry::Purpose;
use baton_rollout::document;

const POLL_INTERVAL: Duration = Duration::from_millis(100);
const NOTICE_TIMEOUT: Duration = Duration::from_secs(3);

pub(super) fn run(
    machine: &Machine,
    file: &Path,
    connect: impl Fn() -> Result<Client, CliError>,
) -> Result<Exit, CliError> {
    let name = &machine.name;
    let config = baton_config::load(file, None, baton_resources::parsers())?.config;
    let member = config.shared.voter_named(name);
    let member = member.ok_or_else(|| CliError::Usage(format!("{name} is not a member; see `baton member list`")))?;
    let wanted = check_addresses(&config, member, machine)?;
    let is_in_use = || {
        let book = AddressBook::read(&config.this.data_dir.join(address_book::FILE));
        wanted.0.iter().all(|((id, configured), address)| book.current(*id, *configured) == *address)
    };
    if member.id != config.this.id {
        await_notice(name, is_in_use)?;
    } else if !is_in_use() {
        request(&config, &wanted)?;
    }
    let deadline = Instant::now() + CHANGE_TIMEOUT;
    let mut session = loop {
        if is_in_use()
            && let Ok(session) = connect().and_then(Session::open)
            && session.status.quorum
            && session.inspect(member.id).is_ok()
        {
            break session;
        }
        if Instant::now() >= deadline {
            return Err(CliError::Timeout(format!(
                "{name} has not rejoined the cluster. Check that its agent is running and that the firewalls allow TCP \
                 and UDP port {} for its new address, and run this command again",
                config.shared.port
            )));
        }
        std::thread::sleep(POLL_INTERVAL);
    };
    if let Err(error) = session.check_opt_in(&session.members()) {
        writeln!(
            io::stdout().lock(),
            "the members use the new address, but the `backplane` of {name} in their files is unchanged"
        )?;
        return Err(error);
    }
    let text =
        document::renumber_member(&session.running_parts()?.0, name, &machine.backplane).map_err(CliError::Agent)?;
    roll_out(&mut session, text, &format!("member renumber {name}"), Purpose::Change)?;
    Ok(Exit::Success)
}

/// Waits until this machine has recorded the addresses of another member. The status can show them earlier.
fn await_notice(name: &str, is_recorded: impl Fn() -> bool) -> Result<(), CliError> {
    let deadline = Instant::now() + NOTICE_TIMEOUT;
    while !is_recorded() {
        if Instant::now() >= deadline {
            return Err(CliError::NotReady(format!(
                "{name} has not reported these addresses; assign them on {name}, and run this command there"
            )));
        }
        std::thread::sleep(POLL_INTERVAL);
    }
    Ok(())
}

/// Returns the entries that give the member its new addresses.
fn check_addresses(config: &Config, member: &Voter, machine: &Machine) -> Result<AddressBook, CliError> {
    let links = || member.links.iter().map(|link| link.address);
    if !links().map(|ip| ip.is_ipv4()).eq(machine.backplane.iter().map(IpAddr::is_ipv4))
        || !machine.interfaces.is_empty()
    {
        let configured: Vec<String> = links().map(|ip| ip.to_string()).collect();
        return Err(CliError::Usage(format!(
            "give one address of the same family for each link; the configuration has {}={}",
            member.name,
            configured.join(",")
        )));
    }
    if let Some(vip) = config.shared.vip_addresses().find(|vip| machine.backplane.contains(vip)) {
        return Err(CliError::Usage(format!("{vip} is a VIP; give an address of the machine itself")));
    }
    Ok(AddressBook(links().map(|ip| (member.id, ip)).zip(machine.backplane.iter().copied()).collect()))
}

/// Leaves the addresses for the local agent, which also finds them when it starts.
fn request(config: &Config, wanted: &AddressBook) -> Result<(), CliError> {
    let interfaces = local_interfaces().map_err(|error| CliError::Failed(error.to_string()))?;
    for ((_, configured), address) in &wanted.0 {
        if address != configured && !interfaces.iter().flat_map(|it| &it.addresses).any(|(own, _)| own == address) {
            return Err(CliError::Usage(format!("no interface of this machine has {address}; assign it first")));
        }
    }
    baton_host::files::create_private_dir(&config.this.run_dir)?;
    wanted.write(&config.this.run_dir.join(address_book::REQUEST_FILE))?;
    Ok(writeln!(io::stdout().lock(), "waiting for the agent on {} to use the new address", config.this.name)?)
}
