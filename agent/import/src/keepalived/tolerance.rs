//! Carries over how long keepalived tolerates a silent master or a link that is down. Baton moves the
//! VIP much sooner, but keeps the connections for that long.

use baton_config::{CONNECTION_GRACE_MAX, DEFAULT_CONNECTION_GRACE};
use baton_joining::writer::Group;
use baton_types::{ids::MILLISECOND, timing::Timing};

use super::{NodeConfig, blocks::Statement, checks, matching::Router, trackers};
use crate::{
    ImportOptions,
    report::{Outcome, Report, SourceLine},
};

const DEFAULT_INTERVAL_MS: u64 = 1_000;
const DEFAULT_MISSED_ADVERTS: u64 = 3;
const CONVERTED: &str = "`connection_grace` keeps connections for as long";

/// The timers of an instance, or the global ones.
#[derive(Debug, Default)]
pub(super) struct Tolerance {
    interval_ms: Option<u64>,
    missed_adverts: Option<u64>,
    /// The longest down delay of any interface.
    link_delay_ms: u64,
    origins: Vec<SourceLine>,
}

impl Tolerance {
    /// Returns for how long a backup with these timers tolerates a silent master, without the skew.
    pub fn silence_ms(&self, global: &Self) -> u64 {
        let missed = self.missed_adverts.or(global.missed_adverts).unwrap_or(DEFAULT_MISSED_ADVERTS);
        self.interval_ms.unwrap_or(DEFAULT_INTERVAL_MS).saturating_mul(missed)
    }

    /// Reads `advert_int`, or the number of advertisements that may be missed.
    pub fn read(&mut self, line: &Statement, report: &mut Report) {
        line.report_converted(CONVERTED, report);
        self.origins.push(line.origin);
        if line.keyword() == "advert_int" {
            self.interval_ms = trackers::read_milliseconds(line, report);
        } else {
            self.missed_adverts = line.value(report);
        }
    }

    /// Reads `interface_up_down_delays`, whose lines have an interface, a down delay and an up delay.
    pub fn read_link_delays(&mut self, block: &Statement, report: &mut Report) {
        block.report_converted(CONVERTED, report);
        for line in block.children() {
            line.report_converted(CONVERTED, report);
            self.origins.push(line.origin);
            self.link_delay_ms = self.link_delay_ms.max(trackers::read_milliseconds(line, report).unwrap_or(0));
            if line.word(2).parse::<f64>().is_ok_and(|seconds| seconds > 0.0) {
                let text = "a node is eligible as soon as its link is up; set `failback_delay` to delay the return";
                report.note(line.origin, Outcome::Changed, text);
            }
        }
    }
}

/// Describes how long clients wait after the owner has died, at the default timing.
fn failover_time(options: &ImportOptions) -> String {
    let timing = Timing::DEFAULT;
    let time = if options.network_tie_breaker { baton_protocol::pair::takeover_ns(&timing) } else { timing.hold_ns() };
    format!("{} ms", time.div_ceil(MILLISECOND))
}

/// Reports the failover time, and sets `connection_grace` if any instance of the group tolerates
/// more than the default.
pub(super) fn set_grace(
    nodes: &[NodeConfig],
    routers: &[Router<'_>],
    options: &ImportOptions,
    group: &mut Group,
    report: &mut Report,
) {
    let (mut longest_ms, mut origins) = (0, Vec::<SourceLine>::new());
    for (node, instance) in routers.iter().flat_map(Router::instances) {
        let Some(settings) = &nodes[node].settings else { continue };
        let (own, global) = (&instance.tolerance, &settings.tolerance);
        longest_ms = longest_ms.max(own.silence_ms(global)).max(global.link_delay_ms);
        origins.extend(own.origins.iter().chain(&global.origins));
    }
    let failover = format!("new clients fail over after {}", failover_time(options));
    if longest_ms <= DEFAULT_CONNECTION_GRACE / MILLISECOND {
        for origin in origins {
            report.note(origin, Outcome::Converted, &failover);
        }
        return;
    }
    // The operator has raised the timers to avoid failovers, and only some of their effects are avoided.
    let mut text = format!("{failover}, and the notify scripts run; increase `lease` to avoid that");
    if group.sections("vip").next().is_some() {
        let grace = checks::duration(longest_ms.min(CONNECTION_GRACE_MAX / MILLISECOND));
        text = format!("`connection_grace` keeps TCP connections for {grace}, but {text}");
        group.settings.set("connection_grace", grace);
    }
    origins.into_iter().for_each(|origin| report.note(origin, Outcome::Changed, text.clone()));
}
