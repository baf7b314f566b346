# Prometheus recording and alerting rules for Baton. The Grafana dashboard (grafana.json) needs them too.
# Setup: docs/operations/prometheus.md. What to do about each alert: docs/troubleshooting/alerts.md.
#
# A cluster is identified by two labels: `cluster_name`, the name in baton.toml, and `cluster`, an optional target
# label. Keep all rules in one group, so that they are evaluated in this order.
groups:
  - name: baton
    rules:
      # One series per target, with the value 1. The other rules join it to get `cluster_name`. In order of preference:
      # 1. The target has a `cluster` label, so Prometheus renamed the agent's label to `exported_cluster`.
      # 2. The agent's label is unchanged. The join with baton_quorum restores the labels of the target.
      # 3. The target is down and keeps its last known name.
      # 4. The target has never been scraped, so its cluster is unknown.
      - record: baton:member:info
        expr: |
          topk by (job, instance, cluster) (1, group by (job, instance, cluster, cluster_name) (
            label_replace(baton_build_info{exported_cluster!=""}, "cluster_name", "$1", "exported_cluster", "(.*)")
            or on (job, instance, cluster)
            baton_quorum * on (job, instance) group_left (cluster_name) group by (job, instance, cluster_name) (
              label_replace(baton_build_info{exported_cluster=""}, "cluster_name", "$1", "cluster", "(.*)")
            )
            or on (job, instance, cluster)
            (last_over_time(baton:member:info{cluster_name!=""}[1h]) and on (job, instance, cluster) up)
            or on (job, instance, cluster)
            up{job="baton"}
          ))

      - record: baton:group:serving_nodes
        expr: |
          sum by (cluster, cluster_name, group) (
            baton_group_serving
              * on (job, instance, cluster) group_left (cluster_name) baton:member:info
          )

      - record: baton:group:owned
        expr: |
          max by (cluster, cluster_name, group) (
            baton_group_owned
              * on (job, instance, cluster) group_left (cluster_name) baton:member:info
          )

      - record: baton:group:stopped
        expr: |
          max by (cluster, cluster_name, group) (
            baton_group_stopped
              * on (job, instance, cluster) group_left (cluster_name) baton:member:info
          )

      # 0 is OK, 1 is DEGRADED and 2 is DOWN. An isolated member reports DOWN while the majority keeps serving, so
      # DOWN counts only if it comes from a member that has quorum.
      - record: baton:cluster:health
        expr: |
          2 * group by (cluster, cluster_name) (
            (baton:group:serving_nodes == 0 unless baton:group:stopped == 1)
            or (baton_health{level="down"} == 1 and on (job, instance, cluster) baton_quorum == 1)
              * on (job, instance, cluster) group_left (cluster_name) baton:member:info
            or max by (cluster, cluster_name) (
              up * on (job, instance, cluster) group_left (cluster_name) baton:member:info{cluster_name!=""}
            ) == 0
          )
          or group by (cluster, cluster_name) (
            (baton_health{level="ok"} == 0 or baton_quorum == 0 or baton_peer_alive == 0 or up == 0)
              * on (job, instance, cluster) group_left (cluster_name) baton:member:info{cluster_name!=""}
          )
          or 0 * group by (cluster, cluster_name) (baton:member:info{cluster_name!=""})

      - alert: BatonClusterDown
        expr: baton:cluster:health == 2
        for: 15s
        labels: {severity: critical}
        annotations:
          summary: "Cluster {{ $labels.cluster_name }} is down"
          description: >-
            At least one group is not being served, or Prometheus cannot reach any agent of the cluster. Run `baton
            status` on each member.
          runbook_url: docs/troubleshooting/alerts.md#batonclusterdown

      - alert: BatonNoTargets
        expr: absent(baton:member:info)
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "Prometheus has no Baton targets"
          description: "No other Baton alert can fire. Check the scrape configuration and service discovery."
          runbook_url: docs/troubleshooting/alerts.md#batonnotargets

      - alert: BatonAgentDown
        expr: |
          (up == 0)
            * on (job, instance, cluster) group_left (cluster_name) baton:member:info
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "Baton agent on {{ $labels.instance }} is unreachable"
          description: >-
            Prometheus cannot scrape the agent, so the cluster may have lost a member. Run `systemctl status baton`
            on that machine.
          runbook_url: docs/troubleshooting/alerts.md#batonagentdown

      - alert: BatonNoQuorum
        expr: |
          (baton_quorum == 0)
            * on (job, instance, cluster) group_left (cluster_name) baton:member:info
        for: 5s
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has no quorum"
          description: >-
            The member cannot reach a majority of cluster {{ $labels.cluster_name }}, or knows no leader. It cannot
            take part in a failover, and without a majority it serves nothing. Run `baton status` on each member.
          runbook_url: docs/troubleshooting/alerts.md#batonnoquorum

      - alert: BatonGroupNotOwned
        expr: baton:group:owned == 0 unless baton:group:stopped == 1
        for: 5s
        labels: {severity: critical}
        annotations:
          summary: "Group {{ $labels.group }} in cluster {{ $labels.cluster_name }} has no owner"
          description: >-
            The VIPs of the group are down. Run `baton explain {{ $labels.group }}` to see why no node is eligible.
          runbook_url: docs/troubleshooting/alerts.md#batongroupnotowned

      - alert: BatonGroupNotServed
        expr: |
          (baton:group:serving_nodes == 0 unless baton:group:stopped == 1)
          or group by (cluster, cluster_name, group) (
            (
              baton_group_state{state=~"starting|failed|blocked|unreachable"}
              and on (job, instance, cluster, group) baton_group_serving == 1
            )
              * on (job, instance, cluster) group_left (cluster_name) baton:member:info
          )
        for: 10s
        labels: {severity: critical}
        annotations:
          summary: "Group {{ $labels.group }} in cluster {{ $labels.cluster_name }} is not being served"
          description: >-
            The group has no owner, or its owner has no lease or could not start it. Run `baton explain
            {{ $labels.group }}`.
          runbook_url: docs/troubleshooting/alerts.md#batongroupnotserved

      - alert: BatonAddressConflict
        expr: |
          (increase(baton_address_conflicts_total[5m]) > 0)
            * on (job, instance, cluster) group_left (cluster_name) baton:member:info
        labels: {severity: critical}
        annotations:
          summary: >-
            Another machine is using a VIP of group {{ $labels.group }} in cluster {{ $labels.cluster_name }}
          description: >-
            Client traffic may reach the wrong machine. Run `baton status` on {{ $labels.instance }} to see its MAC
            address.
          runbook_url: docs/troubleshooting/alerts.md#batonaddressconflict

      - alert: BatonGroupUnseen
        expr: |
          (baton_group_unseen == 1)
            * on (job, instance, cluster) group_left (cluster_name) baton:member:info
        for: 5s
        labels: {severity: critical}
        annotations:
          summary: >-
            The VIPs of group {{ $labels.group }} in cluster {{ $labels.cluster_name }} failed the reachability
            probe
          description: >-
            The owner did not respond to a probe from another member, or a second machine also responded. Check the
            client-facing interface and switch port of {{ $labels.instance }}, and run `baton status` there.
          runbook_url: docs/troubleshooting/alerts.md#batongroupunseen

      - alert: BatonOneFailureFromOutage
        expr: |
          max by (cluster, cluster_name, group) (
            baton_group_at_risk
              * on (job, instance, cluster) group_left (cluster_name) baton:member:info
          ) == 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "Group {{ $labels.group }} in cluster {{ $labels.cluster_name }} has no redundancy"
          description: >-
            The group is running, but one more failure would stop or degrade it. Run `baton status` to see which
            member or link is missing.
          runbook_url: docs/troubleshooting/alerts.md#batononefailurefromoutage

      - alert: BatonGroupBlocked
        expr: |
          (baton_group_blocked == 1)
            * on (job, instance, cluster) group_left (cluster_name) baton:member:info
        for: 5s
        labels: {severity: critical}
        annotations:
          summary: "Group {{ $labels.group }} is blocked on {{ $labels.instance }}"
          description: >-
            A resource failed to stop. The group cannot start elsewhere until the resource has stopped or the node
            is fenced. Run `baton group show {{ $labels.group }}` on that node.
          runbook_url: docs/troubleshooting/alerts.md#batongroupblocked

      - alert: BatonNodeProblem
        expr: |
          (baton_problem == 1)
            * on (job, instance, cluster) group_left (cluster_name) baton:member:info
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has the problem {{ $labels.code }}"
          description: Run `baton status` on any member for the cause and the next step.
          runbook_url: docs/troubleshooting/alerts.md#batonnodeproblem

      - alert: BatonFenceDeviceUnusable
        expr: |
          (baton_fence_device_usable == 0)
            * on (job, instance, cluster) group_left (cluster_name) baton:member:info
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot use fence device {{ $labels.device }}"
          description: >-
            If the node that this device controls fails now, groups that require fencing will not fail over. Run
            `baton fence test {{ $labels.device }}` on {{ $labels.instance }}.
          runbook_url: docs/troubleshooting/alerts.md#batonfencedeviceunusable

      # The series appears with the first event, which increase() does not count.
      - alert: BatonSplitBrain
        expr: |
          (increase(baton_events_total{event="split_brain"}[15m]) > 0
            or (baton_events_total{event="split_brain"} unless baton_events_total{event="split_brain"} offset 15m))
            * on (job, instance, cluster) group_left (cluster_name) baton:member:info
        labels: {severity: critical}
        annotations:
          summary: "Both nodes of cluster {{ $labels.cluster_name }} have run alone"
          description: >-
            The nodes lost contact, but both reached a probe target. One owner remains. Run `baton events`, and find
            out why no packet passed between them.
          runbook_url: docs/troubleshooting/alerts.md#batonsplitbrain

      - alert: BatonNodeCutOff
        expr: |
          (max by (job, instance, cluster) (baton_group_unreachable) == 1)
            * on (job, instance, cluster) group_left (cluster_name) baton:member:info
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "Clients cannot reach {{ $labels.instance }}"
          description: >-
            The node's client network, routing daemon or cloud credentials do not work. Run `baton status` for the
            evidence.
          runbook_url: docs/troubleshooting/alerts.md#batonnodecutoff

      - alert: BatonAnnouncementUnverified
        expr: |
          (baton_group_announcement_unverified == 1)
            * on (job, instance, cluster) group_left (cluster_name) baton:member:info
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "The announcement of {{ $labels.group }} cannot be verified"
          description: >-
            The owner cannot confirm that its route or the cloud provider's assignment is in effect, and a failover may
            not reach clients. Run `baton status` on {{ $labels.instance }}.
          runbook_url: docs/troubleshooting/alerts.md#batonannouncementunverified

      - alert: BatonConfigurationDiffers
        expr: |
          (baton_peer_same_configuration == 0)
            * on (job, instance, cluster) group_left (cluster_name) baton:member:info
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "Configuration mismatch between {{ $labels.instance }} and {{ $labels.peer }}"
          description: >-
            Make baton.toml identical on all members, except for [this], and run `systemctl reload baton`. `baton
            status` shows which settings differ.
          runbook_url: docs/troubleshooting/alerts.md#batonconfigurationdiffers

      - alert: BatonResourceFailed
        expr: |
          (baton_resource_state{state="failed"} == 1)
            * on (job, instance, cluster) group_left (cluster_name) baton:member:info
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "Resource {{ $labels.group }}/{{ $labels.resource }} has failed on {{ $labels.instance }}"
          description: >-
            The resource is waiting to be restarted, or restarts are disabled. Run `baton group show
            {{ $labels.group }}` on that node to see the error.
          runbook_url: docs/troubleshooting/alerts.md#batonresourcefailed

      - alert: BatonMaintenance
        expr: |
          max by (cluster, cluster_name, scope, name) (
            baton_maintenance
              * on (job, instance, cluster) group_left (cluster_name) baton:member:info
          ) == 1
        for: 4h
        labels: {severity: warning}
        annotations:
          summary: "Maintenance mode has been on for 4 hours in cluster {{ $labels.cluster_name }}"
          description: >-
            Failover is disabled for {{ $labels.scope }} {{ or $labels.name $labels.cluster_name }}. When the work
            is done, run `baton maintenance off`.
          runbook_url: docs/troubleshooting/alerts.md#batonmaintenance

      - alert: BatonTwoOwners
        expr: baton:group:serving_nodes > 1
        for: 5s
        labels: {severity: critical}
        annotations:
          summary: >-
            More than one node reports serving group {{ $labels.group }} in cluster {{ $labels.cluster_name }}
          description: >-
            Scrapes taken before and after a move can cause this briefly. If it persists, run `baton report` on all
            members and report a bug.
          runbook_url: docs/troubleshooting/alerts.md#batontwoowners

      - alert: BatonLeaseNotEnforced
        expr: |
          (baton_lease_enforced == 0 and on (job, instance, cluster) baton_group_vips > 0
            unless on (job, instance, cluster) baton_is_arbiter == 1)
            * on (job, instance, cluster) group_left (cluster_name) baton:member:info
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "The lease on {{ $labels.instance }} is not enforced in the kernel"
          description: >-
            If the agent hangs while it owns a group, two nodes may respond on the same VIP. Check the agent log for
            BPF errors at startup.
          runbook_url: docs/troubleshooting/alerts.md#batonleasenotenforced

      - alert: BatonLeaseLapses
        expr: |
          (increase(baton_lease_lapses_total[10m]) > 0)
            * on (job, instance, cluster) group_left (cluster_name) baton:member:info
        labels: {severity: warning}
        annotations:
          summary: "The lease on {{ $labels.instance }} expired"
          description: >-
            Traffic to the groups on this node was interrupted. If `baton events` shows no failover and the node was
            not disconnected, the lease is too short for this machine or its network.
          runbook_url: docs/troubleshooting/alerts.md#batonleaselapses

      - alert: BatonPeerSilent
        expr: |
          (baton_peer_alive == 0)
            * on (job, instance, cluster) group_left (cluster_name) baton:member:info
        for: 30s
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} receives no heartbeats from {{ $labels.peer }}"
          description: >-
            A cluster of three members cannot tolerate another failure. Check the agent on {{ $labels.peer }} and
            the backplane.
          runbook_url: docs/troubleshooting/alerts.md#batonpeersilent

      - alert: BatonLinkLossy
        expr: |
          (
            rate(baton_heartbeats_lost_total[5m])
              / (rate(baton_heartbeats_lost_total[5m]) + rate(baton_heartbeats_received_total[5m])) > 0.01
          )
            * on (job, instance, cluster) group_left (cluster_name) baton:member:info
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: >-
            Backplane link {{ $labels.link }} from {{ $labels.peer }} to {{ $labels.instance }} is losing heartbeats
          description: >-
            More than 1% of the heartbeats are lost. Check the cable, the switch port and the interface counters
            (`ip -s link`).
          runbook_url: docs/troubleshooting/alerts.md#batonlinklossy

      - alert: BatonForged
        expr: |
          (increase(baton_datagrams_discarded_total{reason="forged"}[10m]) > 0)
            * on (job, instance, cluster) group_left (cluster_name) baton:member:info
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is receiving heartbeats with an invalid signature"
          description: >-
            The packets were dropped. A member has a different cluster key, or an unauthorized machine is sending to
            the heartbeat port.
          runbook_url: docs/troubleshooting/alerts.md#batonforged

      - alert: BatonFailover
        expr: |
          (increase(baton_failovers_total{cause=~"silent|no_lease|wedged|front_down|resource|restart"}[5m]) > 0)
            * on (job, instance, cluster) group_left (cluster_name) baton:member:info
        labels: {severity: info}
        annotations:
          summary: "Failover in cluster {{ $labels.cluster_name }} (cause: {{ $labels.cause }})"
          description: >-
            A group moved to another node after a failure in the last 5 minutes. Run `baton events` to see the cause
            and the downtime.
          runbook_url: docs/troubleshooting/alerts.md#batonfailover

      - alert: BatonFlapping
        expr: |
          # The second condition ignores a single event that moves many groups.
          (
            sum without (cause) (increase(baton_failovers_total{cause!="initial"}[15m])) > 6
            and sum without (cause) (changes(baton_failovers_total{cause!="initial"}[15m])) > 2
          )
            * on (job, instance, cluster) group_left (cluster_name) baton:member:info
        labels: {severity: warning}
        annotations:
          summary: "Groups in cluster {{ $labels.cluster_name }} are moving repeatedly"
          description: >-
            There were more than 6 failovers or switchovers in 15 minutes. Run `baton events` to see the cause of
            each.
          runbook_url: docs/troubleshooting/alerts.md#batonflapping

      - alert: BatonFalseAlarms
        expr: |
          (baton_false_alarms >= 3)
            * on (job, instance, cluster) group_left (cluster_name) baton:member:info
        labels: {severity: warning}
        annotations:
          summary: "Pauses cause repeated failovers in cluster {{ $labels.cluster_name }}"
          description: >-
            In {{ $value }} failovers of the last 24 hours, the owner was only paused or disconnected. `baton status`
            names the pauses, and the lease that would ride them out.
          runbook_url: docs/troubleshooting/alerts.md#batonfalsealarms
