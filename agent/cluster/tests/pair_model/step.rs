//! The possible actions in each state, and their effects.

use stateright::{Model, Property};

use super::{
    rules::Rule,
    state::{Entry, Fence, Gate, Id, Power, Record, State, other},
};

/// The maximum log length, which also bounds the terms. Faults occur only while the logs are at
/// most half this long.
const LOG_LEN_MAX: usize = 8;

/// The model, with the maximum number of faults and the disabled part of the rule.
#[derive(Clone, Copy, Debug)]
pub struct Pair {
    pub faults: u8,
    pub off: Option<Rule>,
}

/// An action of a machine or of its fence device.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    /// Fault: the machine loses power, and later regains it.
    Crash(Id),
    /// Fault: the machine loses power permanently.
    Die(Id),
    /// Fault: the agent is killed. The gate is unchanged.
    Kill(Id),
    /// Fault: the machines can no longer reach each other.
    Cut,
    /// The machines can reach each other again.
    Heal,
    /// Fault: the machine abandons a fence request, which may still take effect.
    FenceForgotten(Id),
    /// An abandoned fence request cuts the machine's power (`true`), or has no effect.
    Late(Id, bool),
    Boot(Id),
    /// The agent starts.
    Start(Id),
    Lead(Id),
    StepDown(Id),
    /// The leader appends an entry.
    Append(Id, Entry),
    /// The leader's log reaches the other machine's disk.
    Replicate(Id),
    /// The follower learns the leader's commit index.
    Learn(Id),
    /// The leader finds its log committed.
    Commit(Id),
    Open(Id),
    /// The machine releases the group.
    Close(Id),
    /// The machine asks the device to power the other off.
    Fence(Id),
    /// The device cuts the power.
    PowerOff(Id),
    /// The machine treats a timeout of the device as success, if [`Rule::Verified`] is disabled.
    AssumeOff(Id),
    /// The device's response arrives.
    TakeTieBreaker(Id),
}

impl Pair {
    fn on(&self, rule: Rule) -> bool {
        self.off != Some(rule)
    }

    fn faults(&self, s: &State, actions: &mut Vec<Action>) {
        let short = s.machines.iter().all(|m| m.log.len() <= LOG_LEN_MAX / 2 && usize::from(m.term) <= LOG_LEN_MAX);
        for id in [0, 1] {
            if s.late[id] {
                actions.push(Action::Late(id, false));
                actions.extend(short.then_some(Action::Late(id, true)));
            }
        }
        if !s.linked {
            actions.push(Action::Heal);
        }
        if !short || s.faults >= self.faults {
            return;
        }
        actions.extend(s.linked.then_some(Action::Cut));
        for id in [0, 1] {
            if s.machines[id].power == Power::On {
                actions.extend([Action::Crash(id), Action::Die(id)]);
                actions.extend(s.runs(id).then_some(Action::Kill(id)));
            }
            if s.machines[id].fence == Fence::Requested {
                actions.push(Action::FenceForgotten(id));
            }
        }
    }

    fn raft(&self, s: &State, id: Id, actions: &mut Vec<Action>) {
        let (me, peer, log_state) = (&s.machines[id], &s.machines[other(id)], s.newest(id));
        let has_tie_breaker = me.fence == Fence::HasTieBreaker;
        // Until `alone` is in its log, a machine with the tie-breaker accepts nothing from the
        // other.
        let shut = |m: &super::state::Machine| m.fence == Fence::HasTieBreaker && self.on(Rule::AloneFirst);
        if !me.leads {
            let last = |log: &[Record]| (log.last().map_or(0, |record| record.term), log.len());
            let voted = s.contact() && log_state.alone.is_none() && !shut(peer) && last(&me.log) >= last(&peer.log);
            let led = s.contact() && peer.leads && peer.term >= me.term && !has_tie_breaker;
            if !led && (has_tie_breaker || log_state.alone == Some(id) || voted) {
                actions.push(Action::Lead(id));
            }
            return;
        }
        if s.contact() && peer.term > me.term {
            actions.push(Action::StepDown(id));
        }
        if !log_state.started[id] {
            actions.push(Action::Append(id, Entry::Barrier(id)));
        }
        if has_tie_breaker {
            actions.push(Action::Append(id, Entry::Alone(id)));
        }
        if s.contact() && peer.term <= me.term {
            if !log_state.started[other(id)] && !shut(me) {
                actions.push(Action::Append(id, Entry::Barrier(other(id))));
            }
            if !shut(peer) {
                actions.push(Action::Replicate(id));
            }
            if peer.term == me.term {
                actions.push(Action::Learn(other(id)));
                let whole = s.matched() == me.log.len() && peer.log.len() == me.log.len();
                if log_state.alone == Some(id) && log_state.started[other(id)] && whole {
                    actions.push(Action::Append(id, Entry::Pair));
                }
            }
        }
        actions.push(Action::Commit(id));
    }

    fn group(&self, s: &State, id: Id, actions: &mut Vec<Action>) {
        let (applied, gate) = (s.applied(id), s.machines[id].gate);
        if applied.owner != id || (!applied.started[id] && self.on(Rule::Barrier)) {
            return;
        }
        if gate == Gate::Closed {
            actions.push(Action::Open(id));
        }
        let early = !self.on(Rule::PairBeforeGive) && applied.started[other(id)];
        let may_give = |alone: Option<Id>| alone.is_none() || early;
        let known = s.newest(id);
        let gives = s.contact() && may_give(applied.alone) && may_give(known.alone) && known.owner == id;
        if !gives || s.machines[id].log.len() > LOG_LEN_MAX / 2 {
            return;
        }
        if gate == Gate::Open && self.on(Rule::CloseFirst) {
            actions.push(Action::Close(id));
        }
        let closed = gate == Gate::Released || (gate == Gate::Open && !self.on(Rule::CloseFirst));
        for leader in [0, 1] {
            let (at, behind) = (&s.machines[leader], s.machines[id].committed);
            let open = at.log.iter().skip(behind).any(|r| matches!(r.entry, Entry::Give(_) | Entry::Alone(_)));
            if closed
                && at.leads
                && at.term >= s.machines[other(leader)].term
                && !open
                && may_give(s.newest(leader).alone)
            {
                actions.push(Action::Append(leader, Entry::Give(other(id))));
            }
        }
    }

    fn fences(&self, s: &State, id: Id, actions: &mut Vec<Action>) {
        let me = &s.machines[id];
        match me.fence {
            Fence::Requested => {
                actions.push(Action::PowerOff(id));
                actions.extend((!self.on(Rule::Verified)).then_some(Action::AssumeOff(id)));
            }
            Fence::Done if s.runs(id) => actions.push(Action::TakeTieBreaker(id)),
            Fence::None if s.runs(id) && !s.contact() && s.newest(id).alone.is_none() => {
                actions.extend((me.permitted || !self.on(Rule::Permission)).then_some(Action::Fence(id)));
            }
            _ => {}
        }
    }

    /// Ends the agent. Its request to the fence device may still take effect.
    fn end_agent(&self, s: &mut State, id: Id) {
        s.late[other(id)] |= s.machines[id].fence == Fence::Requested;
        let me = &mut s.machines[id];
        (me.runs, me.leads, me.committed, me.fence) = (false, false, 0, Fence::None);
    }

    fn cut_power(&self, s: &mut State, id: Id, power: Power) {
        self.end_agent(s, id);
        let me = &mut s.machines[id];
        me.power = if me.power == Power::Dead { Power::Dead } else { power };
        me.gate = Gate::Closed;
        me.permitted &= !self.on(Rule::PermissionEnds);
    }

    /// The machine learns that its log is committed up to `upto`.
    fn commit(&self, s: &mut State, id: Id, upto: usize) {
        let before = s.machines[id].committed;
        if upto <= before {
            return;
        }
        for (index, record) in s.machines[id].log[..upto].iter().enumerate() {
            match s.agreed.get(index) {
                Some(agreed) => s.lost |= agreed != record,
                None => s.agreed.push(*record),
            }
        }
        s.machines[id].committed = upto;
        let applied = s.applied(id);
        let me = &mut s.machines[id];
        let moved = me.log[before..upto].iter().any(|r| matches!(r.entry, Entry::Give(_) | Entry::Alone(_)));
        if (moved && me.gate == Gate::Released) || (applied.owner != id && me.gate == Gate::Open) {
            me.gate = Gate::Closed;
        }
        me.permitted |= applied.alone != Some(other(id)) && applied.started[id];
    }

    /// Voids the machine's fence, because the other machine's barrier has reached its log.
    fn void_fence(&self, s: &mut State, id: Id) {
        if !self.on(Rule::Void) {
            return;
        }
        s.late[other(id)] |= s.machines[id].fence == Fence::Requested;
        if s.machines[id].fence != Fence::HasTieBreaker || self.on(Rule::AloneFirst) {
            s.machines[id].fence = Fence::None;
        }
    }

    fn replicate(&self, s: &mut State, leader: Id) {
        let follower = other(leader);
        let knew = s.newest(follower).started[leader];
        let (from, term, matched) = (s.machines[leader].log.clone(), s.machines[leader].term, s.matched());
        let peer = &mut s.machines[follower];
        (peer.term, peer.leads) = (term, false);
        if matched < from.len() {
            s.lost |= peer.committed > matched;
            peer.log.truncate(matched);
            peer.log.extend_from_slice(&from[matched..]);
        }
        if !knew && s.newest(follower).started[leader] {
            self.void_fence(s, follower);
        }
    }

    /// Returns how much of the leader's log is committed.
    fn decided(&self, s: &State, id: Id) -> usize {
        let (me, peer) = (&s.machines[id], &s.machines[other(id)]);
        let log_state = if self.on(Rule::PairAppended) { s.newest(id) } else { s.applied(id) };
        let upto = if log_state.alone == Some(id) || me.fence == Fence::HasTieBreaker || !self.on(Rule::BothCommit) {
            me.log.len()
        } else if s.contact() && peer.term == me.term {
            s.matched()
        } else {
            0
        };
        if upto > 0 && me.log[upto - 1].term == me.term { upto } else { 0 }
    }

    fn lead(&self, s: &mut State, id: Id) {
        let peer = s.machines[other(id)].term;
        let alone = s.machines[id].fence == Fence::HasTieBreaker || s.newest(id).alone == Some(id);
        let term = if s.contact() { peer.max(s.machines[id].term) + 1 } else { s.machines[id].term + 1 };
        let entry = if s.newest(id).started[id] { Entry::Blank } else { Entry::Barrier(id) };
        let me = &mut s.machines[id];
        (me.term, me.leads) = (term, true);
        me.log.push(Record { term, entry });
        if !alone {
            let peer = &mut s.machines[other(id)];
            (peer.term, peer.leads) = (term, false);
        }
    }

    /// Starts an agent. The barriers of its earlier incarnations become blank.
    fn start(s: &mut State, id: Id) {
        s.base.started[id] = false;
        let [a, b] = &mut s.machines;
        for record in a.log.iter_mut().chain(&mut b.log).chain(&mut s.agreed) {
            if record.entry == Entry::Barrier(id) {
                record.entry = Entry::Blank;
            }
        }
        let me = &mut s.machines[id];
        (me.runs, me.gate) = (true, Gate::Closed);
    }
}

/// Violated if two machines serve at once, or a committed entry is lost.
pub const SAFE: &str = "at most one node serves, and no committed entry is lost";
/// Violated if one machine is permanently off, and the one that is alone does not have the group.
pub const SERVED: &str = "a node that is alone has the group";
/// These two properties show that the model makes progress.
pub const TAKEN_OVER: &str = "the other takes over";
pub const PAIR_AGAIN: &str = "both are a pair again";

impl Model for Pair {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        vec![State::first()]
    }

    fn actions(&self, s: &State, actions: &mut Vec<Action>) {
        if s.lost {
            return;
        }
        self.faults(s, actions);
        for id in [0, 1] {
            match s.machines[id].power {
                Power::Off => actions.push(Action::Boot(id)),
                Power::On if !s.machines[id].runs => actions.push(Action::Start(id)),
                Power::On => {
                    self.raft(s, id, actions);
                    self.group(s, id, actions);
                }
                Power::Dead => {}
            }
            self.fences(s, id, actions);
        }
    }

    fn next_state(&self, last: &State, action: Action) -> Option<State> {
        let mut s = last.clone();
        let is_fault = |a| {
            use Action::{Crash, Cut, Die, FenceForgotten, Kill};
            matches!(a, Crash(_) | Die(_) | Kill(_) | Cut | FenceForgotten(_))
        };
        s.faults += u8::from(is_fault(action));
        match action {
            Action::Crash(id) => self.cut_power(&mut s, id, Power::Off),
            Action::Die(id) => self.cut_power(&mut s, id, Power::Dead),
            Action::Kill(id) => self.end_agent(&mut s, id),
            Action::Cut => s.linked = false,
            Action::Heal => s.linked = true,
            Action::FenceForgotten(id) => (s.machines[id].fence, s.late[other(id)]) = (Fence::None, true),
            Action::Late(id, cuts) => {
                s.late[id] = false;
                if cuts {
                    self.cut_power(&mut s, id, Power::Off);
                }
            }
            Action::Boot(id) => s.machines[id].power = Power::On,
            Action::Start(id) => Self::start(&mut s, id),
            Action::Lead(id) => self.lead(&mut s, id),
            Action::StepDown(id) => {
                (s.machines[id].leads, s.machines[id].term) = (false, s.machines[other(id)].term);
            }
            Action::Append(id, entry) => {
                let term = s.machines[id].term;
                s.machines[id].log.push(Record { term, entry });
                match entry {
                    Entry::Alone(_) => s.machines[id].fence = Fence::None,
                    Entry::Barrier(whose) if whose != id => self.void_fence(&mut s, id),
                    _ => {}
                }
            }
            Action::Replicate(id) => self.replicate(&mut s, id),
            Action::Learn(id) => {
                let known = s.machines[other(id)].committed.min(s.matched());
                self.commit(&mut s, id, known);
            }
            Action::Commit(id) => {
                let decided = self.decided(&s, id);
                self.commit(&mut s, id, decided);
            }
            Action::Open(id) => s.machines[id].gate = Gate::Open,
            Action::Close(id) => s.machines[id].gate = Gate::Released,
            Action::Fence(id) => s.machines[id].fence = Fence::Requested,
            Action::PowerOff(id) => {
                s.machines[id].fence = Fence::Done;
                self.cut_power(&mut s, other(id), Power::Off);
            }
            Action::AssumeOff(id) => (s.machines[id].fence, s.late[other(id)]) = (Fence::Done, true),
            Action::TakeTieBreaker(id) => s.machines[id].fence = Fence::HasTieBreaker,
        }
        s.shorten();
        let fits = s.machines.iter().all(|m| m.log.len() <= LOG_LEN_MAX && usize::from(m.term) <= 2 * LOG_LEN_MAX);
        (fits && s != *last).then_some(s)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always(SAFE, |_, s: &State| !(s.lost || (s.serves(0) && s.serves(1)))),
            Property::always(SERVED, |_, s: &State| !s.is_unserved(0) && !s.is_unserved(1)),
            Property::sometimes(TAKEN_OVER, |_, s: &State| s.serves(1) && s.applied(1).alone == Some(1)),
            Property::sometimes(PAIR_AGAIN, |_, s: &State| {
                s.faults > 0 && s.serves(1) && s.machines.iter().all(|m| m.permitted) && s.applied(0).alone.is_none()
            }),
        ]
    }
}
