//! Turns location rules on the attribute of a `ping` or `ethmonitor` clone into health checks.

use std::net::IpAddr;

use baton_joining::writer::Section;

use super::{
    kinds::Translated,
    operations,
    resources::{Primitive, Unit},
    values::INFINITY,
};
use crate::{Check, names, report::Outcome};

const HOSTS_MAX: usize = 16;
/// Succeeds if at least `$0` of the hosts in the arguments respond.
const PING_SEVERAL: &str =
    "n=0; for host; do ping -n -c 1 -W 2 \"$host\" >/dev/null 2>&1 && n=$((n + 1)); done; [ $n -ge $0 ]";

/// A clone that sets a node attribute to the number of working targets times a multiplier.
pub(super) struct Monitor<'u, 'c> {
    primitive: &'u Primitive<'c>,
    pub attribute: String,
    multiplier: i64,
    /// Host names and addresses, or one interface.
    targets: Vec<&'c str>,
}

/// Returns the monitors among the units.
pub(super) fn monitors<'u, 'c>(units: &'u [Unit<'c>]) -> Vec<Monitor<'u, 'c>> {
    let primitives = units.iter().flat_map(|unit| &unit.primitives);
    let monitor = |primitive: &'u Primitive<'c>| {
        let parameter = |names: &[&str]| primitive.parameters.get(names);
        let (targets, default_name): (Vec<&str>, _) = if primitive.agent == "ethmonitor" {
            let interface = parameter(&["interface"]).filter(|name| names::is_interface(name));
            (interface.into_iter().collect(), format!("ethmonitor-{}", interface.unwrap_or_default()))
        } else {
            (parameter(&["host_list"]).unwrap_or_default().split_whitespace().collect(), "pingd".to_owned())
        };
        let attribute = parameter(&["name"]).map_or(default_name, str::to_owned);
        let multiplier = parameter(&["multiplier"]).and_then(super::values::score).unwrap_or(1);
        Monitor { primitive, attribute, multiplier, targets }
    };
    primitives.filter(|primitive| matches!(primitive.translated, Translated::Connectivity)).map(monitor).collect()
}

impl Monitor<'_, '_> {
    /// Reports the monitor itself, depending on whether a rule was translated into checks.
    pub fn report(&self, is_used: bool) {
        if is_used {
            self.primitive.element.note(Outcome::Converted, "health checks in the groups whose rules use it");
            operations::report_replaced(self.primitive, "the health checks run every second");
        } else {
            let text = "no translated location rule uses this agent's attribute; add a [[group.track]] if you need one";
            self.primitive.element.note_tree(Outcome::LeftOut, text);
        }
    }

    /// Returns the checks that have the effect of a rule. `score` gives the rule's score for a value
    /// of the attribute.
    pub fn checks(&self, score: impl Fn(String) -> Result<i64, String>) -> Result<Vec<Check>, String> {
        if !(1..=HOSTS_MAX).contains(&self.targets.len()) {
            return Err(format!("{} must have 1 to {HOSTS_MAX} targets", self.primitive.element.id()));
        }
        let values = (0..).take(self.targets.len() + 1).map(|working: i64| (working * self.multiplier).to_string());
        let scores = values.map(score).collect::<Result<Vec<_>, _>>()?;
        if !scores.is_sorted() || scores.last() == Some(&-INFINITY) {
            return Err("the rule does not prefer nodes with better connectivity, which a check cannot express".into());
        }
        let required = scores.iter().take_while(|score| **score == -INFINITY).count();
        let mut checks = Vec::new();
        if required > 0 {
            let section = self.probe(required, Section::default().with("kind", "check"));
            checks.push(Check::Required(section.with("scope", "node").with("on_failure", "move")));
        }
        for working in required + 1..scores.len() {
            let weight = (scores[working] - scores[working - 1]).min(INFINITY);
            if weight > 0 {
                checks.push(Check::Weighted(self.probe(working, Section::default()).with("weight", weight)));
            }
        }
        Ok(checks)
    }

    /// Adds the keys of a probe that passes if at least `working` targets work.
    fn probe(&self, working: usize, section: Section) -> Section {
        match self.targets[..] {
            [interface] if self.primitive.agent == "ethmonitor" => section.with("link", interface),
            [host] if host.parse::<IpAddr>().is_ok() => section.with("ping", host),
            _ => {
                let working = working.to_string();
                let command = ["/bin/sh", "-c", PING_SEVERAL, &working].into_iter().chain(self.targets.iter().copied());
                let section = section.with("command", command.map(str::to_owned).collect::<Vec<_>>());
                section.with("timeout", format!("{}s", 2 * self.targets.len() + 1))
            }
        }
    }
}
