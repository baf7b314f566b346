//! Works out what a change would do, and has every member validate it. This changes nothing.

use std::collections::BTreeSet;

use super::{Change, session::Session};
use crate::{client::ClientError, exit::CliError};
use baton_api::{
    plan_input::{self, ConfigSource},
    protocol::{Request, Response},
};
use baton_config::ClusterConfig;
use baton_host::address_book::{self, AddressBook};
use baton_placement::plan;
use baton_protocol::entry::{Purpose, RolloutPlan};
use baton_rollout::{
    bundle::{self, Bundle, FileEntry, satisfies},
    diff,
    effects::{self, Effect},
    install,
    protocol::{MemberReply, MemberRequest, Validation},
};
use baton_types::ids::{GroupId, MILLISECOND, Nanos, Role, VoterId};

/// How long a node may take to become healthy, unless it has services to start.
const HEALTH_TIMEOUT: Nanos = 20_000 * MILLISECOND;

pub(super) struct Preview {
    pub diff: String,
    pub effects: Vec<Effect>,
    pub warnings: Vec<String>,
    /// The hashes of the new bundle and of its inverse.
    pub bundle: String,
    pub previous: String,
    pub plan: RolloutPlan,
    /// The members that install the change, and those of them that are running.
    members: Vec<VoterId>,
    pub running: Vec<VoterId>,
    /// The groups whose settings or files change.
    groups: BTreeSet<GroupId>,
}

impl Preview {
    /// Returns the members in the order of their turns. If every node owns something, those that own
    /// the changed groups come last.
    pub fn order(&self, session: &Session) -> Vec<VoterId> {
        let owners: Vec<&String> =
            self.groups.iter().filter_map(|group| session.status.group(&group.0)?.owner.as_ref()).collect();
        let mut members = session.members();
        members.retain(|member| self.members.contains(member));
        members.sort_by_key(|member| owners.contains(&&session.name(*member)));
        members
    }
}

/// Returns `None` if nothing would change.
pub(super) fn prepare(session: &Session, change: &Change, force: bool) -> Result<Option<Preview>, CliError> {
    let (store, after) = (&session.record.store, session.parse(&session.record.file, &change.configuration)?.shared);
    let members: Vec<VoterId> = session.members().into_iter().filter(|id| after.voters.contains_key(id)).collect();
    let running: Vec<VoterId> = members.iter().copied().filter(|id| session.is_up(*id)).collect();
    session.check_opt_in(&running)?;
    let parent = parent(session, force)?;
    let new = successor(&parent, change, session.record.next_number())?;
    let bundle = store.put(&new)?;

    let mut current = capture(session, &running, &bundle)?;
    let is_same_text = current.iter().all(|(_, found)| found.configuration == new.configuration);
    // An arbiter must not decide what the nodes return to.
    current.retain(|(member, _)| after.voters.get(member).is_some_and(|member| member.role == Role::Node));
    let old_text =
        current.iter().map(|(_, found)| &found.configuration).find(|text| **text != new.configuration).cloned();
    let has_no_effect = |(path, entry): (&std::path::PathBuf, &FileEntry)| {
        let is_everywhere = current.iter().all(|(node, found)| satisfies(found.managed(path), entry.on_node(*node)));
        is_everywhere && satisfies(parent.managed(path), new.managed(path))
    };
    if is_same_text && change.forget.is_empty() && new.named().all(has_no_effect) && !force {
        return Ok(None);
    }
    let inverse = new.inverse(&parent, old_text.unwrap_or_else(|| new.configuration.clone()), &current);
    let (previous, before) =
        (store.put(&inverse)?, session.parse(&session.record.file, &inverse.configuration)?.shared);
    check_members(session, &before, &after, change.purpose)?;
    let found =
        validate(session, &running, MemberRequest::Validate { bundle: bundle.clone(), previous: previous.clone() })?;

    let mut effects = [
        effects::between(&before, &after),
        placement(session, &after),
        permissions(session, &new, &current),
        found.effects,
    ]
    .concat();
    effects
        .extend(change.forget.iter().map(|path| Effect::harmless(format!("{} is no longer managed", path.display()))));
    let in_use: Vec<String> = found.vips_in_use.iter().map(ToString::to_string).collect();
    if !in_use.is_empty() && !force {
        let next = "Correct the VIP, remove it from that machine, or add `--force` to take it over";
        return Err(CliError::refused(
            "validation_failed",
            format!("nothing was changed: {}. {next}", in_use.join("; ")),
        ));
    }
    effects.extend(in_use.into_iter().map(Effect::breaking));
    let mut warnings = [change.warnings.clone(), found.warnings].concat();
    for (path, _) in new
        .named()
        .filter(|(path, entry)| parent.managed(path).is_none() && inverse.files[*path].version == entry.version)
    {
        warnings.push(format!(
            "all running nodes already have this {}, so a revert cannot restore what they ran",
            path.display()
        ));
    }
    for down in members.iter().filter(|member| !running.contains(member)) {
        effects.push(Effect::harmless(format!("{} is down, and catches up when it returns", session.name(*down))));
    }
    if running.len() < members.len() && (running.len() - 1) * 2 <= members.len() {
        warnings.push("the cluster loses its quorum if the change takes another member down".to_owned());
    }
    if current.len() == 1 {
        warnings.push("no standby is running, so the owner is the first to try the change".to_owned());
    }
    let plan =
        RolloutPlan { health_timeout_ns: health_timeout(&after), restarts: found.restarts, ..RolloutPlan::default() };
    let groups = &effects::changed_groups(&before, &after) | &found.groups;
    Ok(Some(Preview {
        diff: diff::between(store, &inverse, &new),
        effects,
        warnings,
        bundle,
        previous,
        plan,
        members,
        running,
        groups,
    }))
}

/// Returns the state that the change builds on.
fn parent(session: &Session, force: bool) -> Result<Bundle, CliError> {
    let Some(newest) = session.history().last() else { return Ok(Bundle::default()) };
    let found = if session.check_signature(newest).is_err() {
        session
            .inspect(session.status.id)?
            .bundle
            .map_or_else(|| Ok(Bundle::default()), |installed| session.bundle(&installed))
    } else {
        session.state_after(newest.number)
    };
    match found {
        Err(_) if force => Ok(Bundle::default()),
        Err(error) => Err(CliError::NotReady(format!(
            "{error}; start the members that are down, or add `--force` to forget the managed files"
        ))),
        found => found,
    }
}

fn successor(parent: &Bundle, change: &Change, number: u64) -> Result<Bundle, CliError> {
    let mut new = Bundle { number, configuration: change.configuration.clone(), ..parent.clone() };
    for path in &change.forget {
        new.files.remove(path).ok_or_else(|| CliError::Usage(format!("{} is not a managed file", path.display())))?;
    }
    for (path, entry) in &change.files {
        let mut entry = FileEntry { revision: number, ..entry.clone() };
        // New contents keep the permissions that a revision has set, even on a node that has missed it.
        if let Some((version, old)) = entry.version.as_mut().zip(parent.managed(path))
            && old.sets_permissions
            && !version.sets_permissions
        {
            (version.permissions, version.sets_permissions) = (old.permissions.clone(), true);
        }
        new.files.insert(path.clone(), entry);
    }
    new.directories.extend(change.directories.clone());
    bundle::check_count(new.files.values().filter(|entry| entry.is_managed).count())
        .map_err(|error| CliError::Usage(error.to_string()))?;
    Ok(new)
}

/// Returns what the members have now. The owners come first, because their files are the ones in use.
fn capture(session: &Session, members: &[VoterId], like: &str) -> Result<Vec<(VoterId, Bundle)>, CliError> {
    let replies = session.request_all(members, &MemberRequest::Capture { like: Some(like.to_owned()) });
    let read = |(member, reply): (&VoterId, Result<MemberReply, CliError>)| match reply? {
        MemberReply::Bundle(name) => Ok((*member, session.bundle(&name)?)),
        _ => Err(ClientError::Unexpected.into()),
    };
    members.iter().zip(replies).rev().map(read).collect()
}

/// Has the members validate the change, and merges their results.
fn validate(session: &Session, members: &[VoterId], request: MemberRequest) -> Result<Validation, CliError> {
    let (mut all, mut refusals) = (Validation::default(), Vec::new());
    for reply in session.request_all(members, &request) {
        match reply {
            Ok(MemberReply::Valid(mut found)) => {
                if found.admin_key.is_some_and(|key| key != *all.admin_key.get_or_insert(key)) {
                    refusals.push("the admin keys of the nodes differ; copy one of them to all nodes".to_owned());
                }
                found.effects.retain(|effect| !all.effects.contains(effect));
                all.effects.extend(found.effects);
                all.warnings.extend(found.warnings);
                found.vips_in_use.retain(|vip| !all.vips_in_use.contains(vip));
                all.vips_in_use.extend(found.vips_in_use);
                all.groups.extend(found.groups);
                all.restarts |= found.restarts;
            }
            Ok(_) => return Err(ClientError::Unexpected.into()),
            Err(error) => refusals.push(error.to_string()),
        }
    }
    if refusals.is_empty() {
        return Ok(all);
    }
    Err(CliError::refused(
        "validation_failed",
        format!("nothing was changed, because the validation failed\n{}", refusals.join("\n")),
    ))
}

/// Describes the permissions of each file that is new on a node, or whose permissions change.
fn permissions(session: &Session, new: &Bundle, nodes: &[(VoterId, Bundle)]) -> Vec<Effect> {
    let mut effects = Vec::new();
    for (path, entry) in new.named() {
        for (node, found) in nodes {
            let (Some(wanted), old) = (entry.on_node(*node), found.managed(path).map(|old| old.permissions.clone()))
            else {
                continue;
            };
            let result = install::resulting_permissions(wanted, old.clone());
            let was = match old {
                Some(old) if old.grants_the_same(&result) => continue,
                Some(old) => format!("it had {old}"),
                None => "it is new".to_owned(),
            };
            effects.push(Effect::harmless(format!(
                "{} on {} gets {result} ({was})",
                path.display(),
                session.name(*node)
            )));
        }
    }
    effects
}

/// The last node waits until all groups are served, which may include the start of their services.
fn health_timeout(config: &ClusterConfig) -> Nanos {
    let start_times = config.groups.values().map(|group| {
        let services = group.resources.iter().filter(|resource| !resource.is_health_check());
        services.map(|service| service.start_timeout_ns).fold(0, Nanos::saturating_add)
    });
    HEALTH_TIMEOUT.saturating_add(start_times.max().unwrap_or(0))
}

/// Refuses changes during which the members would lose contact.
fn check_members(
    session: &Session,
    before: &ClusterConfig,
    after: &ClusterConfig,
    purpose: Purpose,
) -> Result<(), CliError> {
    let book = AddressBook::read(&session.running()?.this.data_dir.join(address_book::FILE));
    for old in before.voters.values() {
        let name = &old.name;
        let problem = match after.voters.get(&old.id) {
            Some(new)
                if new.role == Role::Node
                    && before.admin_key_file != after.admin_key_file
                    && !session.is_up(old.id) =>
            {
                format!("{name} is down, and could not catch up with another `admin_key_file`; start it first")
            }
            None if purpose != Purpose::RemoveMember(old.id) && session.member(name).is_some_and(|it| it.votes) => {
                format!("{name} still votes; remove it with `baton member remove {name}`")
            }
            Some(new)
                if session.is_up(old.id)
                    && !old
                        .links
                        .iter()
                        .zip(&new.links)
                        .any(|(a, b)| book.current(old.id, a.address) == book.current(old.id, b.address)) =>
            {
                format!(
                    "{name} would keep none of its backplane addresses; change one link at a time, or use `baton member renumber`"
                )
            }
            _ => continue,
        };
        return Err(CliError::Usage(problem));
    }
    Ok(())
}

/// Returns the groups that would start, stop or move.
fn placement(session: &Session, config: &ClusterConfig) -> Vec<Effect> {
    let world = plan_input::world(config, Some(&session.status), ConfigSource::File);
    let describe = |step: &baton_placement::Step| match (step.from, step.to) {
        (_, None) => Effect::breaking(format!("group {} stops", step.group)),
        (None, Some(to)) => Effect::harmless(format!("group {} starts on {}", step.group, config.name_of(to))),
        (Some(from), Some(to)) => {
            let (group, node) = (step.group.to_string(), config.name_of(to).to_string());
            let text = format!("group {group} moves from {} to {node}", config.name_of(from));
            // Without `force`, the agent would judge the move by the checks of the old configuration.
            let request = Request::Move { group, node, force: true, dry_run: true };
            let plan = session.client.reconnect().and_then(|mut client| client.repeatable(&request));
            let can_drain =
                config.groups.get(&step.group).is_some_and(|it| it.nodes.contains(&from) && it.stop_limit().is_none());
            Effect {
                text,
                breaks_connections: !can_drain
                    || !matches!(plan, Ok(Response::Done { breaks_connections: Some(false), .. })),
            }
        }
    };
    plan(&world).steps.iter().map(describe).collect()
}
