//! Reports the keywords that have no translation.

use super::{
    super::report::{Outcome, Report},
    blocks::Statement,
};

const MAIL: &str = "Baton sends no email; use the Prometheus alerts in config/alerts.yml";
const VRRP: &str = "Baton does not use VRRP; it sends signed heartbeats over the backplane";
const ANNOUNCED: &str = "the new owner sends gratuitous ARP, and another member verifies who responds";
const REALTIME: &str = "covered by `realtime` in [this], which is enabled by default";
const IPVS: &str = "IPVS load balancing is not supported; use HAProxy ([[group.haproxy]], docs/how-to/haproxy.md), or \
    keep keepalived for IPVS only, without `vrrp_instance`";
const SERVER_DOWN_HOOK: &str = "this runs when a server is down; if it stopped keepalived to trigger a failover, add a \
    [[group.resource]] with `kind = \"check\"` and `tcp` (docs/reference/resources/check.md)";
const NOT_OWNER_DEPENDENT: &str = "this does not depend on the owner; move it to the system's network configuration";
const FIFO: &str = "use `baton events --follow` to print every change, or [[group.notify]] to run a script";
const MONITORING: &str = "use `baton status`, `baton events` and Prometheus for monitoring";

/// The single-line keywords of a `vrrp_instance` that are translated.
const SETTINGS: [&str; 10] = [
    "state",
    "interface",
    "priority",
    "virtual_router_id",
    "nopreempt",
    "preempt",
    "preempt_delay",
    "use_vmac",
    "unicast_src_ip",
    "mcast_src_ip",
];

/// The outcome and explanation for each keyword without a translation. An entry that ends in `_` is
/// a prefix.
const KNOWN: &[(&str, Outcome, &str)] = &[
    ("notification_email", Outcome::NotNeeded, MAIL),
    ("notification_email_from", Outcome::NotNeeded, MAIL),
    ("smtp_", Outcome::NotNeeded, MAIL),
    ("no_email_faults", Outcome::NotNeeded, MAIL),
    ("email_", Outcome::NotNeeded, MAIL),
    ("router_id", Outcome::NotNeeded, "members are identified by their name in [[voter]]"),
    ("lvs_id", Outcome::NotNeeded, "members are identified by their name in [[voter]]"),
    ("garp_", Outcome::NotNeeded, ANNOUNCED),
    ("gna_", Outcome::NotNeeded, ANNOUNCED),
    ("vrrp_garp_", Outcome::NotNeeded, ANNOUNCED),
    ("vrrp_gna_", Outcome::NotNeeded, ANNOUNCED),
    ("down_timer_adverts", Outcome::NotNeeded, VRRP),
    ("notify_fifo", Outcome::LeftOut, FIFO),
    ("notify_fifo_", Outcome::LeftOut, FIFO),
    ("vrrp_notify_fifo", Outcome::LeftOut, FIFO),
    ("vrrp_notify_fifo_", Outcome::LeftOut, FIFO),
    ("lvs_notify_fifo", Outcome::LeftOut, FIFO),
    ("lvs_notify_fifo_", Outcome::LeftOut, FIFO),
    ("vrrp_notify_priority_changes", Outcome::LeftOut, FIFO),
    ("vrrp_rt_priority", Outcome::NotNeeded, REALTIME),
    ("vrrp_rlimit_", Outcome::NotNeeded, REALTIME),
    ("vrrp_cpu_affinity", Outcome::NotNeeded, REALTIME),
    ("vrrp_no_swap", Outcome::NotNeeded, REALTIME),
    ("vrrp_priority", Outcome::NotNeeded, REALTIME),
    ("vrrp_process_name", Outcome::NotNeeded, REALTIME),
    ("max_auto_priority", Outcome::NotNeeded, REALTIME),
    ("min_auto_priority_delay", Outcome::NotNeeded, REALTIME),
    ("vrrp_startup_delay", Outcome::NotNeeded, "a node starts serving when a majority has granted it a lease"),
    (
        "vrrp_iptables",
        Outcome::NotNeeded,
        "the eBPF gate drops packets on a node without a lease, so no firewall rule is needed",
    ),
    (
        "vrrp_ipsets",
        Outcome::NotNeeded,
        "the eBPF gate drops packets on a node without a lease, so no firewall rule is needed",
    ),
    (
        "iptables",
        Outcome::NotNeeded,
        "the eBPF gate drops packets on a node without a lease, so no firewall rule is needed",
    ),
    (
        "nftables",
        Outcome::NotNeeded,
        "the eBPF gate drops packets on a node without a lease, so no firewall rule is needed",
    ),
    (
        "nftables_",
        Outcome::NotNeeded,
        "the eBPF gate drops packets on a node without a lease, so no firewall rule is needed",
    ),
    ("vrrp_", Outcome::NotNeeded, VRRP),
    ("authentication", Outcome::NotNeeded, VRRP),
    ("auth_type", Outcome::NotNeeded, VRRP),
    ("auth_pass", Outcome::NotNeeded, VRRP),
    (
        "advert_int",
        Outcome::NotNeeded,
        "`profile` in [cluster] sets the timing; by default a failure is detected after 66 ms",
    ),
    ("mcast_", Outcome::NotNeeded, VRRP),
    ("unicast_ttl", Outcome::NotNeeded, VRRP),
    ("unicast_fault_no_peers", Outcome::NotNeeded, VRRP),
    ("check_unicast_src", Outcome::NotNeeded, VRRP),
    ("version", Outcome::NotNeeded, VRRP),
    ("native_ipv6", Outcome::NotNeeded, VRRP),
    ("strict_mode", Outcome::NotNeeded, VRRP),
    ("skip_check_adv_addr", Outcome::NotNeeded, VRRP),
    ("higher_prio_send_advert", Outcome::NotNeeded, VRRP),
    ("lower_prio_no_advert", Outcome::NotNeeded, VRRP),
    ("thread_timer_expired", Outcome::NotNeeded, VRRP),
    ("accept", Outcome::NotNeeded, "the owner accepts all packets"),
    ("no_accept", Outcome::Changed, "the owner accepts all packets; use a firewall to block unwanted traffic"),
    ("vmac_xmit_base", Outcome::NotNeeded, "Baton does not create an interface for the MAC address"),
    ("vmac_", Outcome::NotNeeded, "Baton does not create an interface for the MAC address"),
    ("use_ipvlan", Outcome::Changed, "the VIPs are assigned directly to the interface"),
    (
        "dont_track_primary",
        Outcome::Changed,
        "a node releases its groups when a client-facing interface goes down, regardless of which interface carries \
         the heartbeats",
    ),
    ("linkbeat_", Outcome::NotNeeded, "Baton receives link state changes from the kernel"),
    ("linkbeat_interfaces", Outcome::NotNeeded, "Baton receives link state changes from the kernel"),
    ("lvs_sync_daemon", Outcome::LeftOut, IPVS),
    ("lvs_", Outcome::LeftOut, IPVS),
    ("checker_", Outcome::LeftOut, IPVS),
    ("virtual_server", Outcome::LeftOut, IPVS),
    ("virtual_server_group", Outcome::LeftOut, IPVS),
    ("real_server", Outcome::LeftOut, IPVS),
    ("group", Outcome::LeftOut, IPVS),
    ("SSL", Outcome::LeftOut, IPVS),
    ("http_user_agent", Outcome::LeftOut, IPVS),
    ("static_", Outcome::LeftOut, NOT_OWNER_DEPENDENT),
    ("snmp_", Outcome::NotNeeded, MONITORING),
    ("enable_snmp_", Outcome::NotNeeded, MONITORING),
    ("enable_traps", Outcome::NotNeeded, MONITORING),
    ("enable_dbus", Outcome::NotNeeded, MONITORING),
    ("dbus_", Outcome::NotNeeded, MONITORING),
    ("debug", Outcome::NotNeeded, "set `BATON_LOG=debug` for more detailed logs"),
    ("log_", Outcome::NotNeeded, "set `BATON_LOG=debug` for more detailed logs"),
    (
        "enable_script_security",
        Outcome::NotNeeded,
        "Baton always refuses scripts that users other than root can modify",
    ),
    ("script_security", Outcome::NotNeeded, "Baton always refuses scripts that users other than root can modify"),
    ("dynamic_interfaces", Outcome::NotNeeded, "interfaces can be added and removed at any time"),
    ("disable_local_igmp", Outcome::NotNeeded, VRRP),
    ("default_interface", Outcome::NotNeeded, "each VIP specifies its interface"),
    ("process_names", Outcome::NotNeeded, REALTIME),
    ("bfd_", Outcome::NotNeeded, REALTIME),
    (
        "bfd_instance",
        Outcome::LeftOut,
        "the backplane heartbeats detect a failed member sooner; to monitor another host, add a [[group.track]] with \
         `ping`",
    ),
    (
        "track_bfd",
        Outcome::LeftOut,
        "the backplane heartbeats detect a failed member sooner; to monitor another host, add a [[group.track]] with \
         `ping`",
    ),
    ("net_namespace", Outcome::LeftOut, "start the agent in the namespace with `ip netns exec NAME baton agent`"),
    (
        "instance",
        Outcome::NotNeeded,
        "to run two clusters on one machine, give them different `run_dir` and `data_dir` in [this]",
    ),
    ("use_pid_dir", Outcome::NotNeeded, "see `run_dir` in [this]"),
    ("tmp_config_directory", Outcome::NotNeeded, "Baton writes no such files"),
    ("child_wait_time", Outcome::NotNeeded, "each resource has a `stop_timeout`"),
    (
        "shutdown_script",
        Outcome::LeftOut,
        "use a [[group.resource]] with `kind = \"script\"`, which stops with its group",
    ),
    (
        "startup_script",
        Outcome::LeftOut,
        "use a [[group.resource]] with `kind = \"script\"`, which starts with its group",
    ),
    ("reload_", Outcome::NotNeeded, "`systemctl reload baton` reloads without interrupting service"),
    ("config_save_dir", Outcome::NotNeeded, "keep the file in version control"),
    ("process_monitor_rcv_bufs", Outcome::NotNeeded, REALTIME),
    ("umask", Outcome::NotNeeded, "set it in the systemd unit"),
    ("random_seed", Outcome::NotNeeded, VRRP),
    ("rs_init_notifies", Outcome::LeftOut, IPVS),
    ("sync_group_tracking_weight", Outcome::NotNeeded, "checks always apply to the whole group"),
    ("global_tracking", Outcome::NotNeeded, "checks always apply to the whole group"),
    ("delay_loop", Outcome::LeftOut, IPVS),
    ("lb_", Outcome::LeftOut, IPVS),
];

/// Returns whether `word` starts a keepalived.conf statement.
pub(super) fn is_known(word: &str) -> bool {
    SETTINGS.contains(&word) || KNOWN.iter().any(|(known, ..)| *known == word)
}

/// Reports a statement that has no translation, including its block.
pub(super) fn report_keyword(statement: &Statement, report: &mut Report) {
    let keyword = statement.keyword();
    let known = KNOWN.iter().find(|(known, ..)| *known == keyword).or_else(|| {
        let begins = |known: &str| known.ends_with('_') && keyword.starts_with(known);
        KNOWN.iter().filter(|(known, ..)| begins(known)).max_by_key(|(known, ..)| known.len())
    });
    match known {
        Some((_, outcome, text)) => report_block(statement, *outcome, text, report),
        None => {
            let text = format!("unknown keyword `{keyword}`; see keepalived.conf(5) to decide whether you need it");
            report_block(statement, Outcome::LeftOut, &text, report);
        }
    }
}

/// Reports the same outcome for a statement and everything in its block.
pub(super) fn report_block(statement: &Statement, outcome: Outcome, text: &str, report: &mut Report) {
    let own = if ["notify_down", "quorum_down"].contains(&statement.keyword()) { SERVER_DOWN_HOOK } else { text };
    report.note(statement.origin, outcome, own);
    statement.children().iter().for_each(|inner| report_block(inner, outcome, text, report));
}
