//! The `baton member` commands that also change the configuration, or invite a new machine.

use std::{
    io::{self, Write as _},
    time::Duration,
};

use super::{CHANGE_TIMEOUT, is_voting, set_voting};
use crate::{
    cluster::{Guest, InviteArgs, invite},
    configure::{
        self, Options,
        session::{Session, retry},
    },
    exit::CliError,
};
use baton_api::protocol::Request;
use baton_cluster::ids::{Role, VoterId};
use baton_config::ClusterConfig;
use baton_joining::{draft::Machine, invitees::Invitee, links};
use baton_rollout::{
    bundle::Bundle,
    document::{self, NewMember},
};

/// Returns the running configuration as text and parsed.
fn running(session: &Session) -> Result<(String, ClusterConfig), CliError> {
    session.check_opt_in(&[session.status.id])?;
    let text = session.capture(session.status.id, &Bundle::default())?.configuration;
    let config = session.parse(&session.record.file, &text)?.shared;
    Ok((text, config))
}

fn roll_out(session: &mut Session, configuration: String, description: &str) -> Result<(), CliError> {
    let options = Options { yes: true, ..Options::default() };
    configure::apply(session, Bundle { configuration, ..Bundle::default() }, description, &options).map(drop)
}

/// Adds a machine to the configuration, invites it and gives it a vote. Each step is skipped if it
/// is already done.
pub(super) fn add(session: &mut Session, machine: &Machine, role: Role, args: &InviteArgs) -> Result<(), CliError> {
    let (name, mut has_files) = (&machine.name, false);
    if session.member(name).is_none() {
        session.check_no_edits(&session.members())?;
        let (_, config) = running(session)?;
        let free = || (1..=VoterId::MAX).map(VoterId).filter(|id| !config.voters.contains_key(id));
        let id = free().find(|id| !session.record.former.contains(id)).or_else(|| free().next());
        let id =
            id.ok_or_else(|| CliError::NotReady("the cluster already has eight members; remove one first".to_owned()))?;
        let like = config.voters.values().find(|member| member.role == Role::Node && role == Role::Node);
        let interfaces =
            like.filter(|_| machine.interfaces.is_empty()).map_or(&machine.interfaces, |like| &like.interfaces);
        let (file, vips) = (session.record.file.clone(), Vec::from_iter(config.vip_addresses()));
        // The links for which the operator has given no address, as another member has them.
        let all_links = config.voters.values().map(|member| &member.links).max_by_key(|links| links.len());
        let omitted: Vec<_> = all_links.into_iter().flatten().skip(machine.backplane.len()).collect();
        let mut configure = |invitee: &Invitee| {
            let found = omitted.iter().map_while(|link| links::address_near(invitee, link.address, &vips));
            let backplane = machine.backplane.iter().copied().chain(found).collect();
            let member = NewMember { id, name: name.clone(), role, backplane, interfaces: interfaces.clone() };
            // The configuration may have changed while this command waited for the machine.
            session.refresh()?;
            let text = document::add_member(&running(session)?.0, &member).map_err(CliError::Agent)?;
            roll_out(session, text, &format!("member add {name}"))?;
            retire_predecessor(session, name, id)
        };
        let invitee = Invitee::new(name, role, machine.backplane.clone(), interfaces.clone());
        if omitted.is_empty() {
            configure(&invitee)?;
        } else {
            invite(args, &file, Guest::New(invitee, &mut configure), &mut || false)?;
            has_files = true;
        }
    }
    let configured =
        baton_config::load(&session.record.file, Some(&session.status.node), baton_resources::KINDS)?.config.shared;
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
    if session.member(name).is_some_and(|member| member.votes) {
        return Err(CliError::NotReady(format!(
            "{name} already votes; if it was reinstalled, run `baton member replace {name}`"
        )));
    }
    if has_files {
        wait_for_agent(name, args, || session.refresh().is_ok() && session.is_up(id))?;
    } else {
        retire_predecessor(session, name, id)?;
        wait_for_machine(session, name, args, |session| session.is_up(id))?;
    }
    // The request is refused until the member has copied the Raft log.
    retry(CHANGE_TIMEOUT, || {
        let mut client = session.client.reconnect()?;
        if is_voting(&client.status()?, name) { Ok(()) } else { set_voting(&mut client, name, true) }
    })?;
    warn_about_files(session, id);
    Ok(())
}

/// Gives a reinstalled machine the name, addresses and ID of a member.
pub(super) fn reinstall(session: &mut Session, name: &str, args: &InviteArgs) -> Result<(), CliError> {
    let id = session.member(name).filter(|member| member.votes).map(|member| member.id);
    let id = id.ok_or_else(|| CliError::Usage(format!("{name} is not a voting member; see `baton member list`")))?;
    let is_pair = session.status.pair.is_some();
    if is_pair && session.is_up(id) {
        return Err(CliError::NotReady(format!("{name} is running, so it cannot be replaced; stop its agent first")));
    }
    // The new machine receives this member's file.
    session.check_no_edits(&[session.status.id])?;
    // A node of a pair copies the log from the node that has fenced it.
    if !is_pair && (session.record.being_replaced != Some(id) || !session.is_up(id)) {
        retire(session, name, id)?;
    }
    wait_for_machine(session, name, args, |session| session.is_up(id) && session.record.being_replaced != Some(id))?;
    retry(CHANGE_TIMEOUT, || session.inspect(id))?;
    warn_about_files(session, id);
    Ok(writeln!(io::stdout().lock(), "{name} is a voting member again")?)
}

/// Warns if a new machine's copies of the files that revisions have carried differ from this
/// member's. They are not installed automatically, because they may have been edited since.
fn warn_about_files(session: &Session, id: VoterId) {
    let bundles = session.record.history.iter().filter_map(|revision| session.bundle(&revision.bundle).ok());
    let carried = Bundle { files: bundles.flat_map(|bundle| bundle.files).collect(), ..Bundle::default() };
    // A member that accepts no changes does not show its files.
    let [Ok(here), Ok(there)] = [session.status.id, id].map(|member| session.capture(member, &carried)) else { return };
    for (path, file) in &here.files {
        if there.files.get(path).is_none_or(|copy| copy.text != file.text) {
            let (path, name) = (path.display(), session.name(id));
            eprintln!(
                "baton: warning: {path} is missing or different on {name}; run `baton config apply --file {path}`"
            );
        }
    }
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
    session.client.reconnect()?.command(&Request::ReplaceMember { member: name.to_owned() })?;
    retry(CHANGE_TIMEOUT, || {
        session.refresh()?;
        let is_member = session.member(name).is_some_and(|member| member.votes);
        if session.record.vacant.contains(&id) && (!is_member || session.record.being_replaced == Some(id)) {
            return Ok(());
        }
        Err(CliError::Timeout(format!("the request was accepted, but {name} is not retired yet; see `baton status`")))
    })?;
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
    let file = session.record.file.clone();
    let mut check = || session.refresh().is_ok() && has_arrived(session);
    if check() {
        return Ok(());
    }
    invite(args, &file, Guest::Configured(name), &mut check)?;
    wait_for_agent(name, args, check)
}

fn wait_for_agent(name: &str, args: &InviteArgs, mut check: impl FnMut() -> bool) -> Result<(), CliError> {
    writeln!(io::stdout().lock(), "waiting for the agent on {name} to start")?;
    let late =
        || CliError::Timeout(format!("the agent on {name} has not joined; see its log, and run this command again"));
    retry(Duration::from_nanos(args.timeout), || if check() { Ok(()) } else { Err(late()) })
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
    session.check_no_edits(&others)?;
    document::remove_member(&running(session)?.0, name).map(Some).map_err(CliError::Agent)
}

/// Installs the result of [`without`] after the member has lost its vote.
pub(super) fn unconfigure(session: &mut Session, name: &str, configuration: String) -> Result<(), CliError> {
    session.refresh()?;
    roll_out(session, configuration, &format!("member remove {name}"))?;
    Ok(writeln!(io::stdout().lock(), "{name} is removed; stop its agent with `systemctl disable --now baton`")?)
}
