# Prometheus alerts for Baton. Each says what is at stake and where to look.
groups:
  - name: baton
    rules:
      - alert: BatonAgentDown
        expr: up{job="baton"} == 0
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "No Baton agent answers on {{ $labels.instance }}"
          description: "The cluster has one voter less. See `systemctl status baton` there."

      - alert: BatonNoQuorum
        expr: baton_quorum == 0
        for: 5s
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} sees no quorum"
          description: "It hears too few voters, or knows no leader. Nothing moves on that side, and in the first case nothing is served there. See `baton status`."

      - alert: BatonGroupNotOwned
        expr: max by (group) (baton_group_owned) == 0 unless max by (group) (baton_group_stopped) == 1
        for: 5s
        labels: {severity: critical}
        annotations:
          summary: "The group {{ $labels.group }} has no owner"
          description: "Its VIPs are down. `baton status` says why."

      - alert: BatonGroupNotServed
        expr: max by (group) (baton_group_serving) == 0 unless max by (group) (baton_group_stopped) == 1
        for: 10s
        labels: {severity: critical}
        annotations:
          summary: "No node serves the group {{ $labels.group }}"
          description: "Its owner, if it has one, holds no lease or could not start it. See `baton status` on the owner."

      - alert: BatonAddressConflict
        expr: increase(baton_address_conflicts_total[5m]) > 0
        labels: {severity: critical}
        annotations:
          summary: "Another machine claims a VIP of {{ $labels.group }}"
          description: "Clients may be led to it. `baton status` on {{ $labels.instance }} has its Ethernet address."

      - alert: BatonGroupUnseen
        expr: baton_group_unseen == 1
        for: 5s
        labels: {severity: critical}
        annotations:
          summary: "The owner of {{ $labels.group }} does not answer for its VIPs"
          description: "Another machine asked on the front. See the front link and its switch; `baton status` on {{ $labels.instance }} says who answers instead."

      - alert: BatonOneFailureFromOutage
        expr: max by (group) (baton_group_at_risk) == 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "One more failure would stop {{ $labels.group }}"
          description: "It runs, but a voter, a second node or a second backplane is missing. `baton status` names the machine or link, and what to do."

      - alert: BatonGroupBlocked
        expr: baton_group_blocked == 1
        for: 5s
        labels: {severity: critical}
        annotations:
          summary: "The group {{ $labels.group }} is blocked on {{ $labels.instance }}"
          description: "A resource of it cannot be stopped, so nothing of the group runs anywhere, and it is started elsewhere only once that node has stopped it or is fenced. `baton group show {{ $labels.group }}` there says why; docs/troubleshooting/messages.md says what to do."

      - alert: BatonFenceDeviceUnusable
        expr: baton_fence_device_usable == 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot use the fence device {{ $labels.device }}"
          description: "If its node dies now, groups on shared storage wait. `baton fence test {{ $labels.device }}` there says why."

      - alert: BatonConfigurationDiffers
        expr: baton_peer_same_configuration == 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "The configurations of {{ $labels.instance }} and {{ $labels.peer }} differ"
          description: "Make the files equal but for [this]; `baton status` says in what they differ. Until then whoever differs from most takes on nothing new."

      - alert: BatonResourceFailed
        expr: baton_resource_state{state="failed"} == 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.resource }} of {{ $labels.group }} has failed on {{ $labels.instance }}"
          description: "It waits to be started again, or somebody switched that off. `baton group show {{ $labels.group }}` there has the error."

      - alert: BatonMaintenance
        expr: max by (scope, name) (baton_maintenance) == 1
        for: 4h
        labels: {severity: warning}
        annotations:
          summary: "Maintenance ({{ $labels.scope }} {{ $labels.name }}) has lasted for 4 hours"
          description: "Nothing of it fails over meanwhile. `baton maintenance off` ends it."

      - alert: BatonTwoOwners
        expr: sum by (group) (baton_group_serving) > 1
        for: 5s
        labels: {severity: critical}
        annotations:
          summary: "Several nodes say that they serve {{ $labels.group }}"
          description: "The lease rules this out; scrapes that are seconds apart around a move do not. If it lasts, keep `baton status --json` and `baton events --json` of all nodes, and report it."

      - alert: BatonLeaseNotEnforced
        expr: baton_lease_enforced == 0 and on (instance) max by (instance) (baton_group_vips) > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "The lease of {{ $labels.instance }} is not enforced in the kernel"
          description: "If its agent hangs while it owns a group, two nodes may answer. See the log of its start. An arbiter without BPF needs none: silence this there."

      - alert: BatonLeaseLapses
        expr: increase(baton_lease_lapses_total[10m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "The lease of {{ $labels.instance }} lapsed"
          description: "If `baton events` has no failover then and it was not cut off, the lease is too short for this machine or its network: clients of its groups saw a gap. Compare baton_heartbeat_interarrival_seconds and baton_pulse_lateness_max_seconds."

      - alert: BatonPeerSilent
        expr: baton_peer_alive == 0
        for: 30s
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} does not hear {{ $labels.peer }}"
          description: "One failure from an outage, if the cluster has three voters."

      - alert: BatonLinkLossy
        expr: |
          rate(baton_heartbeats_lost_total[5m])
            / (rate(baton_heartbeats_lost_total[5m]) + rate(baton_heartbeats_received_total[5m])) > 0.01
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Link {{ $labels.link }} between {{ $labels.instance }} and {{ $labels.peer }} loses more than 1 % of the heartbeats"
          description: "Look at the cable, the switch port and the counters of the device."

      - alert: BatonForged
        expr: increase(baton_datagrams_discarded_total{reason="forged"}[10m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "Datagrams with a wrong signature reach the heartbeat port of {{ $labels.instance }}"
          description: "A machine with another cluster key, or somebody who has no business on the backplane."

      - alert: BatonFailover
        expr: increase(baton_failovers_total{cause=~"silent|no_lease|wedged|front_down|resource|restart"}[5m]) > 0
        labels: {severity: info}
        annotations:
          summary: "A failover happened ({{ $labels.cause }})"
          description: "`baton events` has its time line."

      - alert: BatonFlapping
        expr: sum by (instance) (increase(baton_failovers_total[15m])) > 6
        labels: {severity: warning}
        annotations:
          summary: "Groups change hands again and again"
          description: "More than 6 changes of owner in 15 minutes. `baton events` says why each happened."
