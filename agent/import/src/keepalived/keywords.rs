//! What becomes of the keywords that are no part of a translation.

use super::{
    super::ledger::{Fate, Ledger},
    blocks::Node,
};

const MAIL: &str = "no mails: Prometheus alerts by config/alerts.yml";
const VRRP: &str = "there are no advertisements: heartbeats are signed, and go over the backplane";
const ANNOUNCED: &str = "the new owner announces itself, and another machine looks who answers";
const REALTIME: &str = "`realtime` of [this], on by default";
const IPVS: &str = "balances by IPVS: HAProxy does that ([[group.haproxy]], docs/how-to/haproxy.md), or go on with keepalived for it alone, without \
                    `vrrp_instance`";
const DOWN: &str = "it is called when a server is down: where it stopped keepalived so that the addresses moved, add a [[group.resource]] \
                    of `kind = \"check\"` with `tcp` (docs/reference/resources/check.md)";
const OWN: &str = "stands on the machine whoever is the owner: set it up with the system's own network configuration";
const FIFO: &str = "`baton events --follow` prints every change, and a [[group.notify]] calls a program for it";
const TOOLS: &str = "`baton status`, `baton events` and Prometheus show what goes on";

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
    ("router_id", Fate::Needless, "machines have names: [[voter]]"),
    ("lvs_id", Fate::Needless, "machines have names: [[voter]]"),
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
    ("vrrp_startup_delay", Fate::Needless, "a machine serves once a majority has given it a lease"),
    (
        "vrrp_iptables",
        Fate::Needless,
        "the gate keeps packets from a machine without the lease, without a firewall's rule",
    ),
    (
        "vrrp_ipsets",
        Fate::Needless,
        "the gate keeps packets from a machine without the lease, without a firewall's rule",
    ),
    ("iptables", Fate::Needless, "the gate keeps packets from a machine without the lease, without a firewall's rule"),
    ("nftables", Fate::Needless, "the gate keeps packets from a machine without the lease, without a firewall's rule"),
    ("nftables_", Fate::Needless, "the gate keeps packets from a machine without the lease, without a firewall's rule"),
    ("vrrp_", Fate::Needless, VRRP),
    ("authentication", Fate::Needless, VRRP),
    ("auth_type", Fate::Needless, VRRP),
    ("auth_pass", Fate::Needless, VRRP),
    ("advert_int", Fate::Needless, "`profile` of [cluster]: a death is noticed after 66 ms by default"),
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
    ("no_accept", Fate::Changed, "the owner accepts all packets: a firewall keeps out what shall not reach it"),
    ("vmac_xmit_base", Fate::Needless, "no device is added for the address"),
    ("vmac_", Fate::Needless, "no device is added for the address"),
    ("use_ipvlan", Fate::Changed, "the addresses stand on the device itself"),
    (
        "dont_track_primary",
        Fate::Changed,
        "a front that is down gives up what is there, whatever device the heartbeats take",
    ),
    ("linkbeat_", Fate::Needless, "the kernel tells of links"),
    ("linkbeat_interfaces", Fate::Needless, "the kernel tells of links"),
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
    ("debug", Fate::Needless, "`BATON_LOG=debug` logs more"),
    ("log_", Fate::Needless, "`BATON_LOG=debug` logs more"),
    ("enable_script_security", Fate::Needless, "programs are refused that others than root may change"),
    ("script_security", Fate::Needless, "programs are refused that others than root may change"),
    ("dynamic_interfaces", Fate::Needless, "devices may come and go"),
    ("disable_local_igmp", Fate::Needless, VRRP),
    ("default_interface", Fate::Needless, "each address names its device"),
    ("process_names", Fate::Needless, REALTIME),
    ("bfd_", Fate::Needless, REALTIME),
    (
        "bfd_instance",
        Fate::Left,
        "the backplane's heartbeats notice a dead machine sooner; for another one add a [[group.track]] with `ping`",
    ),
    (
        "track_bfd",
        Fate::Left,
        "the backplane's heartbeats notice a dead machine sooner; for another one add a [[group.track]] with `ping`",
    ),
    ("net_namespace", Fate::Left, "start the agent in the namespace: `ip netns exec NAME baton agent`"),
    ("instance", Fate::Needless, "two clusters on a machine differ by `run_dir` and `data_dir` of [this]"),
    ("use_pid_dir", Fate::Needless, "`run_dir` of [this]"),
    ("tmp_config_directory", Fate::Needless, "nothing of the kind is written"),
    ("child_wait_time", Fate::Needless, "each resource has a `stop_timeout`"),
    ("shutdown_script", Fate::Left, "a [[group.resource]] of `kind = \"script\"` is stopped with its group"),
    ("startup_script", Fate::Left, "a [[group.resource]] of `kind = \"script\"` is started with its group"),
    ("reload_", Fate::Needless, "`systemctl reload baton` keeps what serves"),
    ("config_save_dir", Fate::Needless, "keep the file in version control"),
    ("process_monitor_rcv_bufs", Fate::Needless, REALTIME),
    ("umask", Fate::Needless, "the systemd unit has it"),
    ("random_seed", Fate::Needless, VRRP),
    ("rs_init_notifies", Fate::Left, IPVS),
    ("sync_group_tracking_weight", Fate::Needless, "checks count for the whole group"),
    ("global_tracking", Fate::Needless, "checks count for the whole group"),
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
            let text = format!("`{keyword}` is not known: see in keepalived.conf(5) whether it matters");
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
