//! What becomes of the keywords that are no part of a translation.

use super::{
    super::ledger::{Fate, Ledger},
    blocks::Node,
};

const MAIL: &str = "Baton sends no email; use the Prometheus alerts in config/alerts.yml";
const VRRP: &str = "Baton does not use VRRP; it sends signed heartbeats over the backplane";
const ANNOUNCED: &str = "the new owner sends gratuitous ARP, and another member verifies who responds";
const REALTIME: &str = "covered by `realtime` in [this], which is enabled by default";
const IPVS: &str = "IPVS load balancing is not supported; use HAProxy ([[group.haproxy]], docs/how-to/haproxy.md), or \
    keep keepalived for IPVS only, without `vrrp_instance`";
const DOWN: &str = "this runs when a server is down; if it stopped keepalived to trigger a failover, add a \
    [[group.resource]] with `kind = \"check\"` and `tcp` (docs/reference/resources/check.md)";
const OWN: &str = "this does not depend on the owner; move it to the system's network configuration";
const FIFO: &str = "use `baton events --follow` to print every change, or [[group.notify]] to run a script";
const TOOLS: &str = "use `baton status`, `baton events` and Prometheus for monitoring";

/// Those of a `vrrp_instance` that are a part of it.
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

/// The keywords that are no part of a translation.
const KNOWN: &[(&str, Fate, &str)] = &[
    ("notification_email", Fate::Needless, MAIL),
    ("notification_email_from", Fate::Needless, MAIL),
    ("smtp_", Fate::Needless, MAIL),
    ("no_email_faults", Fate::Needless, MAIL),
    ("email_", Fate::Needless, MAIL),
    ("router_id", Fate::Needless, "members are identified by their name in [[voter]]"),
    ("lvs_id", Fate::Needless, "members are identified by their name in [[voter]]"),
    ("garp_", Fate::Needless, ANNOUNCED),
    ("gna_", Fate::Needless, ANNOUNCED),
    ("vrrp_garp_", Fate::Needless, ANNOUNCED),
    ("vrrp_gna_", Fate::Needless, ANNOUNCED),
    ("down_timer_adverts", Fate::Needless, VRRP),
    ("notify_fifo", Fate::Left, FIFO),
    ("notify_fifo_", Fate::Left, FIFO),
    ("vrrp_notify_fifo", Fate::Left, FIFO),
    ("vrrp_notify_fifo_", Fate::Left, FIFO),
    ("lvs_notify_fifo", Fate::Left, FIFO),
    ("lvs_notify_fifo_", Fate::Left, FIFO),
    ("vrrp_notify_priority_changes", Fate::Left, FIFO),
    ("vrrp_rt_priority", Fate::Needless, REALTIME),
    ("vrrp_rlimit_", Fate::Needless, REALTIME),
    ("vrrp_cpu_affinity", Fate::Needless, REALTIME),
    ("vrrp_no_swap", Fate::Needless, REALTIME),
    ("vrrp_priority", Fate::Needless, REALTIME),
    ("vrrp_process_name", Fate::Needless, REALTIME),
    ("max_auto_priority", Fate::Needless, REALTIME),
    ("min_auto_priority_delay", Fate::Needless, REALTIME),
    ("vrrp_startup_delay", Fate::Needless, "a node starts serving when a majority has granted it a lease"),
    (
        "vrrp_iptables",
        Fate::Needless,
        "the eBPF gate drops packets on a node without a lease, so no firewall rule is needed",
    ),
    (
        "vrrp_ipsets",
        Fate::Needless,
        "the eBPF gate drops packets on a node without a lease, so no firewall rule is needed",
    ),
    (
        "iptables",
        Fate::Needless,
        "the eBPF gate drops packets on a node without a lease, so no firewall rule is needed",
    ),
    (
        "nftables",
        Fate::Needless,
        "the eBPF gate drops packets on a node without a lease, so no firewall rule is needed",
    ),
    (
        "nftables_",
        Fate::Needless,
        "the eBPF gate drops packets on a node without a lease, so no firewall rule is needed",
    ),
    ("vrrp_", Fate::Needless, VRRP),
    ("authentication", Fate::Needless, VRRP),
    ("auth_type", Fate::Needless, VRRP),
    ("auth_pass", Fate::Needless, VRRP),
    (
        "advert_int",
        Fate::Needless,
        "`profile` in [cluster] sets the timing; by default a failure is detected after 66 ms",
    ),
    ("mcast_", Fate::Needless, VRRP),
    ("unicast_ttl", Fate::Needless, VRRP),
    ("unicast_fault_no_peers", Fate::Needless, VRRP),
    ("check_unicast_src", Fate::Needless, VRRP),
    ("version", Fate::Needless, VRRP),
    ("native_ipv6", Fate::Needless, VRRP),
    ("strict_mode", Fate::Needless, VRRP),
    ("skip_check_adv_addr", Fate::Needless, VRRP),
    ("higher_prio_send_advert", Fate::Needless, VRRP),
    ("lower_prio_no_advert", Fate::Needless, VRRP),
    ("thread_timer_expired", Fate::Needless, VRRP),
    ("accept", Fate::Needless, "the owner accepts all packets"),
    ("no_accept", Fate::Changed, "the owner accepts all packets; use a firewall to block unwanted traffic"),
    ("vmac_xmit_base", Fate::Needless, "Baton does not create an interface for the MAC address"),
    ("vmac_", Fate::Needless, "Baton does not create an interface for the MAC address"),
    ("use_ipvlan", Fate::Changed, "the VIPs are assigned directly to the interface"),
    (
        "dont_track_primary",
        Fate::Changed,
        "a node releases its groups when a client-facing interface goes down, regardless of which interface carries \
         the heartbeats",
    ),
    ("linkbeat_", Fate::Needless, "Baton receives link state changes from the kernel"),
    ("linkbeat_interfaces", Fate::Needless, "Baton receives link state changes from the kernel"),
    ("lvs_sync_daemon", Fate::Left, IPVS),
    ("lvs_", Fate::Left, IPVS),
    ("checker_", Fate::Left, IPVS),
    ("virtual_server", Fate::Left, IPVS),
    ("virtual_server_group", Fate::Left, IPVS),
    ("real_server", Fate::Left, IPVS),
    ("group", Fate::Left, IPVS),
    ("SSL", Fate::Left, IPVS),
    ("http_user_agent", Fate::Left, IPVS),
    ("static_", Fate::Left, OWN),
    ("snmp_", Fate::Needless, TOOLS),
    ("enable_snmp_", Fate::Needless, TOOLS),
    ("enable_traps", Fate::Needless, TOOLS),
    ("enable_dbus", Fate::Needless, TOOLS),
    ("dbus_", Fate::Needless, TOOLS),
    ("debug", Fate::Needless, "set `BATON_LOG=debug` for more detailed logs"),
    ("log_", Fate::Needless, "set `BATON_LOG=debug` for more detailed logs"),
    ("enable_script_security", Fate::Needless, "Baton always refuses scripts that users other than root can modify"),
    ("script_security", Fate::Needless, "Baton always refuses scripts that users other than root can modify"),
    ("dynamic_interfaces", Fate::Needless, "interfaces can be added and removed at any time"),
    ("disable_local_igmp", Fate::Needless, VRRP),
    ("default_interface", Fate::Needless, "each VIP specifies its interface"),
    ("process_names", Fate::Needless, REALTIME),
    ("bfd_", Fate::Needless, REALTIME),
    (
        "bfd_instance",
        Fate::Left,
        "the backplane heartbeats detect a failed member sooner; to monitor another host, add a [[group.track]] with \
         `ping`",
    ),
    (
        "track_bfd",
        Fate::Left,
        "the backplane heartbeats detect a failed member sooner; to monitor another host, add a [[group.track]] with \
         `ping`",
    ),
    ("net_namespace", Fate::Left, "start the agent in the namespace with `ip netns exec NAME baton agent`"),
    (
        "instance",
        Fate::Needless,
        "to run two clusters on one machine, give them different `run_dir` and `data_dir` in [this]",
    ),
    ("use_pid_dir", Fate::Needless, "see `run_dir` in [this]"),
    ("tmp_config_directory", Fate::Needless, "Baton writes no such files"),
    ("child_wait_time", Fate::Needless, "each resource has a `stop_timeout`"),
    ("shutdown_script", Fate::Left, "use a [[group.resource]] with `kind = \"script\"`, which stops with its group"),
    ("startup_script", Fate::Left, "use a [[group.resource]] with `kind = \"script\"`, which starts with its group"),
    ("reload_", Fate::Needless, "`systemctl reload baton` reloads without interrupting service"),
    ("config_save_dir", Fate::Needless, "keep the file in version control"),
    ("process_monitor_rcv_bufs", Fate::Needless, REALTIME),
    ("umask", Fate::Needless, "set it in the systemd unit"),
    ("random_seed", Fate::Needless, VRRP),
    ("rs_init_notifies", Fate::Left, IPVS),
    ("sync_group_tracking_weight", Fate::Needless, "checks always apply to the whole group"),
    ("global_tracking", Fate::Needless, "checks always apply to the whole group"),
    ("delay_loop", Fate::Left, IPVS),
    ("lb_", Fate::Left, IPVS),
];

/// Whether a word begins a statement of keepalived.conf.
pub(super) fn is_known(word: &str) -> bool {
    SETTINGS.contains(&word) || KNOWN.iter().any(|(known, ..)| *known == word)
}

/// Notes what becomes of a statement that is no part of a translation, and of all that is in its block.
pub(super) fn note(node: &Node, ledger: &mut Ledger) {
    let keyword = node.keyword();
    let known = KNOWN.iter().find(|(known, ..)| *known == keyword).or_else(|| {
        let begins = |known: &str| known.ends_with('_') && keyword.starts_with(known);
        KNOWN.iter().filter(|(known, ..)| begins(known)).max_by_key(|(known, ..)| known.len())
    });
    match known {
        Some((_, fate, text)) => all(node, *fate, text, ledger),
        None => {
            let text = format!("unknown keyword `{keyword}`; see keepalived.conf(5) to decide whether you need it");
            all(node, Fate::Left, &text, ledger);
        }
    }
}

/// Notes the same of a statement and of all that is in its block.
pub(super) fn all(node: &Node, fate: Fate, text: &str, ledger: &mut Ledger) {
    let own = if ["notify_down", "quorum_down"].contains(&node.keyword()) { DOWN } else { text };
    ledger.note(node.place, fate, own);
    node.inner().iter().for_each(|inner| all(inner, fate, text, ledger));
}
