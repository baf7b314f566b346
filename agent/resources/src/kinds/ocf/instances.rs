//! Supports agents whose instances cooperate through the `notify` action: notifications, and the
//! wait for a promotion score.
//!
//! Each node publishes the role of its instance in the cluster state. A node that sees a role
//! change notifies its own instance. No node waits for another, and a missed change is delivered at
//! the next monitor.

use std::{collections::BTreeMap, time::Duration};

use tokio::time::{Instant, sleep, timeout};
use tracing::warn;

use super::{Ocf, actions::Extras, tools};
use crate::{Operation, ResourceError, replica_set::Replicas};
use baton_host::process;
use baton_types::{attribute::Attribute, ids::Epoch};

/// The prefix of the node attribute that holds an instance's role. The instance name follows it.
///
/// The value is the epoch in which the instance was promoted, or 0. A promotion therefore expires
/// when the group gets another owner, even if the old owner cannot report that.
pub const ROLE: &str = "baton-role-";
/// The timeout for publishing a role and for a notification before the instance's own role change.
/// Both delay a takeover.
const DELAY_MAX: Duration = Duration::from_secs(2);
/// The timeout for reading this node's view of the cluster.
const VIEW_TIMEOUT: Duration = Duration::from_millis(200);
/// The interval between monitors while waiting for a promotion score.
const SCORE_POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The arguments of a `notify` action.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Notification<'a> {
    /// "pre" or "post".
    pub when: &'static str,
    /// The action that the notification is about.
    pub action: &'static str,
    /// The node on which that action runs.
    pub node: &'a str,
}

/// Returns whether a role attribute shows the instance as promoted in the group's current epoch.
pub fn promoted_in(value: &str, epoch: Epoch) -> bool {
    epoch != 0 && value.parse() == Ok(epoch)
}

/// Returns whether the instances are notified of each other.
pub(super) fn notifies(ocf: &Ocf) -> bool {
    ocf.spec.replicas
        && ocf.attributes.is_some()
        && ocf.meta.as_ref().is_some_and(|meta| meta.action("notify", true).is_some())
}

/// Refreshes the view of the nodes and their instances.
pub(super) async fn refresh_peers(ocf: &mut Ocf) {
    if notifies(ocf)
        && let Some(memory) = &ocf.attributes
        && let Ok(Some(peers)) = timeout(VIEW_TIMEOUT, memory.view()).await
    {
        ocf.peers = peers;
    }
}

/// Publishes this node's boot ID before the instance starts, which clears the transient
/// attributes of earlier boots.
pub(super) async fn join(ocf: &mut Ocf, operation: Operation) -> Result<(), ResourceError> {
    refresh_peers(ocf).await;
    if ocf.joined || !notifies(ocf) {
        return Ok(());
    }
    // A busy agent can miss the timeout of its first view, which must not count as a failed start.
    let until = Instant::now() + DELAY_MAX;
    while ocf.peers.nodes.is_empty() && Instant::now() < until {
        sleep(VIEW_TIMEOUT / 4).await;
        refresh_peers(ocf).await;
    }
    let Some(memory) = &ocf.attributes else { return Ok(()) };
    let boot = process::boot().unwrap_or_default();
    let stored = match ocf.peers.nodes.get(&ocf.peers.here) {
        Some(me) => memory.write(Attribute::Booted { node: me.id, boot }).await,
        None => Err("the other members are not known yet".to_owned()),
    };
    if let Err(reason) = stored {
        let cause = format!("cannot record the start in the cluster state ({reason})");
        return Err(ocf.failed(operation, cause, "check `baton status`; Baton will retry"));
    }
    // Until the members' reports have reached this node, they look like those of an earlier version.
    let until = Instant::now() + DELAY_MAX;
    while ocf.replicas.as_ref().is_some_and(Replicas::awaits_upgrade) && Instant::now() < until {
        sleep(VIEW_TIMEOUT / 4).await;
    }
    ocf.joined = true;
    refresh_peers(ocf).await;
    Ok(())
}

/// Publishes the role of this node's instance: the epoch in which it was promoted, 0 if it is
/// unpromoted, or `None` if it is stopped.
pub(super) async fn publish_role(ocf: &mut Ocf, role: Option<Epoch>) {
    let name = format!("{ROLE}{}", ocf.common.file_stem());
    let value = role.map(|epoch| epoch.to_string());
    if !notifies(ocf) {
        return;
    }
    let Some(me) = ocf.peers.nodes.get(&ocf.peers.here) else { return };
    let Some(memory) = &ocf.attributes else { return };
    if me.transient.get(&name) == value.as_ref() {
        return;
    }
    let what = Attribute::Set { node: Some(me.id), name, value, reboot: true };
    match timeout(DELAY_MAX, memory.write(what)).await {
        Ok(Ok(())) => refresh_peers(ocf).await,
        Ok(Err(reason)) => {
            warn!(resource = ocf.label, reason, "role change not yet published to the other nodes")
        }
        Err(_late) => {
            warn!(resource = ocf.label, reason = "Raft log is slow", "role change not yet published to the other nodes")
        }
    }
}

/// Notifies the local instance of all role changes since the last notification, including its
/// own.
pub(super) async fn notify_changes(ocf: &mut Ocf, operation: Operation, until: Instant) {
    if !notifies(ocf) || ocf.database().is_some() {
        return;
    }
    let now = ocf.peers.running(&ocf.common.file_stem());
    for (action, node) in changes(&ocf.notified_roles, &now) {
        // The instance got the "pre" notification for its own change before that change.
        let phases: &[&'static str] = if node == ocf.common.node { &["post"] } else { &["pre", "post"] };
        for when in phases {
            notify(ocf, operation, Notification { when, action, node: &node }, until).await;
        }
    }
    ocf.notified_roles = now;
}

/// Notifies the local instance that its own role is about to change.
pub(super) async fn notify_before(ocf: &Ocf, operation: Operation, action: &'static str) {
    // The promotion of PAF fails unless the notification completes.
    let is_paf = ocf.spec.agent == "pgsqlms";
    if notifies(ocf) {
        let notification = Notification { when: "pre", action, node: &ocf.common.node };
        let limit = if is_paf { ocf.common.timeouts.of(operation) / 2 } else { DELAY_MAX };
        notify(ocf, operation, notification, Instant::now() + limit).await;
    }
}

/// Runs the `notify` action. As in Pacemaker, a failure is only logged.
async fn notify(ocf: &Ocf, operation: Operation, notification: Notification<'_>, until: Instant) {
    let extras = Extras { notification: Some(notification), ..Extras::default() };
    let Err(error) = ocf.require_success_with(operation, "notify", until, extras).await else { return };
    warn!(
        resource = ocf.label,
        when = %notification.when,
        action = %notification.action,
        node = %notification.node,
        %error,
        "OCF notify action failed"
    );
}

/// Waits until the agent gives this node a positive promotion score, which most agents set
/// during `monitor`. Fails if only another node has one.
pub(super) async fn wait_for_promotion_score(ocf: &mut Ocf, until: Instant) -> Result<(), ResourceError> {
    let instance = ocf.common.file_stem();
    loop {
        refresh_peers(ocf).await;
        if !notifies(ocf) || has_positive_score(ocf, &ocf.common.node) {
            return Ok(());
        }
        let other = ocf.peers.nodes.iter().find(|(name, peer)| peer.online && has_positive_score(ocf, name));
        if other.is_some() || Instant::now() + SCORE_POLL_INTERVAL >= until {
            let cause = match other {
                Some((name, _)) => format!("the resource agent prefers {name} for promotion"),
                None => "the resource agent knows of no node with complete data to promote".to_owned(),
            };
            let tool = tools::tools_dir(&ocf.common.run_dir).join("crm_master");
            let remedy = format!("check its log; to override, run `{} -r {instance} -v 1`", tool.display());
            return Err(ocf.failed(Operation::Promote, cause, remedy));
        }
        let interval = ocf.common.monitor_interval.unwrap_or(SCORE_POLL_INTERVAL);
        ocf.run_action(Operation::Promote, "monitor", interval, until).await?;
        sleep(SCORE_POLL_INTERVAL).await;
    }
}

/// Returns whether the agent's promotion score for a node is above 0.
pub(super) fn has_positive_score(ocf: &Ocf, node: &str) -> bool {
    ocf.peers.score(&ocf.common.file_stem(), node).is_some_and(|score| score > 0)
}

/// Returns the reason if the agent does not allow promotion on this node.
pub(super) fn promotion_blocker(ocf: &Ocf) -> Option<String> {
    let node = &ocf.common.node;
    (notifies(ocf) && ocf.database().is_none() && !has_positive_score(ocf, node)).then(|| {
        match ocf.peers.score(&ocf.common.file_stem(), node) {
            Some(score) => {
                format!("the resource agent does not allow promotion on this node (promotion score {score})")
            }
            None => "the resource agent has not set a promotion score yet".to_owned(),
        }
    })
}

/// Returns the `notify` variables of an action, under Pacemaker's old and new names. An empty
/// list is a single space.
pub(super) fn notify_variables(
    ocf: &Ocf,
    action: &str,
    notification: Option<Notification<'_>>,
) -> Vec<(String, String)> {
    let instance = ocf.common.file_stem();
    // A notification describes a change relative to the previously notified state.
    let running = if ocf.database().is_some() {
        // Baton compares and connects the servers, so the resource agent sees only its own.
        [(ocf.common.node.clone(), false)].into()
    } else if notification.is_some() {
        ocf.notified_roles.clone()
    } else {
        ocf.peers.running(&instance)
    };
    let of = |promoted: bool| {
        let here =
            running.iter().filter(move |(_, is_promoted)| **is_promoted == promoted).map(|(node, _)| node.as_str());
        here.collect::<Vec<_>>()
    };
    let promoted = of(true);
    let passive = of(false);
    let (subject, node) = notification.map_or((action, ocf.common.node.as_str()), |n| (n.action, n.node));
    let online = ocf.peers.nodes.iter().filter(|(_, peer)| peer.online).map(|(name, _)| name.as_str());
    let mut lists = vec![
        ("active", running.keys().map(String::as_str).collect()),
        ("promoted", promoted.clone()),
        ("master", promoted),
        ("unpromoted", passive.clone()),
        ("slave", passive),
        ("available", online.collect()),
    ];
    for name in ["start", "stop", "promote", "demote"] {
        lists.push((name, if name == subject { vec![node] } else { Vec::new() }));
    }
    let join_list = |items: &[&str]| if items.is_empty() { " ".to_owned() } else { items.join(" ") };
    let mut all = Vec::new();
    for (name, nodes) in lists {
        let key = |what: &str| format!("OCF_RESKEY_CRM_meta_notify_{name}_{what}");
        all.push((key("uname"), join_list(&nodes)));
        all.push((key("resource"), join_list(&vec![instance.as_str(); nodes.len()])));
    }
    if let Some(notification) = notification {
        all.push(("OCF_RESKEY_CRM_meta_notify_type".to_owned(), notification.when.to_owned()));
        all.push(("OCF_RESKEY_CRM_meta_notify_operation".to_owned(), notification.action.to_owned()));
    }
    all
}

/// Returns the actions that lead from one set of instance roles to another, in the order in which
/// Pacemaker runs them.
fn changes(before: &BTreeMap<String, bool>, now: &BTreeMap<String, bool>) -> Vec<(&'static str, String)> {
    let only = |a: &BTreeMap<String, bool>, b: &BTreeMap<String, bool>, what: fn(Option<&bool>) -> bool| {
        a.iter()
            .filter(|(node, is_promoted)| what(Some(is_promoted)) && !what(b.get(*node)))
            .map(|(node, _)| node.clone())
            .collect()
    };
    let runs = |is_promoted: Option<&bool>| is_promoted.is_some();
    let promoted = |is_promoted: Option<&bool>| is_promoted == Some(&true);
    let steps: [(&'static str, Vec<String>); 4] = [
        ("demote", only(before, now, promoted)),
        ("stop", only(before, now, runs)),
        ("start", only(now, before, runs)),
        ("promote", only(now, before, promoted)),
    ];
    steps.into_iter().flat_map(|(action, nodes)| nodes.into_iter().map(move |node| (action, node))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn changes_are_listed_in_pacemaker_order() {
        let view =
            |of: &[(&str, bool)]| of.iter().map(|(node, is_promoted)| ((*node).to_owned(), *is_promoted)).collect();
        let before = view(&[("a", true), ("b", false), ("d", false)]);
        let now = view(&[("b", true), ("c", false), ("d", false)]);
        let stored = |action, node: &str| (action, node.to_owned());
        let expected = [stored("demote", "a"), stored("stop", "a"), stored("start", "c"), stored("promote", "b")];
        assert_eq!(changes(&before, &now), expected);
        assert_eq!(changes(&now, &now), []);
    }

    #[test]
    fn a_promotion_ends_with_its_epoch() {
        assert!(promoted_in("7", 7));
        assert!(!promoted_in("6", 7) && !promoted_in("0", 0) && !promoted_in("x", 7));
    }
}
