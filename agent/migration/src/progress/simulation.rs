//! Runs cutovers and rollbacks with late reports, failing steps, restarts and lost members.

use rand::{RngExt as _, SeedableRng as _, rngs::SmallRng};

use super::*;

const MEMBERS: [VoterId; 3] = [VoterId(1), VoterId(2), VoterId(3)];
/// The position of the owner, whose turn is the last.
const OWNER: usize = 2;

#[derive(Clone, Debug)]
struct Member {
    progress: Progress,
    known: BTreeMap<VoterId, Progress>,
    runs_old: bool,
    runs_baton: bool,
}

#[derive(Clone, Copy, Default)]
struct Faults {
    failing_steps: f64,
    lost_members: f64,
    /// A mutation: the members do not wait for each other.
    skips_barriers: bool,
}

impl Member {
    fn perform(&mut self, step: Step, is_owner: bool) {
        match step {
            Step::StopOnStandbys if !is_owner => self.runs_old = false,
            Step::StopOnOwners => self.runs_old = false,
            Step::StartBaton => self.runs_baton = true,
            Step::Release => self.runs_baton = false,
            Step::StartOnOwners if is_owner => self.runs_old = true,
            Step::StartOnStandbys => self.runs_old = true,
            _ => {}
        }
    }

    fn act(&mut self, position: usize, faults: Faults, random: &mut SmallRng) {
        if let Some(newer) = self.known.values().find_map(|other| self.progress.follow(other)) {
            self.progress = newer;
            return;
        }
        let is_lost = random.random_bool(faults.lost_members);
        let mut next = self.progress.next(MEMBERS[position], |id| Peer { progress: self.known.get(&id), is_lost });
        if faults.skips_barriers {
            next = self.progress.step().map_or(Next::Finished, Next::Perform);
        }
        match next {
            Next::Finished | Next::WaitFor(_) => {}
            Next::UndoBecauseOf(_) => self.progress = self.progress.undo("lost".to_owned()),
            Next::Perform(step) if random.random_bool(faults.failing_steps) => {
                // A step may fail after it has had its effect.
                if random.random() {
                    self.perform(step, position == OWNER);
                }
                if self.progress.may_undo {
                    self.progress = self.progress.undo("failed".to_owned());
                }
            }
            Next::Perform(step) => {
                self.perform(step, position == OWNER);
                self.progress.steps_done += 1;
            }
        }
    }
}

fn requested(target: Side) -> Progress {
    let attempt = Attempt { number: 2, members: MEMBERS.into(), ..Progress::initial(target).attempt };
    Progress { attempt, steps_done: 0, may_undo: true }
}

/// Returns the side on which all members have ended, or the violated invariant.
fn run(seed: u64, target: Side, faults: Faults) -> Result<Side, &'static str> {
    let mut random = SmallRng::seed_from_u64(seed);
    let progress = Progress::initial(target.other());
    let runs_old = target == Side::Baton;
    let mut members = vec![Member { progress, known: BTreeMap::new(), runs_old, runs_baton: !runs_old }; 3];
    members[random.random_range(0..3)].progress = requested(target);
    for _ in 0..20_000 {
        let at = random.random_range(0..3);
        match random.random_range(0..20) {
            // A restart loses everything but the stored progress.
            0 => members[at].known.clear(),
            1..12 => {
                let from = random.random_range(0..3);
                let report = members[from].progress.clone();
                members[at].known.insert(MEMBERS[from], report);
            }
            _ => members[at].act(at, faults, &mut random),
        }
        if members.iter().any(|member| member.runs_old && member.runs_baton) {
            return Err("a member runs both daemons");
        }
        if faults.lost_members == 0.0 && members.iter().any(|member| member.runs_old) {
            if members.iter().any(|member| member.runs_baton) {
                return Err("the members run different daemons");
            }
            if !members[OWNER].runs_old {
                return Err("a standby runs the old daemon without its master");
            }
        }
        let last = &members[0].progress.attempt;
        if members.iter().all(|member| member.progress.has_done(last, last.target.steps().len())) {
            let is_baton = last.target == Side::Baton;
            assert!(members.iter().all(|member| member.runs_baton == is_baton && member.runs_old != is_baton));
            return Ok(last.target);
        }
    }
    Err("the members never finish")
}

#[test]
fn an_attempt_without_faults_reaches_its_target() {
    for target in [Side::Baton, Side::OldDaemon] {
        assert!((0..100).all(|seed| run(seed, target, Faults::default()) == Ok(target)));
    }
}

#[test]
fn all_members_end_on_one_side_whatever_fails() {
    for target in [Side::Baton, Side::OldDaemon] {
        for lost_members in [0.0, 0.02] {
            let faults = Faults { failing_steps: 0.04, lost_members, ..Faults::default() };
            let end = |seed| run(seed, target, faults).unwrap_or_else(|violation| panic!("seed {seed}: {violation}"));
            let ends: Vec<Side> = (0..500).map(end).collect();
            assert!(ends.contains(&Side::Baton) && ends.contains(&Side::OldDaemon));
        }
    }
}

#[test]
fn the_simulation_notices_members_that_do_not_wait() {
    let faults = Faults { skips_barriers: true, ..Faults::default() };
    assert!((0..100).any(|seed| run(seed, Side::Baton, faults) == Err("the members run different daemons")));
}

#[test]
fn a_new_member_joins_a_finished_cutover_and_cannot_undo_it() {
    let new = Progress::initial(Side::OldDaemon);
    for serving in [Progress::initial(Side::Baton), Progress { steps_done: 7, ..requested(Side::Baton) }] {
        assert_eq!(serving.follow(&new), None);
        assert!(!new.follow(&serving).unwrap().may_undo);
    }
}
