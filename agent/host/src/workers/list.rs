//! Every worker, its thread, and what its failure means. `tests/tests/moves/balancers/workers.rs` makes each of
//! them fail.

use super::{Need, Worker};

macro_rules! declare {
    ($($name:ident = $worker:expr;)+) => {
        $(pub static $name: Worker = $worker;)+
        pub static ALL: &[&Worker] = &[$(&$name),+];
    };
}

const fn essential(name: &'static str, purpose: &'static str) -> Worker {
    Worker::new(name, Need::Essential, purpose)
}

const fn optional(name: &'static str, purpose: &'static str) -> Worker {
    Worker::new(name, Need::Optional, purpose)
}

// A worker has a thread of its own, unless `on` names one. If it blocks, the others on its thread wait too.
declare! {
    // The failover path.
    HEARTBEAT = essential("heartbeat", "heartbeats");
    CORE = essential("core", "the cluster protocol");
    MESSAGES = essential("messages", "messages from other members").on("core");
    NETWORK_MONITOR = essential("network-monitor", "changes of interfaces").on("core");
    EXECUTOR = essential("executor", "starting and stopping groups");
    TIE_BREAKER = essential("tie-breaker", "the network tie-breaker");
    POWER = essential("power", "fencing the other node").may_block(60);
    HAPROXY = essential("haproxy", "supervising HAProxy").may_block(1_200);

    // What keeps a serving node safe and reachable.
    COMPONENTS = essential("components", "reachability and scores");
    GATE_WATCH = essential("gate-watch", "testing the gate").may_block(120);
    VIP_LIFETIMES = essential("vip-lifetimes", "renewing the VIPs").small();
    ISOLATOR = essential("isolator", "isolating guests and containers").small().may_block(120);
    ROUTE_GUARD = essential("route-guard", "keeping BGP routes");
    LIFECYCLE = essential("lifecycle", "signals and reloads").on("main").may_block(3_600);

    // The rest of the serving layer.
    DRAINS = optional("drains", "draining connections").small().may_block(60);
    FORWARDING = optional("forwarding", "forwarding connections in a move").small();
    RECOVERY = optional("recovery", "resetting a failed owner's connections").small().may_block(60);
    NEIGHBORS = optional("neighbors", "detecting address conflicts").small();
    ADDRESSES = optional("addresses", "following backplane addresses").small().may_block(60);
    PAIR_RECORDS = optional("pair-records", "storing the tie-breaker's state").may_block(60);
    HAPROXY_STATS = optional("haproxy-stats", "checking HAProxy").may_block(60);
    HAPROXY_COPIER = optional("haproxy-copier", "finding and applying HAProxy's runtime changes").may_block(600);
    HAPROXY_COURIER = optional("haproxy-courier", "sending HAProxy's runtime changes");
    WEIGHTED_CHECKS = optional("weighted-checks", "weighted checks").on("checks");
    NOTIFY = optional("notify", "notify scripts").on("checks");
    FINDINGS = optional("findings", "telling other members of problems").on("checks");
    MACHINE = optional("machine", "checking sysctls and disk space").on("checks");
    PORTS = optional("ports", "checking bonds and ports").on("checks");
    ROUTERS = optional("routers", "detecting forwarded flows").on("checks");
    RIVAL = optional("rival", "detecting keepalived").on("checks");
    NETCONSOLE = optional("netconsole", "reports of kernel panics").on("checks");
    FENCE_TESTS = optional("fence-tests", "testing fence devices").on("checks");
    POWER_ON = optional("power-on", "powering fenced nodes on").on("checks");

    // Operations.
    CONTROL = optional("control", "commands").on("main");
    REQUESTS = optional("requests", "requests between members").on("main");
    ROLLOUTS = optional("rollouts", "configuration changes").on("main");
    WITHHELD_VIPS = optional("withheld-vips", "enabling new VIPs").on("main");
    MANAGED_FILES = optional("managed-files", "checking managed files").on("main");
    SECRET_FILES = optional("secret-files", "checking keys and passwords").on("main");
    MIGRATION = optional("migration", "trials and cutovers").on("main");

    // Reporting.
    STATUS = optional("status", "the status and the metrics").on("reporting");
    ALERTS = optional("alerts", "alerts").on("reporting");
    EVENTS = optional("events", "exchanging events").on("reporting");
    HTTP = optional("http", "the HTTP server");
    RECORDER = optional("baton-recorder", "recording events").small();
    JOURNAL = optional("baton-journal", "storing events").small().may_block(60);
}
