//! Lists each problem under its cause, by the `caused_by` rules of the declarations.

use std::cmp::Reverse;

use super::{Problem, Severity};
use baton_types::health::{CausedBy, Declaration, catalog};

/// Returns the problems that have no known cause, most severe first. Each lists its consequences,
/// and is as severe as the worst of them.
pub(super) fn group_by_cause(mut problems: Vec<Problem>) -> Vec<Problem> {
    problems.sort_by_key(|problem| Reverse(problem.severity));
    let roots = Forest::new(&problems).roots();
    let mut causes = Vec::new();
    let mut consequences = vec![Vec::new(); problems.len()];
    for (index, problem) in problems.into_iter().enumerate() {
        if roots[index] == index {
            causes.push((index, problem));
        } else {
            consequences[roots[index]].push(problem);
        }
    }
    let mut grouped = Vec::new();
    for (index, mut cause) in causes {
        cause.consequences = std::mem::take(&mut consequences[index]);
        cause.condition.severity = cause.consequences.iter().map(|it| it.severity).fold(cause.severity, Ord::max);
        grouped.push(cause);
    }
    grouped.sort_by_key(|problem| Reverse(problem.severity));
    grouped
}

/// The problems, each of which may point to its cause. Indexes refer to `problems`.
struct Forest<'a> {
    problems: &'a [Problem],
    declarations: Vec<&'static Declaration>,
    causes: Vec<Option<usize>>,
}

impl<'a> Forest<'a> {
    fn new(problems: &'a [Problem]) -> Self {
        let declarations = problems.iter().map(|problem| problem.declaration()).collect();
        let mut forest = Self { problems, declarations, causes: vec![None; problems.len()] };
        for index in 0..problems.len() {
            forest.causes[index] = forest.find_cause(index);
        }
        forest
    }

    fn roots(&self) -> Vec<usize> {
        (0..self.problems.len()).map(|index| self.root(index)).collect()
    }

    fn root(&self, mut index: usize) -> usize {
        while let Some(cause) = self.causes[index] {
            index = cause;
        }
        index
    }

    fn find_cause(&self, index: usize) -> Option<usize> {
        for rule in self.declarations[index].caused_by {
            for candidate in 0..self.problems.len() {
                // A problem is caused neither by itself nor by one of its consequences.
                if self.matches(*rule, index, candidate) && self.root(candidate) != index {
                    return Some(candidate);
                }
            }
        }
        None
    }

    fn matches(&self, rule: CausedBy, index: usize, candidate: usize) -> bool {
        let problem = &self.problems[index];
        let cause = &self.problems[candidate];
        let is_one_of = |types: &[&Declaration]| types.iter().any(|declaration| cause.is(declaration));
        match rule {
            CausedBy::Any(types) => is_one_of(types),
            CausedBy::OnSameNode(types) => is_one_of(types) && is_in_same_place(problem, cause),
            CausedBy::Obstacle => {
                let is_obstacle = cause.always_affects_placement() || self.declarations[candidate].is_obstacle;
                is_obstacle && is_in_same_place(problem, cause)
            }
            CausedBy::OutageOfGroup => cause.severity == Severity::Critical && cause.subject == problem.subject,
            CausedBy::SameItem => candidate < index && cause.code == problem.code && cause.item == problem.item,
        }
    }
}

/// Whether `cause` concerns the node and the group of `problem`. A cause that names no node or no
/// group concerns all of them.
fn is_in_same_place(problem: &Problem, cause: &Problem) -> bool {
    // Scripts expect the cluster as the subject of a risk, so its item names the group.
    let group = if problem.is(&catalog::NO_STANDBY) { problem.item.as_deref() } else { problem.subject.group() };
    let is_same_group = cause.subject.group().is_none() || cause.subject.group() == group;
    let is_same_node = cause.nodes.is_empty() || problem.nodes.iter().any(|node| cause.is_on(node));
    is_same_group && is_same_node
}
