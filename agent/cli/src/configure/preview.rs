//! Works out what a change would do, and has every member validate it. This changes nothing.

use super::session::Session;
use crate::exit::CliError;
use baton_api::{
    plan_input::{self, ConfigSource},
    protocol::Request,
};
use baton_cluster::{ids::VoterId, placement::plan};
use baton_config::ClusterConfig;
use baton_rollout::{
    bundle::Bundle,
    diff,
    effects::{self, Effect},
    protocol::{MemberReply, MemberRequest},
};

pub(super) struct Preview {
    pub diff: String,
    pub effects: Vec<Effect>,
    /// The hashes of the new files and of those that they replace.
    pub bundle: String,
    pub previous: String,
    /// The members that install the change, in that order, and those of them that are running.
    pub members: Vec<VoterId>,
    pub running: Vec<VoterId>,
}

/// Returns `None` if all members already have these files.
pub(super) fn prepare(session: &Session, new: &Bundle) -> Result<Option<Preview>, CliError> {
    let after = session.parse(&session.record.file, &new.configuration)?.shared;
    let members: Vec<VoterId> = session.members().into_iter().filter(|id| after.voters.contains_key(id)).collect();
    let running: Vec<VoterId> = members.iter().copied().filter(|id| session.is_up(*id)).collect();
    session.check_opt_in(&running)?;
    let mut current = vec![session.capture(session.status.id, new)?];
    for member in running.iter().filter(|member| **member != session.status.id) {
        current.push(session.capture(*member, new)?);
    }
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
    Ok(Some(Preview {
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
            let plan = session.client.reconnect().and_then(|mut client| client.execute(&request));
            let can_drain =
                config.groups.get(&step.group).is_some_and(|it| it.nodes.contains(&from) && it.stop_limit().is_none());
            Effect { text, breaks_connections: !can_drain || plan.ok().is_none_or(|plan| plan.contains("break")) }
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
    fn the_previous_version_comes_from_a_member_that_was_not_edited() {
        let (new, old) = (bundle("new", Some("new")), bundle("old", Some("old")));
        assert!(replaced(&[new.clone(), old.clone()], &new) == Some(old));
        assert!(replaced(&[new.clone(), bundle("new", None)], &new) == Some(bundle("new", None)));
        assert!(replaced(&[new.clone(), new.clone()], &new).is_none());
    }
}
