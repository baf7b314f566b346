//! The `baton member` commands that also change the configuration, or invite a new machine.

use std::{
    io::{self, Write as _},
    time::Duration,
};

use super::{CHANGE_TIMEOUT, is_voting, set_voting, wait_for_vote};
use crate::{
    cluster::{Guest, InviteArgs, invite},
    configure::{self, Change, Options, session::Session},
    exit::{CliError, Exit},
};
use baton_api::protocol::Request;
use baton_joining::{draft::Machine, invitees::Invitee, links};
use baton_protocol::entry::Purpose;
use baton_rollout::document::{self, NewMember};
use baton_types::ids::{Role, VoterId};

pub(super) fn roll_out(
    session: &mut Session,
    configuration: String,
    description: &str,
    purpose: Purpose,
) -> Result<(), CliError> {
    // No service changes, so a node only has to show that it is healthy.
    let options = Options { yes: true, settle: Some(0), ..Options::default() };
    match configure::apply(session, Change { purpose, ..Change::new(configuration, description) }, &options)? {
        Exit::Success => Ok(()),
        _ => Err(CliError::Failed("the members are unchanged".to_owned())),
    }
}

/// Adds a machine to the configuration, invites it and gives it a vote. Each step is skipped if it
/// is already done.
pub(super) fn add(session: &mut Session, machine: &Machine, role: Role, args: &InviteArgs) -> Result<(), CliError> {
    let (name, mut has_files) = (&machine.name, false);
    let was_voting = is_voting(&session.status, name);
    if session.member(name).is_none() {
        session.check_opt_in(&session.members())?;
        let config = session.running()?.shared;
        let free = || (1..=VoterId::MAX).map(VoterId).filter(|id| !config.voters.contains_key(id));
        let id = free().find(|id| !session.record.former.contains(id)).or_else(|| free().next());
        let id =
            id.ok_or_else(|| CliError::NotReady("the cluster already has eight members; remove one first".to_owned()))?;
        let like = config.voters.values().find(|member| member.role == Role::Node && role == Role::Node);
        let interfaces = match like {
            Some(like) if machine.interfaces.is_empty() => &like.interfaces,
            _ => &machine.interfaces,
        };
        let vips = Vec::from_iter(config.vip_addresses());
        // The links for which the operator has given no address, as another member has them.
        let all_links = config.voters.values().map(|member| &member.links).max_by_key(|links| links.len());
        let omitted: Vec<_> = all_links.into_iter().flatten().skip(machine.backplane.len()).collect();
        let configure = |session: &mut Session, invitee: &Invitee| {
            let found = omitted.iter().map_while(|link| links::address_near(invitee, link.address, &vips));
            let backplane = machine.backplane.iter().copied().chain(found).collect();
            let member = NewMember { id, name: name.clone(), role, backplane, interfaces: interfaces.clone() };
            // The configuration may have changed while this command waited for the machine.
            session.refresh()?;
            let text = document::add_member(&session.running_parts()?.0, &member).map_err(CliError::Agent)?;
            roll_out(session, text, &format!("member add {name}"), Purpose::AddMember(id))?;
            retire_predecessor(session, name, id)
        };
        let invitee = Invitee::new(name, role, machine.backplane.clone(), interfaces.clone());
        if omitted.is_empty() {
            configure(session, &invitee)?;
        } else {
            invite(args, session, Guest::New(invitee, &configure), &|_| false)?;
            has_files = true;
        }
    }
    let configured = session.running()?.shared;
    let member = configured.voter_named(name).filter(|it| {
        it.role == role
            && it.links.iter().take(machine.backplane.len()).map(|link| &link.address).eq(&machine.backplane)
    });
    let id = member
        .ok_or_else(|| {
            CliError::Usage(format!(
                "{name} is already configured with another role or other addresses; choose another name, or run \
                 `baton member remove {name}` first"
            ))
        })?
        .id;
    if was_voting {
        return Err(CliError::NotReady(format!(
            "{name} already votes; if it was reinstalled, run `baton member replace {name}`"
        )));
    }
    if has_files {
        wait_for_agent(session, name, args, |session| session.is_up(id))?;
    } else {
        retire_predecessor(session, name, id)?;
        wait_for_machine(session, name, args, |session| session.is_up(id))?;
    }
    // The cluster admits the member. If it does not, or the member was configured by hand, a command
    // admits it or reports the obstacle.
    match session.watch(CHANGE_TIMEOUT, "", |session| !session.record.joining.contains(&id)) {
        Ok(()) if session.status.changing || is_voting(&session.status, name) => {
            wait_for_vote(&mut session.client, name, true)?
        }
        _ => set_voting(&mut session.client, name, true)?,
    }
    wait_for_files(session, id)
}

/// Gives a reinstalled machine the name, addresses and ID of a member.
pub(super) fn reinstall(session: &mut Session, name: &str, args: &InviteArgs) -> Result<(), CliError> {
    let id = session.member(name).filter(|member| member.votes).map(|member| member.id);
    let id = id.ok_or_else(|| CliError::Usage(format!("{name} is not a voting member; see `baton member list`")))?;
    let is_pair = session.status.pair.is_some();
    if is_pair && session.is_up(id) {
        return Err(CliError::NotReady(format!("{name} is running, so it cannot be replaced; stop its agent first")));
    }

    // A node of a pair copies the log from the node that has fenced it.
    if !is_pair && (session.record.being_replaced != Some(id) || !session.is_up(id)) {
        retire(session, name, id)?;
    }
    wait_for_machine(session, name, args, |session| session.is_up(id) && session.record.being_replaced != Some(id))?;
    wait_for_files(session, id)?;
    Ok(writeln!(io::stdout().lock(), "{name} is a voting member again")?)
}

/// Waits until a new machine has the managed files. If it accepts no changes, the status reports
/// those that differ.
fn wait_for_files(session: &mut Session, id: VoterId) -> Result<(), CliError> {
    let late = format!("{} is a member, but does not have the managed files yet; see `baton status`", session.name(id));
    session.watch(CHANGE_TIMEOUT, &late, |session| {
        session
            .inspect(id)
            .is_ok_and(|state| state.refusal.is_some() || state.revision + 1 >= session.record.next_number())
    })
}

/// Retires the machine of a removed member whose ID is used again.
fn retire_predecessor(session: &mut Session, name: &str, id: VoterId) -> Result<(), CliError> {
    if !session.is_up(id) && session.record.former.contains(&id) && !session.record.vacant.contains(&id) {
        retire(session, name, id)?;
    }
    Ok(())
}

/// Makes the members ignore the machine that had this ID.
fn retire(session: &mut Session, name: &str, id: VoterId) -> Result<(), CliError> {
    session.client.command(&Request::ReplaceMember { member: name.to_owned() })?;
    session.refresh()?;
    Ok(writeln!(
        io::stdout().lock(),
        "the previous machine with member ID {id} can no longer take part in the cluster"
    )?)
}

/// Prints a join token, and waits until the machine's agent has reached a state.
fn wait_for_machine(
    session: &mut Session,
    name: &str,
    args: &InviteArgs,
    has_arrived: impl Fn(&Session) -> bool,
) -> Result<(), CliError> {
    session.refresh()?;
    if has_arrived(session) {
        return Ok(());
    }
    invite(args, session, Guest::Configured(name), &has_arrived)?;
    wait_for_agent(session, name, args, has_arrived)
}

fn wait_for_agent(
    session: &mut Session,
    name: &str,
    args: &InviteArgs,
    has_arrived: impl Fn(&Session) -> bool,
) -> Result<(), CliError> {
    writeln!(io::stdout().lock(), "waiting for the agent on {name} to start")?;
    let late = format!("the agent on {name} has not joined; see its log, and run this command again");
    session.watch(Duration::from_nanos(args.timeout), &late, has_arrived)
}

/// Returns the configuration without a member, if all remaining members accept changes.
pub(super) fn without(session: &Session, name: &str) -> Result<Option<String>, CliError> {
    let others: Vec<VoterId> = session.members().into_iter().filter(|id| session.name(*id) != name).collect();
    if session.member(name).is_none() || session.check_opt_in(&others).is_err() {
        return Ok(None);
    }
    if session.status.node == name {
        return Err(CliError::Usage(format!("run this command on a member that stays in the cluster, not on {name}")));
    }

    document::remove_member(&session.running_parts()?.0, name).map(Some).map_err(CliError::Agent)
}

/// Has the cluster take the vote from a member, and then install the result of [`without`].
pub(super) fn unconfigure(session: &mut Session, name: &str, configuration: String) -> Result<(), CliError> {
    let purpose = session.member(name).map_or(Purpose::Change, |member| Purpose::RemoveMember(member.id));
    roll_out(session, configuration, &format!("member remove {name}"), purpose)?;
    Ok(writeln!(io::stdout().lock(), "{name} is removed; stop its agent with `systemctl disable --now baton`")?)
}
