//! What the driver tells of itself: the status report, and in `metrics` the numbers of a scrape.

use std::{
    collections::BTreeMap,
    sync::{Arc, atomic::Ordering::Relaxed},
};

use super::driver::Driver;
use baton_api::status::{
    FenceStatus, GroupStatus, InterfaceStatus, LeaseStatus, LinkStatus, Liveness, MoveStatus, NodeRun, StatusReport,
    VipStatus, VoterStatus,
};
use baton_cluster::{
    command::GateRole,
    entry::{AdminFlag, Scope},
    ids::{GroupId, Incarnation, MILLISECOND, Nanos, Role, VoterId},
    placement::Ineligibility,
    state::{GroupState, StayReason},
    timing::majority,
};
use baton_config::{Config, Group, Voter};
use baton_host::version;
use baton_kernel::{Hook, Mechanism, PeerView};
use baton_telemetry::histogram::Log2Histogram;

mod metrics;

/// What does not change while the agent runs.
#[derive(Clone, Debug)]
pub struct Facts {
    /// The configuration.
    pub config: Arc<Config>,
    /// The other voters.
    pub peers: Vec<VoterId>,
    /// This agent's incarnation.
    pub incarnation: Incarnation,
    /// When it started.
    pub started: Nanos,
    /// The device of each backplane link.
    pub backplane: Vec<String>,
}

/// By when the connections to a voter that fell silent are surely closed.
const CLOSED_WITHIN: Nanos = 1_000 * MILLISECOND;

impl Driver {
    /// The status report.
    pub(super) fn status(&self, now: Nanos) -> StatusReport {
        let config = &self.facts.config;
        let raft = self.raft.quorum.view();
        let voters: Vec<VoterStatus> = config.shared.voters.values().map(|v| self.voter_status(now, v)).collect();
        let voting = voters.iter().filter(|v| v.votes).count();
        let alive = voters.iter().filter(|v| v.votes && v.liveness == Liveness::Alive).count();
        let strangers = self.core.unconfigured_voters();
        let unknown = strangers.iter().filter(|v| !config.shared.voters.contains_key(v)).count();
        let lease_end = self.gate.kernel.tables().lease_end();
        let mut report = StatusReport {
            cluster: config.shared.name.clone(),
            node: config.this.name.to_string(),
            id: self.me,
            role: self.role(),
            version: version::VERSION.to_owned(),
            commit: version::commit().to_owned(),
            incarnation: self.facts.incarnation,
            uptime_ns: now.saturating_sub(self.facts.started),
            interval_ns: self.facts.config.shared.timing.interval_ns,
            lease_ns: Some(self.core.state().lease_ns)
                .filter(|lease| *lease > 0)
                .unwrap_or(self.facts.config.shared.timing.lease_ns),
            quorum: raft.leader.is_some()
                && (alive >= majority(voting + unknown) || self.raft.quorum.holds_tie_breaker()),
            leader: raft.leader.map(|l| self.name(l)),
            term: raft.term,
            applied: self.core.state().applied,
            gate_index: self.gate.kernel.tables().gate_index(),
            lease: LeaseStatus {
                held: lease_end > now,
                remaining_ns: lease_end.saturating_sub(now),
                enforced: self.gate.kernel.enforced(),
                lapsed: self.backplane.pulse.lease_expiries.load(Relaxed),
                disturbed: self.observed.lease_log.disturbed,
            },
            voters,
            changing: self.core.state().change.open.is_some(),
            groups: config.shared.groups.values().map(|g| self.group_status(now, g)).collect(),
            maintenance: self.core.state().admin_flags.contains(&AdminFlag::Maintenance(Scope::Cluster)),
            stopped: self.core.state().directives.cluster_stopped,
            refused: self.lately_refused(),
            interfaces: self.front_statuses(),
            pair: self.pair_status(now),
            // The servers add them, off this thread.
            fence_devices: Vec::new(),
            risks: Vec::new(),
            warnings: Vec::new(),
            advisories: Vec::new(),
        };
        if !report.quorum {
            report.leader = report.live_leader().map(str::to_owned);
        }
        report.add_advisories(config.warnings.iter().cloned());
        report.add_advisories(self.gate.kernel.hooks().iter().filter_map(|hook| {
            let why = hook.fallback.as_ref()?;
            Some(format!("{} uses tc instead of XDP: {why}", hook.interface.name))
        }));
        report.warnings.extend(self.refused_heartbeats());
        report.warnings.extend(self.gate_warnings());
        let alive = report.voters.iter().filter(|voter| voter.liveness == Liveness::Alive);
        report
            .warnings
            .extend(alive.filter_map(|voter| self.core.report_of(voter.id)).flat_map(|r| r.warnings.clone()));
        report.warnings.extend(self.raft.quorum.disk_warning(now));
        report.warnings.extend(strangers.iter().map(|voter| {
            format!(
                "member ID {voter} is missing from the configuration or has a different role there, so members and \
                 groups cannot change. Restore its [[voter]] section (with any unused name and address), run \
                 `systemctl reload baton`, then `baton member remove NAME`"
            )
        }));
        report.add_warnings();
        report
    }

    /// What stands beside or before the gate: other people's programs on the front.
    fn gate_warnings(&self) -> Vec<String> {
        let mut found = Vec::new();
        match self.gate.kernel.xdp_bypasses() {
            Ok(bypasses) => found.extend(bypasses.iter().map(|(device, program)| {
                let device = &device.name;
                format!("foreign XDP program {program} on {device} can bypass the gate. Check `bpftool net`")
            })),
            Err(error) => found.push(format!("cannot check for XDP programs that bypass the gate: {error}")),
        }
        found.extend(self.gate.network.enslaved_warnings());
        found.extend(self.gate.watch.warnings());
        found
    }

    fn role(&self) -> Role {
        self.facts.config.me().map_or(Role::Arbiter, |me| me.role)
    }

    pub(crate) fn name(&self, voter: VoterId) -> String {
        self.facts.config.shared.name_of(voter).to_string()
    }

    /// How long a voter may say nothing before it counts as silent in the status.
    fn timeout(&self) -> Nanos {
        self.facts.config.shared.timing.hold_ns().max(5 * self.facts.config.shared.timing.interval_ns)
    }

    fn life(&self, now: Nanos, row: &PeerView) -> Liveness {
        if row.last_seen == 0 {
            Liveness::NeverSeen
        } else if now.saturating_sub(row.last_seen) > self.timeout() {
            Liveness::Unreachable
        } else if now.saturating_sub(row.token_since) > self.facts.config.shared.timing.wedge_ns {
            Liveness::Hung
        } else {
            Liveness::Alive
        }
    }

    fn voter_status(&self, now: Nanos, voter: &Voter) -> VoterStatus {
        let me = voter.id == self.me;
        let row = self.gate.kernel.tables().peer_view(voter.id);
        let heard = !me && row.last_seen != 0;
        let on_record = self.core.state().voters.get(&voter.id);
        let front_up = if me {
            Some(self.gate.network.all_interfaces_up())
        } else {
            self.core.report_of(voter.id).map(|report| report.interfaces_up)
        };
        let keys = self.core.report_of(voter.id).into_iter().flat_map(|report| &report.keys);
        // The last report of a disconnected voter is outdated.
        let report = self.core.report_of(voter.id).filter(|_| self.core.disconnected_mask() & voter.id.bit() == 0);
        let names = |mask: u16| {
            let voters = self.facts.config.shared.voters.keys().filter(|v| **v != voter.id && mask & v.bit() != 0);
            voters.map(|v| self.name(*v)).collect()
        };
        VoterStatus {
            cannot_reach: names(report.map_or(0, |report| report.disconnected | report.unreachable)),
            cannot_fence: names(report.map_or(0, |report| report.cannot_fence)),
            kept_off: self.raft.power.kept_off.mask() & voter.id.bit() != 0,
            id: voter.id,
            name: voter.name.to_string(),
            role: voter.role,
            me,
            votes: self.core.state().voters.is_empty() || self.core.state().members().any(|v| v == voter.id),
            liveness: if me { Liveness::Alive } else { self.life(now, &row) },
            last_seen_ns: heard.then(|| now.saturating_sub(row.last_seen)),
            incarnation: on_record.map_or(0, |v| v.incarnation),
            holds_lease: if me {
                Some(self.gate.kernel.tables().lease_end() > now)
            } else {
                heard.then_some(row.holds_lease)
            },
            standby: on_record.is_some_and(|v| v.standby),
            maintenance: self.core.state().in_maintenance(voter.id),
            same_configuration: heard.then_some(row.digest == self.facts.config.digest as u32),
            differs_in: if me { Vec::new() } else { self.differences(voter.id, row.digest) },
            interfaces_up: front_up.filter(|_| voter.role == Role::Node),
            disk_hangs: if me {
                self.raft.quorum.is_disk_hung()
            } else {
                self.core.report_of(voter.id).is_some_and(|report| report.disk_hangs)
            },
            suspected: self.core.is_under_round(voter.id),
            connect_error: self.hindrance(now, voter.id, row.last_seen),
            keys: keys.map(|key| format!("{key:08x}")).collect(),
            links: if me { Vec::new() } else { self.link_statuses(now, voter) },
        }
    }

    /// What is in the way of a voter's connections, or of its heartbeats.
    fn hindrance(&self, now: Nanos, voter: VoterId, last_seen: Nanos) -> Option<String> {
        // A connection is closed when the heartbeats stop, so one that is there has been made since: the agent at its end lives.
        let connected = self.backplane.channel.connected(voter).contains(&true);
        let unheard = now.saturating_sub(last_seen.max(self.facts.started));
        if !connected || unheard <= self.timeout() + CLOSED_WITHIN {
            let disconnected = (self.core.disconnected_mask() & voter.bit() != 0).then(|| {
                let port = self.facts.config.shared.port;
                format!("its messages do not arrive; check that the firewalls on both machines allow TCP port {port}")
            });
            return self.backplane.channel.connect_error(voter).or(disconnected);
        }
        Some(format!(
            "TCP works but heartbeats do not arrive, so a firewall drops UDP port {} (check `nft list ruleset` on both \
             machines)",
            self.facts.config.shared.port
        ))
    }

    fn link_statuses(&self, now: Nanos, voter: &Voter) -> Vec<LinkStatus> {
        let tables = self.gate.kernel.tables();
        let (rows, hooks) = (voter.links.iter().enumerate(), self.gate.kernel.hooks());
        rows.map(|(number, link)| {
            let row = tables.link_view(voter.id, number).unwrap_or_default();
            let rtt = Log2Histogram { buckets: row.rtt, sum_ns: Some(row.rtt_sum) };
            let device = self.facts.backplane.get(number);
            let hook = hooks
                .iter()
                .find(|h| Some(&h.interface.name) == device && matches!(h.program, "beat_ingress" | "beat_xdp"));
            LinkStatus {
                address: link.address.to_string(),
                device: device.cloned().unwrap_or_default(),
                hook: hook.map_or("none", mechanism).to_owned(),
                up: row.last_seen != 0 && now.saturating_sub(row.last_seen) <= self.timeout(),
                last_seen_ns: (row.last_seen != 0).then(|| now.saturating_sub(row.last_seen)),
                rtt_p50_ns: rtt.quantile(0.5),
                rtt_p99_ns: rtt.quantile(0.99),
                received: row.received,
                lost: row.lost,
                fault: self.backplane.quality.fault(voter.id, number).map(|fault| fault.to_string()),
            }
        })
        .collect()
    }

    fn group_status(&self, now: Nanos, group: &Group) -> GroupStatus {
        let state = self.core.state().groups.get(&group.id);
        let serving = self.serving(now, &group.id);
        let explanation = self.core.explain(&group.id);
        let owner = state.and_then(|s| s.owner);
        let candidates = explanation.iter().flat_map(|e| &e.candidates);
        let against = candidates.clone().filter(|c| !c.ineligible.is_empty());
        let node_checks = group.resources.iter().filter(|resource| group.decides_eligibility(resource));
        let tracks = group.tracks.iter().filter(|_| group.nodes.contains(&self.me));
        GroupStatus {
            name: group.id.to_string(),
            owner: owner.map(|o| self.name(o)),
            epoch: state.map_or(0, |s| s.epoch),
            cause: state.filter(|s| s.since != 0).map(|s| s.cause),
            reason: state.map(|s| s.reason).unwrap_or_default(),
            moving_to: state.and_then(|s| s.movement).map(|m| self.name(m.to)),
            draining_on: state.and_then(|s| s.drain).map(|node| self.name(node)),
            last_move: self.moves.shown.last(&group.id).map(|m| MoveStatus {
                from: m.from.map(|from| self.name(from)),
                to: self.name(m.to),
                epoch: m.epoch,
                began_ns: m.began,
                stage: m.stage,
                steers: m.steers,
                prepared_ns: m.ready_ns,
                moved_ns: m.diverted_ns,
                drained: m.drained,
                abort_reason: m.abort_reason.text(&self.name(m.to)),
            }),
            serving_here: serving,
            why: self.why(now, group, state, serving),
            fence: self.fence_status(now, &group.id),
            outdated: self.outdated_nodes(&group.id),
            stopped: self.core.state().stopped(&group.id),
            maintenance: self
                .core
                .state()
                .admin_flags
                .contains(&AdminFlag::Maintenance(Scope::Group(group.id.clone()))),
            bans: self.core.state().directives.bans.get(&group.id).map_or_else(BTreeMap::new, |nodes| {
                nodes.iter().map(|(node, until)| (self.name(*node), *until)).collect()
            }),
            returns_to: self
                .core
                .state()
                .directives
                .temporary_moves
                .get(&group.id)
                .map(|loan| (self.name(loan.origin), loan.until)),
            unmanaged: self.core.state().unmanaged(&group.id).into_iter().collect(),
            runs: self.node_runs(&group.id),
            check_weights: self.weighed(&group.id),
            node_checks: node_checks.map(|check| check.name.clone()).collect(),
            weighted_checks: tracks.map(|track| track.name.clone()).collect(),
            checks: self.failed_checks(group),
            flapping: self.flapping(&group.id),
            probe: self.seen(now, &group.id),
            vips: group.vips.iter().map(|vip| self.vip_status(now, vip)).collect(),
            candidates: candidates
                .filter(|c| c.ineligible.is_empty() && Some(c.node) != owner)
                .map(|c| self.name(c.node))
                .collect(),
            obstacles: against.map(|c| (self.name(c.node), c.ineligible.clone())).collect(),
            unready: self.unready_nodes(&group.id),
        }
    }

    /// Who has to be fenced before the group is started.
    fn fence_status(&self, now: Nanos, group: &GroupId) -> Option<FenceStatus> {
        let writer = self.core.state().unfenced(group)?;
        let awaited = self.core.pending_fence(group).filter(|awaited| awaited.writer == writer);
        Some(FenceStatus {
            node: self.name(writer.node),
            epoch: writer.epoch,
            waits_ns: awaited.as_ref().map(|awaited| now.saturating_sub(awaited.since)),
            why: awaited.and_then(|awaited| awaited.why),
        })
    }

    fn outdated_nodes(&self, group: &GroupId) -> Vec<String> {
        let storage = self.core.state().storage.get(group);
        storage.into_iter().flat_map(|s| s.outdated.keys()).map(|node| self.name(*node)).collect()
    }

    /// Why the group's resources are not ready, for each node that says so.
    fn unready_nodes(&self, group: &GroupId) -> BTreeMap<String, String> {
        let voters = self.facts.config.shared.voters.keys();
        let said = voters.filter_map(|voter| {
            let report = self.core.report_of(*voter)?;
            let (_, why) = report.unready.iter().find(|(id, _)| id == group)?;
            Some((self.name(*voter), why.clone()))
        });
        said.collect()
    }

    /// How the group's resources run on the nodes of which that is known at once: this one.
    pub(super) fn node_runs(&self, group: &GroupId) -> Vec<NodeRun> {
        let run = self.observed.runs.get(group).map(|run| NodeRun { node: self.name(self.me), run: run.clone() });
        run.into_iter().collect()
    }

    /// Whether the gate passes the group's packets at this instant.
    fn serving(&self, now: Nanos, group: &GroupId) -> bool {
        let tables = self.gate.kernel.tables();
        let open = self
            .gate
            .slots
            .of(group)
            .is_some_and(|slot| matches!(tables.gates().state(slot).1, GateRole::Owner { .. }));
        open && tables.lease_end() > now
    }

    fn why(&self, now: Nanos, group: &Group, state: Option<&GroupState>, serving: bool) -> String {
        let Some(state) = state else {
            return "no leader has been elected since the group was configured".to_owned();
        };
        let Some(owner) = state.owner else { return self.why_unowned(&group.id) };
        let name = self.name(owner);
        if owner == self.me && serving {
            let wrong = self.seen(now, &group.id).filter(|seen| !seen.problems.is_empty());
            let but = wrong.map(|seen| format!(", but {} reports that {}", seen.by, seen.problems.join("; ")));
            format!("{name} is the owner and holds a lease{}", but.unwrap_or_default())
        } else if let Some(fence) = self.fence_status(now, &group.id) {
            let why = fence.why.map_or_else(String::new, |why| format!(": {why}"));
            format!("{name} is the owner and is waiting until {} is fenced{why}", fence.node)
        } else if owner != self.me {
            format!("{name} is the owner")
        } else if self.awaits_mark(&group.id) {
            format!(
                "{name} is the owner and is waiting until all members support fencing (check for members that are \
                 unreachable or run an older version)"
            )
        } else if self.gate.kernel.tables().lease_end() <= now {
            format!("{name} is the owner but holds no lease, because no majority acknowledges its heartbeats")
        } else {
            format!("{name} is the owner but is releasing or stopping the group")
        }
    }

    fn why_unowned(&self, group: &GroupId) -> String {
        if let Some(reason) = self.core.state().stay_reason(group) {
            return self.stay_reason_text(reason);
        }
        let mut nodes = self.core.explain(group).map(|e| e.candidates).unwrap_or_default();
        nodes.retain(|c| {
            !c.ineligible.contains(&Ineligibility::Arbiter) && !c.ineligible.contains(&Ineligibility::NotAllowed)
        });
        if nodes.is_empty() || nodes.iter().any(|c| c.ineligible.is_empty()) {
            return "waiting for the leader to assign it".to_owned();
        }
        let reasons = nodes.iter().map(|c| {
            let reasons: Vec<String> = c.ineligible.iter().map(ToString::to_string).collect();
            format!("{}: {}", self.name(c.node), reasons.join(", "))
        });
        format!("no node is eligible ({})", reasons.collect::<Vec<_>>().join("; "))
    }

    /// Whether the log does not say yet that the group has storage to be fenced.
    fn awaits_mark(&self, group: &GroupId) -> bool {
        self.core.settings().has_storage(group) && !self.core.state().storage.contains_key(group)
    }

    /// A switch in words, with the names of nodes.
    fn stay_reason_text(&self, why: StayReason) -> String {
        match why {
            StayReason::Owner(node) => format!("{} is in maintenance", self.name(node)),
            StayReason::Stopped | StayReason::ClusterStopped | StayReason::Cluster | StayReason::Group => {
                why.to_string()
            }
        }
    }

    fn vip_status(&self, now: Nanos, vip: &baton_config::Vip) -> VipStatus {
        let device = vip.interface.get(&self.me).cloned().unwrap_or_default();
        VipStatus {
            address: format!("{}/{}", vip.address, vip.prefix),
            present: self.gate.network.has(&device, vip.address),
            claimed_by: self.observed.reachability.claim(now, vip.address),
            waits_for: self.waits_for(&vip.address),
            device,
        }
    }

    fn front_statuses(&self) -> Vec<InterfaceStatus> {
        let hooks = self.gate.kernel.hooks();
        let gate = |device: &str| {
            let index = self.gate.network.find(device).map(|link| link.index);
            let hook = hooks.iter().find(|h| Some(h.interface.ifindex) == index && h.program == "gate_ingress");
            hook.map_or("none", mechanism).to_owned()
        };
        let fronts = self.gate.network.client_interfaces();
        fronts.map(|(device, up)| InterfaceStatus { device: device.to_owned(), up, gate: gate(device) }).collect()
    }
}

fn mechanism(hook: &Hook) -> &'static str {
    match hook.mechanism {
        Mechanism::Tcx => "tcx",
        Mechanism::Clsact => "clsact",
        Mechanism::Xdp => "xdp",
    }
}
