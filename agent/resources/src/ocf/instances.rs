//! Agents whose instances work together (they have the action `notify`): what each is told of the others, and when one may be promoted.
//!
//! Each node has the cluster remember the role of its own instance. Whoever sees that a role has changed notifies its own instance, so
//! nobody waits for another node, and what was missed is made up for at the next look.

use std::{collections::BTreeMap, time::Duration};

use tokio::time::{Instant, sleep, timeout};
use tracing::warn;

use super::{Code, Ocf, tools};
use crate::{Operation, ResourceError};
use baton_cluster::{entry::Attribute, ids::Epoch};
use baton_host::process;

/// What the attributes that tell a role are called, followed by the instance's name. The value is the epoch in which it was promoted, or
/// 0: so a promotion is over once its group has another owner, whoever could still say so.
pub const ROLE: &str = "baton-role-";
/// How long the cluster may take to remember a role, and an instance to hear that it is about to change its own: both delay a takeover.
const DELAY_MAX: Duration = Duration::from_secs(2);
/// How long this node's own view of the cluster may take.
const LOOK_WITHIN: Duration = Duration::from_millis(200);
/// Between two looks at an instance that may not be promoted yet.
const PAUSE: Duration = Duration::from_secs(1);

/// What an instance is told of.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Notice<'a> {
    /// "pre" or "post".
    pub when: &'static str,
    /// The action.
    pub action: &'static str,
    /// Where.
    pub node: &'a str,
}

/// Whether the value of a role says that the instance is promoted, in the present epoch of its group.
pub fn promoted_in(value: &str, epoch: Epoch) -> bool {
    epoch != 0 && value.parse() == Ok(epoch)
}

impl Ocf {
    /// Whether its instances hear of one another.
    pub(super) fn notifies(&self) -> bool {
        self.spec.replicas
            && self.memory.is_some()
            && self.meta.as_ref().is_some_and(|meta| meta.action("notify", true).is_some())
    }

    /// Sees anew who is there.
    pub(super) async fn look_around(&mut self) {
        if self.notifies()
            && let Some(memory) = &self.memory
            && let Ok(Some(peers)) = timeout(LOOK_WITHIN, memory.look()).await
        {
            self.peers = peers;
        }
    }

    /// Before the instance is started: what was remembered until this boot is forgotten.
    pub(super) async fn join(&mut self, operation: Operation) -> Result<(), ResourceError> {
        self.look_around().await;
        let Some(memory) = self.memory.as_ref().filter(|_| self.notifies() && !self.joined) else { return Ok(()) };
        let boot = process::boot().unwrap_or_default();
        let told = match self.peers.nodes.get(&self.peers.here) {
            Some(me) => memory.keep(Attribute::Booted { node: me.id, boot }).await,
            None => Err("the other members are not known yet".to_owned()),
        };
        if let Err(why) = told {
            let cause = format!("cannot record the start in the cluster state ({why})");
            return Err(self.failed(operation, cause, "check `baton status`; Baton will retry"));
        }
        self.joined = true;
        self.look_around().await;
        Ok(())
    }

    /// Has the cluster remember in which role the instance runs here: the epoch in which it was promoted, or 0. `None`: it does not run.
    pub(super) async fn record(&mut self, role: Option<Epoch>) {
        let name = format!("{ROLE}{}", self.common.plain_name());
        let value = role.map(|epoch| epoch.to_string());
        let me = self.peers.nodes.get(&self.peers.here).filter(|_| self.notifies());
        let (Some(me), Some(memory)) = (me, &self.memory) else { return };
        if me.transient.get(&name) == value.as_ref() {
            return;
        }
        let what = Attribute::Set { node: Some(me.id), name, value, reboot: true };
        match timeout(DELAY_MAX, memory.keep(what)).await {
            Ok(Ok(())) => self.look_around().await,
            Ok(Err(why)) => {
                warn!(resource = self.label, reason = why, "role change not yet published to the other nodes")
            }
            Err(_late) => warn!(
                resource = self.label,
                reason = "Raft log is slow",
                "role change not yet published to the other nodes"
            ),
        }
    }

    /// Notifies the instance here of what has changed since it last heard, its own changes included.
    pub(super) async fn hear(&mut self, operation: Operation, until: Instant) {
        if !self.notifies() {
            return;
        }
        let now = self.peers.running(&self.common.plain_name());
        for (action, node) in changes(&self.heard, &now) {
            // Before its own it was told in time.
            let both: &[&'static str] = if node == self.common.node { &["post"] } else { &["pre", "post"] };
            for when in both {
                self.notify(operation, Notice { when, action, node: &node }, until).await;
            }
        }
        self.heard = now;
    }

    /// Notifies the instance here that its own role is about to change.
    pub(super) async fn forewarn(&self, operation: Operation, action: &'static str) {
        if self.notifies() {
            let notice = Notice { when: "pre", action, node: &self.common.node };
            self.notify(operation, notice, Instant::now() + DELAY_MAX).await;
        }
    }

    /// What comes of it changes nothing here, as with Pacemaker.
    async fn notify(&self, operation: Operation, notice: Notice<'_>, until: Instant) {
        let error = match self.act_on(operation, "notify", Duration::ZERO, until, Some(notice)).await {
            Ok((Code::Success, _)) => return,
            Ok((code, answer)) => self.refused(operation, "notify", code, &answer),
            Err(error) => error,
        };
        warn!(
            resource = self.label,
            when = %notice.when,
            action = %notice.action,
            node = %notice.node,
            %error,
            "OCF notify action failed"
        );
    }

    /// Waits until the agent wants this instance to be promoted, which most say when they are looked at; in vain if it wants another.
    pub(super) async fn is_wanted(&mut self, until: Instant) -> Result<(), ResourceError> {
        let instance = self.common.plain_name();
        loop {
            self.look_around().await;
            if !self.notifies() || self.wants(&self.common.node) {
                return Ok(());
            }
            let other = self.peers.nodes.iter().find(|(name, peer)| peer.online && self.wants(name));
            if other.is_some() || Instant::now() + PAUSE >= until {
                let cause = match other {
                    Some((name, _)) => format!("the resource agent prefers {name} for promotion"),
                    None => "the resource agent knows of no node with complete data to promote".to_owned(),
                };
                let tool = tools::folder(&self.common.run_dir).join("crm_master");
                let remedy = format!("check its log; to override, run `{} -r {instance} -v 1`", tool.display());
                return Err(self.failed(Operation::Promote, cause, remedy));
            }
            let interval = self.common.monitor_interval.unwrap_or(PAUSE);
            self.act(Operation::Promote, "monitor", interval, until).await?;
            sleep(PAUSE).await;
        }
    }

    /// Whether the agent's promotion score for a node is above 0.
    pub(super) fn wants(&self, node: &str) -> bool {
        self.peers.score(&self.common.plain_name(), node).is_some_and(|score| score > 0)
    }

    /// Why the agent does not want this node's instance to be promoted, if so.
    pub(super) fn unwanted(&self) -> Option<String> {
        let node = &self.common.node;
        (self.notifies() && !self.wants(node)).then(|| match self.peers.score(&self.common.plain_name(), node) {
            Some(score) => {
                format!("the resource agent does not allow promotion on this node (promotion score {score})")
            }
            None => "the resource agent has not set a promotion score yet".to_owned(),
        })
    }

    /// What an action is told of the instances, under Pacemaker's old and new names. A list without members is a space.
    pub(super) fn lists(&self, action: &str, notice: Option<Notice<'_>>) -> Vec<(String, String)> {
        let instance = self.common.plain_name();
        // A notice is about what has changed since the last one.
        let running = if notice.is_some() { self.heard.clone() } else { self.peers.running(&instance) };
        let of = |promoted: bool| {
            let here = running.iter().filter(move |(_, is)| **is == promoted).map(|(node, _)| node.as_str());
            here.collect::<Vec<_>>()
        };
        let (promoted, passive) = (of(true), of(false));
        let (subject, node) = notice.map_or((action, self.common.node.as_str()), |n| (n.action, n.node));
        let online = self.peers.nodes.iter().filter(|(_, peer)| peer.online).map(|(name, _)| name.as_str());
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
        let written = |words: &[&str]| if words.is_empty() { " ".to_owned() } else { words.join(" ") };
        let mut all = Vec::new();
        for (name, nodes) in lists {
            let key = |what: &str| format!("OCF_RESKEY_CRM_meta_notify_{name}_{what}");
            all.push((key("uname"), written(&nodes)));
            all.push((key("resource"), written(&vec![instance.as_str(); nodes.len()])));
        }
        if let Some(notice) = notice {
            all.push(("OCF_RESKEY_CRM_meta_notify_type".to_owned(), notice.when.to_owned()));
            all.push(("OCF_RESKEY_CRM_meta_notify_operation".to_owned(), notice.action.to_owned()));
        }
        all
    }
}

/// What happened between two views of where instances run and are promoted, in the order in which Pacemaker does it.
fn changes(before: &BTreeMap<String, bool>, now: &BTreeMap<String, bool>) -> Vec<(&'static str, String)> {
    let only = |a: &BTreeMap<String, bool>, b: &BTreeMap<String, bool>, what: fn(Option<&bool>) -> bool| {
        a.iter().filter(|(node, is)| what(Some(is)) && !what(b.get(*node))).map(|(node, _)| node.clone()).collect()
    };
    let runs = |is: Option<&bool>| is.is_some();
    let promoted = |is: Option<&bool>| is == Some(&true);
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
    fn what_changed_is_told_in_pacemakers_order() {
        let view = |of: &[(&str, bool)]| of.iter().map(|(node, is)| ((*node).to_owned(), *is)).collect();
        let before = view(&[("a", true), ("b", false), ("d", false)]);
        let now = view(&[("b", true), ("c", false), ("d", false)]);
        let told = |action, node: &str| (action, node.to_owned());
        let expected = [told("demote", "a"), told("stop", "a"), told("start", "c"), told("promote", "b")];
        assert_eq!(changes(&before, &now), expected);
        assert_eq!(changes(&now, &now), []);
    }

    #[test]
    fn a_promotion_ends_with_its_epoch() {
        assert!(promoted_in("7", 7));
        assert!(!promoted_in("6", 7) && !promoted_in("0", 0) && !promoted_in("x", 7));
    }
}
