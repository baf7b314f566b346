//! The published sections and their commands. The numbers of trials keep the whole run to about half
//! an hour on two CPUs.

use super::{markdown::wrap, results::Results, tables};

pub struct Section {
    /// The name in `--only` and in the page's markers.
    pub name: &'static str,
    /// The arguments of each run.
    pub commands: &'static [&'static str],
    /// The Debian packages whose versions are published.
    pub packages: &'static [&'static str],
    /// The file in which the command's plot is published.
    pub plot: Option<&'static str>,
    table: fn(&Results) -> String,
}

impl Section {
    /// Renders the table, followed by the environment and the commands.
    pub fn render(&self, results: &Results) -> String {
        let mut commands = Vec::new();
        for run in &results.runs {
            commands.extend(run.failure().map(|failure| format!("# Incomplete: {failure}.")));
            commands.push(wrap(&format!("cargo xtask bench {}", run.arguments), " \\\n    "));
        }
        let (table, environment) = ((self.table)(results), wrap(&results.environment, "\n"));
        format!("{table}\n{environment}\n\n```sh\n{}\n```", commands.join("\n"))
    }
}

pub const SECTIONS: [Section; 13] = [
    Section {
        name: "stalls",
        commands: &["stalls --trials 1 --jobs 3 --systems baton,keepalived,keepalived-fast \
             --lengths 100ms,1s,2.5s,10s,forever"],
        packages: &["haproxy", "keepalived"],
        plot: Some("docs/images/stalls.svg"),
        table: tables::stalls,
    },
    Section {
        name: "recovery",
        commands: &[
            "recovery --trials 3 --rows baton,baton-physical,baton-no-grace,baton-haproxy-killed,no-failure",
            "recovery --trials 1 --rows keepalived,pacemaker",
        ],
        packages: &["haproxy", "keepalived", "pacemaker"],
        plot: None,
        table: tables::recovery,
    },
    Section {
        name: "failover",
        commands: &[
            "failover --trials 10 --rows cut-off \
             --systems baton-default,baton-quick,baton-fast,keepalived-floor",
            "failover --trials 3 --rows cut-off --systems keepalived-default",
            "failover --trials 3 --rows sigkill,front-down,backplane --systems baton-default,keepalived-floor",
        ],
        packages: &["keepalived"],
        plot: None,
        table: tables::failover,
    },
    Section {
        name: "network-pair",
        commands: &["failover --trials 20 --rows cut-off,sigkill,front-down,backplane \
             --systems baton-pair,baton-pair-quick,keepalived-floor"],
        packages: &["keepalived"],
        plot: None,
        table: tables::network_pair,
    },
    Section {
        name: "routed",
        commands: &["failover --trials 3 --rows cut-off --systems baton-bird,keepalived-bird,baton-frr,keepalived-frr"],
        packages: &["keepalived", "bird2", "frr"],
        plot: None,
        table: tables::routed,
    },
    Section {
        name: "takeover",
        commands: &["takeover --profile default --trials 5 --faults sigkill --many-trials 5 --many-faults sigkill"],
        packages: &[],
        plot: None,
        table: tables::takeover,
    },
    Section {
        name: "switchover",
        commands: &[
            "move --trials 20 --kills 0 --questions 0 --profile default --rows baton/move",
            "move --trials 10 --kills 0 --questions 0 --profile default --rows baton/move-leave",
            "move --trials 1 --kills 0 --questions 0 --rows keepalived-0.01s/priority,pacemaker/move",
        ],
        packages: &["haproxy", "keepalived", "pacemaker"],
        plot: None,
        table: tables::switchover,
    },
    Section {
        name: "pair",
        commands: &["pair --trials 2 --load-seconds 0"],
        packages: &["pacemaker"],
        plot: None,
        table: tables::pair,
    },
    Section {
        name: "changes",
        commands: &["rollout --trials 1"],
        packages: &["haproxy"],
        plot: None,
        table: tables::changes,
    },
    Section {
        name: "databases",
        commands: &[
            "database --databases postgresql --faults move,power-cut --trials 5 --peer-trials 3",
            "database --databases mariadb --faults move,power-cut --trials 5",
            "database --databases redis --faults move,power-cut --trials 5 --peer-trials 3",
        ],
        packages: &["postgresql-15", "patroni", "mariadb-server", "redis-server"],
        plot: None,
        table: tables::databases,
    },
    Section {
        name: "evacuation",
        commands: &["evacuate --trials 3"],
        packages: &[],
        plot: None,
        table: tables::evacuation,
    },
    Section { name: "idle", commands: &["idle --seconds 20"], packages: &[], plot: None, table: tables::idle },
    Section {
        name: "overhead",
        commands: &["overhead"],
        packages: &["haproxy", "wrk"],
        plot: None,
        table: tables::overhead,
    },
];
