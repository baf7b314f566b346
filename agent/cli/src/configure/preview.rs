//! Works out what a change would do, and has every member validate it. This changes nothing.

use super::session::Session;
use crate::exit::CliError;
use baton_api::{
    health::Health,
    plan_input::{self, ConfigSource},
    protocol::{Request, Response},
};
use baton_cluster::{
    ids::{Role, VoterId},
    placement::plan,
};
use baton_config::{ClusterConfig, Config};
use baton_rollout::{
    bundle::Bundle,
    diff,
    effects::{self, Effect},
    protocol::{MemberReply, MemberRequest},
};

pub(super) struct Preview {
    pub diff: String,
    pub effects: Vec<Effect>,
    pub warnings: Vec<String>,
    /// The services that a revert could not stop.
    pub added_services: Vec<String>,
    /// The groups that the change could take down.
    pub affected_groups: Vec<String>,
    /// The hashes of the new files and of those that they replace.
    pub bundle: String,
    pub previous: String,
    /// The members that install the change, in that order, and those of them that are running.
    pub members: Vec<VoterId>,
    pub running: Vec<VoterId>,
}

/// Returns `None` if all members already have these files.
pub(super) fn prepare(session: &Session, new: &Bundle) -> Result<Option<Preview>, CliError> {
    let Config { shared: after, digest, .. } = session.parse(&session.record.file, &new.configuration)?;
    let members: Vec<VoterId> = session.members().into_iter().filter(|id| after.voters.contains_key(id)).collect();
    let running: Vec<VoterId> = members.iter().copied().filter(|id| session.is_up(*id)).collect();
    session.check_opt_in(&running)?;
    // The owners' files are the ones in use. An arbiter's may be long out of date.
    let (nodes, arbiters): (Vec<VoterId>, Vec<VoterId>) =
        running.iter().rev().partition(|id| after.voters.get(id).is_some_and(|member| member.role == Role::Node));
    let current = nodes.iter().chain(&arbiters).map(|member| session.capture(*member, new));
    let current = current.collect::<Result<Vec<_>, _>>()?;
    let Some(previous) = replaced(&current, new) else { return Ok(None) };
    let before = session.parse(&session.record.file, &previous.configuration)?.shared;
    check_members(session, &before, &after)?;

    let put = |bundle| session.record.store.put(bundle).map_err(CliError::Agent);
    let (bundle, previous_name) = (put(new)?, put(&previous)?);
    let (mut refusals, mut restarts) = (Vec::new(), false);
    for member in running.iter().copied() {
        // Each member keeps both bundles, so that it needs no other member to install or revert.
        let fetched = session.ask(member, MemberRequest::Fetch { bundle: previous_name.clone() });
        match fetched.and_then(|_| session.ask(member, MemberRequest::Validate { bundle: bundle.clone() })) {
            Ok(reply) => restarts |= matches!(reply, MemberReply::Valid { restarts: true }),
            Err(error) => refusals.push(error.to_string()),
        }
    }
    if !refusals.is_empty() {
        return Err(CliError::NotReady(format!(
            "nothing was changed, because the validation failed\n{}",
            refusals.join("\n")
        )));
    }
    let mut effects = effects::between(&before, &after);
    effects.extend(placement(session, &after));
    for group in after.groups.values() {
        let resources = effects::reloaded_resources(group, new).into_iter();
        effects.extend(
            resources.map(|name| Effect::harmless(format!("{}/{name} is reloaded, if it supports that", group.id))),
        );
    }
    for down in members.iter().filter(|member| !running.contains(member)) {
        let pause = if restarts { "; traffic may pause briefly while the others restart in place" } else { "" };
        effects
            .push(Effect::harmless(format!("{} is down, and catches up when it returns{pause}", session.name(*down))));
    }
    let mut warnings = lost_versions(&current[..nodes.len()], new);
    for member in running.iter().copied() {
        let state = session.inspect(member)?;
        if state.has_shared_edit() && state.file_digest != Some(digest) {
            let name = session.name(member);
            warnings
                .push(format!("this overwrites an edit on {name} that was not applied; its file is saved as *.old"));
        }
    }
    let health = Health::evaluate(&session.status);
    let affected = after.groups.values().filter(|group| effects::changes_service(&before, group, new));
    let affected = affected.map(|group| group.id.to_string());
    Ok(Some(Preview {
        warnings,
        added_services: effects::added_services(&before, &after),
        affected_groups: affected.filter(|name| health.outages().all(|down| down.name != *name)).collect(),
        diff: diff::between(&previous, new),
        effects,
        bundle,
        previous: previous_name,
        members,
        running,
    }))
}

/// Returns what `new` replaces: of each file, the first version that differs. The operator may
/// have edited this machine's copy in place.
fn replaced(current: &[Bundle], new: &Bundle) -> Option<Bundle> {
    let old_text = current.iter().map(|it| &it.configuration).find(|text| **text != new.configuration);
    let mut previous = Bundle { configuration: old_text.unwrap_or(&new.configuration).clone(), ..Bundle::default() };
    let mut differs = old_text.is_some();
    for (path, file) in &new.files {
        let versions = || current.iter().map(|it| it.files.get(path));
        differs |= versions().any(|old| old.is_none_or(|old| old.text != file.text));
        let is_everywhere = versions().all(|old| old.is_some());
        let old = versions().flatten().find(|old| old.text != file.text).or(is_everywhere.then_some(file));
        previous.files.extend(old.map(|old| (path.clone(), old.clone())));
    }
    differs.then_some(previous)
}

/// Returns a warning for each file of which no running node has an earlier version.
fn lost_versions(on_nodes: &[Bundle], new: &Bundle) -> Vec<String> {
    let lost = new.files.iter().filter(|(path, file)| {
        on_nodes.iter().all(|node| node.files.get(*path).is_some_and(|copy| copy.text == file.text))
    });
    lost.map(|(path, _)| {
        format!("all running nodes already have this {}, so a rollback may not restore what they ran", path.display())
    })
    .collect()
}

/// Refuses changes during which the members would lose contact, because no revert could follow.
fn check_members(session: &Session, before: &ClusterConfig, after: &ClusterConfig) -> Result<(), CliError> {
    for old in before.voters.values() {
        let name = &old.name;
        let problem = match after.voters.get(&old.id) {
            None if session.member(name).is_some_and(|it| it.votes) => {
                format!("{name} still votes; remove it with `baton member remove {name}`")
            }
            Some(new)
                if session.is_up(old.id) && !old.links.iter().zip(&new.links).any(|(a, b)| a.address == b.address) =>
            {
                format!("{name} would keep none of its backplane addresses; change one link at a time")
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
    let describe = |step: &baton_cluster::placement::Step| match (step.from, step.to) {
        (_, None) => Effect::breaking(format!("group {} stops", step.group)),
        (None, Some(to)) => Effect::harmless(format!("group {} starts on {}", step.group, config.name_of(to))),
        (Some(from), Some(to)) => {
            let (group, node) = (step.group.to_string(), config.name_of(to).to_string());
            let text = format!("group {group} moves from {} to {node}", config.name_of(from));
            // The agent refuses an unforced move that would break connections.
            let request = Request::Move { group, node, force: false, dry_run: true };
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

#[cfg(test)]
mod tests {
    use super::*;
    use baton_rollout::bundle::CarriedFile;

    fn bundle(configuration: &str, file: Option<&str>) -> Bundle {
        let file = file.map(|text| ("/f".into(), CarriedFile { text: text.to_owned(), mode: 0o600 }));
        Bundle { configuration: configuration.to_owned(), files: file.into_iter().collect() }
    }

    #[test]
    fn a_file_that_was_overwritten_on_all_nodes_causes_a_warning() {
        let new = bundle("", Some("new"));
        for (other, warnings) in [(Some("new"), 1), (Some("old"), 0), (None, 0)] {
            assert_eq!(lost_versions(&[new.clone(), bundle("", other)], &new).len(), warnings);
        }
    }

    #[test]
    fn the_previous_version_comes_from_a_member_that_was_not_edited() {
        let (new, old) = (bundle("new", Some("new")), bundle("old", Some("old")));
        assert!(replaced(&[new.clone(), old.clone()], &new) == Some(old));
        assert!(replaced(&[new.clone(), bundle("new", None)], &new) == Some(bundle("new", None)));
        assert!(replaced(&[new.clone(), new.clone()], &new).is_none());
    }
}
