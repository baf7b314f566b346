//! The state of the two machines, their logs, and what is committed.

/// One of the two machines.
pub type Id = usize;

pub const fn other(id: Id) -> Id {
    1 - id
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Entry {
    /// A blank entry, or the barrier of a past incarnation.
    Blank,
    /// The machine's agent has started.
    Barrier(Id),
    /// The group goes to this machine. Its last owner has closed its gate.
    Give(Id),
    /// This machine has the tie-breaker and the group.
    Alone(Id),
    /// No machine has the tie-breaker.
    Pair,
}

/// An entry, and the term in which a leader appended it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Record {
    pub term: u8,
    pub entry: Entry,
}

/// The state after a prefix of a log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct LogState {
    pub alone: Option<Id>,
    /// The owner of the group.
    pub owner: Id,
    /// Whether the log has the barrier of each machine's current incarnation.
    pub started: [bool; 2],
}

impl LogState {
    fn apply(mut self, entry: Entry) -> Self {
        match entry {
            Entry::Blank => {}
            Entry::Barrier(id) => self.started[id] = true,
            Entry::Give(id) => self.owner = id,
            Entry::Alone(id) => (self.alone, self.owner) = (Some(id), id),
            Entry::Pair => self.alone = None,
        }
        self
    }
}

/// A machine's power.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Power {
    On,
    /// The machine is off, and will boot later.
    Off,
    /// The machine is permanently off.
    Dead,
}

/// The state of a gate, which is kept when the agent is killed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Gate {
    Closed,
    Open,
    /// Closed, and not reopened before the group has had another owner.
    Released,
}

/// A machine's progress in fencing the other.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Fence {
    None,
    /// The request has been sent to the device.
    Requested,
    /// The device has cut the power, and its response is in flight.
    Done,
    /// The response has arrived. The machine has the tie-breaker, but `alone` is not in its log
    /// yet.
    HasTieBreaker,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Machine {
    pub power: Power,
    /// Whether the agent is running.
    pub runs: bool,
    pub term: u8,
    pub leads: bool,
    /// The log on the machine's disk.
    pub log: Vec<Record>,
    /// The number of entries that this machine knows to be committed.
    pub committed: usize,
    /// Whether the machine has the permission to fence.
    pub permitted: bool,
    pub gate: Gate,
    pub fence: Fence,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct State {
    pub machines: [Machine; 2],
    /// Whether the machines can reach each other.
    pub linked: bool,
    /// Whether an abandoned request to cut each machine's power is still in flight.
    pub late: [bool; 2],
    /// The state before the first entry of the logs.
    pub base: LogState,
    /// The committed entries, whether or not any machine knows that they are.
    pub agreed: Vec<Record>,
    /// Whether a committed entry was lost.
    pub lost: bool,
    /// The number of faults so far.
    pub faults: u8,
}

impl State {
    /// The machines are a pair. Machine 0 serves, and machine 1 is the leader.
    pub fn first() -> Self {
        let machine = |id| Machine {
            power: Power::On,
            runs: true,
            term: 0,
            leads: id == 1,
            log: Vec::new(),
            committed: 0,
            permitted: true,
            gate: if id == 0 { Gate::Open } else { Gate::Closed },
            fence: Fence::None,
        };
        Self {
            machines: [machine(0), machine(1)],
            linked: true,
            late: [false; 2],
            base: LogState { alone: None, owner: 0, started: [true; 2] },
            agreed: Vec::new(),
            lost: false,
            faults: 0,
        }
    }

    fn log_state(&self, id: Id, upto: usize) -> LogState {
        self.machines[id].log.iter().take(upto).fold(self.base, |state, record| state.apply(record.entry))
    }

    /// Returns the state that the machine has applied.
    pub fn applied(&self, id: Id) -> LogState {
        self.log_state(id, self.machines[id].committed)
    }

    /// Returns the state after the machine's whole log, committed or not.
    pub fn newest(&self, id: Id) -> LogState {
        self.log_state(id, usize::MAX)
    }

    /// Whether the machine's agent is running.
    pub fn runs(&self, id: Id) -> bool {
        self.machines[id].power == Power::On && self.machines[id].runs
    }

    /// Whether the two agents can communicate.
    pub fn contact(&self) -> bool {
        self.linked && self.runs(0) && self.runs(1)
    }

    /// Whether the machine serves. Its gate needs no agent.
    pub fn serves(&self, id: Id) -> bool {
        self.machines[id].power == Power::On && self.machines[id].gate == Gate::Open
    }

    /// Whether the machine is alone, while the other is permanently off and owns the group.
    pub fn is_unserved(&self, id: Id) -> bool {
        let (me, applied) = (&self.machines[id], self.applied(id));
        let knows_all = self.runs(id) && me.committed == me.log.len();
        let dead = self.machines[other(id)].power == Power::Dead;
        knows_all && dead && applied.alone == Some(id) && applied.owner != id
    }

    /// Returns the length of the common prefix of the two logs.
    pub fn matched(&self) -> usize {
        let [a, b] = &self.machines;
        a.log.iter().zip(&b.log).take_while(|(a, b)| a.term == b.term).count()
    }

    /// Folds the entries that both machines know to be committed into `base`, which keeps the logs
    /// short.
    pub fn shorten(&mut self) {
        let [a, b] = &self.machines;
        let known = a.committed.min(b.committed).min(self.agreed.len());
        if self.lost || known == 0 || a.log[..known] != self.agreed[..known] || b.log[..known] != self.agreed[..known] {
            return;
        }
        let term = self.agreed[known - 1].term;
        self.base = self.log_state(0, known);
        let shorten = |log: &mut Vec<Record>| {
            log.drain(..known);
            log.iter_mut().for_each(|record| record.term -= term);
        };
        shorten(&mut self.agreed);
        for machine in &mut self.machines {
            shorten(&mut machine.log);
            machine.committed -= known;
            machine.term -= term;
        }
    }
}
