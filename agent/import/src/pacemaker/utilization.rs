//! Translates utilization attributes into `capacity` and `needs`.

use baton_joining::writer::Value;

use super::{bundles::Bundle, document::Nvpairs, groups::Cluster};
use crate::report::Outcome;

/// CPUs and memory in MiB, as required by resources or provided by nodes.
#[derive(Clone, Copy, Default)]
struct Utilization {
    cpu: Option<i64>,
    memory: Option<i64>,
}

impl Utilization {
    fn of(pairs: &Nvpairs<'_>) -> Self {
        // The two names of each pair are alternatives for the same quantity.
        let read = |names: [&str; 2]| {
            let pair = pairs.find(&names)?;
            let amount = pair.value.parse::<i64>().ok().filter(|n| (1..1 << 30).contains(n));
            if amount.is_none() {
                pair.element.note(Outcome::LeftOut, "the amount must be a positive integer");
            }
            amount
        };
        Self { cpu: read(["cpu", "vcpu"]), memory: read(["memory", "hv_memory"]) }
    }

    fn plus(self, other: Self) -> Self {
        let sum = |a: Option<i64>, b: Option<i64>| a.or(b).map(|_| a.unwrap_or(0) + b.unwrap_or(0));
        Self { cpu: sum(self.cpu, other.cpu), memory: sum(self.memory, other.memory) }
    }

    fn fits(self, capacity: Self) -> bool {
        let fits = |need: Option<i64>, has: Option<i64>| has.is_none_or(|has| need.unwrap_or(0) <= has);
        fits(self.cpu, capacity.cpu) && fits(self.memory, capacity.memory)
    }

    fn value(self) -> Option<Value> {
        let cpu = self.cpu.map(|cpu| ("cpu".to_owned(), cpu.into()));
        let memory = self.memory.map(|mib| ("memory".to_owned(), format!("{mib}MiB").into()));
        self.cpu.or(self.memory).map(|_| Value::Table(cpu.into_iter().chain(memory).collect()))
    }
}

/// Returns the `capacity` of each node and the `needs` of each bundle.
pub(super) fn translate(cluster: &Cluster<'_>, bundles: &[Bundle<'_>]) -> (Vec<Option<Value>>, Vec<Option<Value>>) {
    let drop_all = |outcome, text| {
        let of_resources = cluster.units.iter().flat_map(|unit| &unit.primitives).map(|p| &p.utilization);
        let all = cluster.members.iter().map(|member| &member.utilization).chain(of_resources);
        all.flat_map(|pairs| pairs.take(|_| true)).for_each(|pair| pair.element.note(outcome, text));
        (vec![None; cluster.members.len()], vec![None; bundles.len()])
    };
    if !cluster.properties.uses_utilization {
        return drop_all(Outcome::NotNeeded, "Pacemaker ignores utilization without a `placement-strategy`");
    }
    let capacities: Vec<_> = cluster.members.iter().map(|member| Utilization::of(&member.utilization)).collect();
    let need = |bundle| {
        cluster
            .primitives(bundle)
            .map(|p| Utilization::of(&p.utilization))
            .fold(Utilization::default(), Utilization::plus)
    };
    let needs: Vec<_> = bundles.iter().map(need).collect();
    if !needs.iter().all(|need| capacities.iter().any(|capacity| need.fits(*capacity))) {
        return drop_all(Outcome::LeftOut, "one group would fit on no node, so capacities are not limited");
    }
    (capacities.into_iter().map(Utilization::value).collect(), needs.into_iter().map(Utilization::value).collect())
}
