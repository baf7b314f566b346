//! The published sections and their commands.

use super::{markdown::wrap, results::Results, tables};

pub struct Section {
    /// The name in `--only` and in the page's markers.
    pub name: &'static str,
    /// The arguments of the runs that need the machine to themselves.
    pub exclusive: &'static [&'static str],
    /// The arguments of the runs that mostly wait for timers, and therefore share the machine.
    pub concurrent: &'static [&'static str],
    /// The file in which the command's plot is published.
    pub plot: Option<&'static str>,
    table: fn(&Results) -> String,
}

impl Section {
    /// Renders the table and the commands. It names the environment only if the page's differs.
    pub fn render(&self, results: &Results, page_environment: &str) -> String {
        let mut commands = Vec::new();
        for run in &results.runs {
            if self.concurrent.first() == Some(&run.arguments.as_str()) {
                commands.push("# Beside other benchmarks:".to_owned());
            }
            commands.extend(run.failure().map(|failure| format!("# Incomplete: {failure}.")));
            commands.push(wrap(&format!("cargo xtask bench {}", run.arguments), " \\\n    "));
        }
        let mut text = (self.table)(results);
        if results.environment != page_environment {
            text = format!("{text}\n{}\n", results.environment);
        }
        format!("{text}\n```sh\n{}\n```", commands.join("\n"))
    }
}

/// The longest concurrent runs come first, so that all end at about the same time.
pub const SECTIONS: [Section; 14] = [
    Section {
        name: "databases",
        exclusive: &[],
        concurrent: &[
            "database --faults move,power-cut --databases postgresql \
             --trials 0 --peer-trials 10 --peer-timings default",
            "database --faults move,power-cut --databases redis \
             --trials 0 --peer-trials 10 --peer-timings default",
            "database --faults move,power-cut --databases postgresql \
             --trials 0 --peer-trials 10 --peer-timings tuned",
            "database --faults move,power-cut --databases redis \
             --trials 0 --peer-trials 10 --peer-timings tuned",
            "database --faults move,power-cut --databases postgresql --trials 10 --peer-trials 0",
            "database --faults move,power-cut --databases mariadb --trials 10 --peer-trials 0",
            "database --faults move,power-cut --databases redis --trials 10 --peer-trials 0",
        ],
        plot: None,
        table: tables::databases,
    },
    Section {
        name: "pair",
        exclusive: &[],
        concurrent: &["pair --trials 10 --load-seconds 0"],
        plot: None,
        table: tables::pair,
    },
    Section {
        name: "changes",
        exclusive: &[],
        concurrent: &["rollout --trials 10"],
        plot: None,
        table: tables::changes,
    },
    Section {
        name: "handoff",
        exclusive: &["handoff --trials 10"],
        concurrent: &[],
        plot: None,
        table: tables::handoff,
    },
    Section {
        name: "stalls",
        exclusive: &["stalls --trials 10 --jobs 3 --systems baton,keepalived,keepalived-fast \
             --faults pause --lengths 1s,2.5s,10s"],
        concurrent: &[],
        plot: Some("docs/images/stalls.svg"),
        table: tables::stalls,
    },
    Section {
        name: "recovery",
        exclusive: &[
            "recovery --trials 10 --rows baton,baton-physical,baton-haproxy-killed,no-failure",
            "recovery --trials 10 --rows keepalived",
        ],
        concurrent: &[
            "recovery --trials 10 --rows pacemaker",
            "recovery --trials 10 --rows pacemaker-tuned",
            "recovery --trials 10 --rows keepalived-default",
        ],
        plot: None,
        table: tables::recovery,
    },
    Section {
        name: "failover",
        exclusive: &[
            "failover --trials 10 --rows cut-off,sigkill,front-down,backplane \
             --systems baton-default,baton-pair,keepalived-floor",
            "failover --trials 10 --rows cut-off --systems baton-quick,baton-pair-quick,baton-fast",
        ],
        concurrent: &[
            "failover --trials 10 --rows cut-off --systems keepalived-default",
            "failover --trials 10 --rows sigkill --systems keepalived-default",
            "failover --trials 10 --rows front-down --systems keepalived-default",
            "failover --trials 10 --rows backplane --systems keepalived-default",
        ],
        plot: None,
        table: tables::failover,
    },
    Section {
        name: "switchover",
        exclusive: &["move --trials 10 --kept 100 --new 50 --kills 0 --questions 0 \
             --rows baton/move,baton/move-leave,keepalived-0.01s/priority"],
        concurrent: &[
            "move --trials 10 --kept 100 --new 50 --kills 0 --questions 0 \
             --rows pacemaker/move",
            "move --trials 10 --kept 100 --new 50 --kills 0 --questions 0 \
             --rows keepalived-1s/stop",
        ],
        plot: None,
        table: tables::switchover,
    },
    Section {
        name: "routed",
        exclusive: &[
            "failover --trials 10 --rows cut-off --systems baton-bird,keepalived-bird,baton-frr,keepalived-frr",
        ],
        concurrent: &[],
        plot: None,
        table: tables::routed,
    },
    Section {
        name: "takeover",
        exclusive: &["takeover --profile default --trials 10 --faults sigkill --many-trials 10 --many-faults sigkill"],
        concurrent: &[],
        plot: None,
        table: tables::takeover,
    },
    Section {
        name: "evacuation",
        exclusive: &["evacuate --trials 10"],
        concurrent: &[],
        plot: None,
        table: tables::evacuation,
    },
    Section { name: "tunnel", exclusive: &["tunnel --trials 10"], concurrent: &[], plot: None, table: tables::tunnel },
    Section { name: "idle", exclusive: &["idle --trials 10"], concurrent: &[], plot: None, table: tables::idle },
    Section {
        name: "overhead",
        exclusive: &["overhead --trials 150", "overhead --trials 150 --nftables"],
        concurrent: &[],
        plot: None,
        table: tables::overhead,
    },
];
