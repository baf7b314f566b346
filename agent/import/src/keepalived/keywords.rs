//! Reports the keywords that have no translation.

use super::blocks::Statement;
use crate::report::{
    Outcome::{self, Changed, LeftOut, NotNeeded},
    Report,
};

/// The single-line keywords of a `vrrp_instance` that are translated.
const SETTINGS: &str = "state interface priority virtual_router_id nopreempt preempt preempt_delay use_vmac \
    unicast_src_ip mcast_src_ip dont_track_primary garp_master_refresh smtp_alert advert_int down_timer_adverts \
    vrrp_down_timer_adverts";

/// Lists of keywords without a translation, with their outcome and its explanation. A keyword that
/// ends in `_` is a prefix, and the first match applies.
const KNOWN: &[(&str, Outcome, &str)] = &[
    (
        "authentication auth_type auth_pass mcast_dst_ip unicast_ttl unicast_fault_no_ check_unicast_src version \
         native_ipv6 skip_check_adv_addr higher_prio_send_advert lower_prio_no_advert old_unicast_checksum \
         kernel_rx_buf_size thread_timer_expired disable_local_igmp random_seed vrrp_version vrrp_mcast_ \
         vrrp_skip_check_adv_addr vrrp_check_unicast_src vrrp_higher_prio_send_advert vrrp_lower_prio_no_advert \
         vrrp_rx_bufs_ vrrp_netlink_ garp_lower_prio_ vrrp_garp_lower_prio_ v3_checksum_as_v2",
        NotNeeded,
        "Baton does not use VRRP; it sends signed heartbeats over the backplane",
    ),
    ("router_id lvs_id", NotNeeded, "members are identified by their name in [[voter]]"),
    (
        "garp_ gna_ vrrp_garp_ vrrp_gna_ vrrp_min_garp",
        Changed,
        "a new owner sends five gratuitous ARPs in five seconds as the ARP budget allows, then one per `announce_interval`",
    ),
    (
        "notify_fifo notify_fifo_ vrrp_notify_ fifo_write_vrrp_states_on_reload",
        LeftOut,
        "use `baton events --follow` to print every change, or [[group.notify]] to run a script",
    ),
    (
        "vrrp_rt_priority vrrp_rlimit_ vrrp_no_swap vrrp_priority max_auto_priority min_auto_priority_delay \
         process_monitor_rcv_bufs process_monitor_rcv_bufs_force",
        NotNeeded,
        "covered by `realtime` in [this], which is enabled by default",
    ),
    ("vrrp_cpu_affinity umask", LeftOut, "set it in the systemd unit"),
    ("vrrp_startup_delay", LeftOut, "a node is eligible as soon as it has a lease; delay the systemd unit instead"),
    (
        "vrrp_iptables vrrp_ipsets vrrp_nftables iptables nftables nftables_ namespace_with_ipsets",
        NotNeeded,
        "the eBPF gate drops packets on a node without a lease, so no firewall rule is needed",
    ),
    ("accept", NotNeeded, "the owner accepts all packets"),
    (
        "no_accept vrrp_strict strict_mode",
        Changed,
        "the owner accepts packets addressed to the VIPs; use a firewall to block unwanted traffic",
    ),
    ("vmac_", NotNeeded, "Baton does not create an interface for the MAC address"),
    ("use_vmac_addr", Changed, "all VIPs of a group share its `virtual_mac`, if it has one"),
    ("use_ipvlan", Changed, "the VIPs are assigned directly to the interface"),
    ("promote_secondaries", NotNeeded, "VIPs are host addresses, so none is secondary"),
    ("track_src_ip", LeftOut, "the group does not fail over when this address is removed"),
    ("vrf", LeftOut, "Baton does not bind its heartbeats to a VRF"),
    ("linkbeat_", NotNeeded, "Baton receives link state changes from the kernel"),
    (
        "lvs_sync_daemon lvs_sync_daemon_interface",
        LeftOut,
        "IPVS connections are not synchronized; start both daemons on every node with `ipvsadm --start-daemon`",
    ),
    (
        "static_ track_group",
        LeftOut,
        "this does not depend on the owner; move it to the system's network configuration",
    ),
    (
        "snmp_ enable_snmp_ enable_traps enable_dbus dbus_",
        LeftOut,
        "Baton has no SNMP or D-Bus interface; use `baton status`, `baton events` and Prometheus",
    ),
    ("debug log_", NotNeeded, "set `BATON_LOG=debug` for more detailed logs"),
    (
        "enable_script_security script_security",
        NotNeeded,
        "Baton always refuses scripts that users other than root can modify",
    ),
    ("dynamic_interfaces", Changed, "the client-facing interfaces must exist when the agent starts"),
    (
        "bfd_instance track_bfd",
        LeftOut,
        "the backplane heartbeats detect a failed member sooner; to monitor another host, add a [[group.track]] with \
         `ping`",
    ),
    (
        "bfd_ process_name process_names vrrp_process_name use_pid_dir tmp_config_directory child_wait_time \
         config_save_dir data_use_instance instance",
        NotNeeded,
        "this concerns only keepalived's own processes and files",
    ),
    ("net_namespace net_namespace_", LeftOut, "start the agent in the namespace with `ip netns exec NAME baton agent`"),
    (
        "startup_script startup_script_timeout shutdown_script shutdown_script_timeout",
        LeftOut,
        "run the script from the systemd unit, with `ExecStartPre=` or `ExecStopPost=`",
    ),
    ("reload_", NotNeeded, "`systemctl reload baton` reloads without interrupting service"),
    (
        "notification_email notification_email_from smtp_ real_server virtual_server delay_loop lb_ advert_int",
        LeftOut,
        "keepalived does not accept this keyword here either; check the braces above it",
    ),
];

/// Returns whether `word` starts a keepalived.conf statement.
pub(super) fn is_known(word: &str) -> bool {
    [SETTINGS]
        .into_iter()
        .chain(KNOWN.iter().map(|(list, ..)| *list))
        .flat_map(str::split_whitespace)
        .any(|k| k == word)
}

/// Reports a statement that has no translation, including its block.
pub(super) fn report_keyword(statement: &Statement, report: &mut Report) {
    let keyword = statement.keyword();
    let matches = |known: &str| known == keyword || known.ends_with('_') && keyword.starts_with(known);
    match KNOWN.iter().find(|(list, ..)| list.split_whitespace().any(matches)) {
        Some((_, Changed | LeftOut, _)) if is_disabled(statement) => {
            statement.report_block(NotNeeded, "this value has no effect", report);
        }
        Some((_, outcome, text)) => statement.report_block(*outcome, text, report),
        None => {
            let text = format!("unknown keyword `{keyword}`; see keepalived.conf(5) to decide whether you need it");
            statement.report_block(LeftOut, &text, report);
        }
    }
}

/// Returns whether a statement only turns its feature off.
fn is_disabled(statement: &Statement) -> bool {
    let is_delay = ["_interval", "vrrp_startup_delay"].iter().any(|end| statement.keyword().ends_with(end));
    statement.word_count() == 2 && (!statement.is_enabled() || is_delay && statement.word(1) == "0")
}
