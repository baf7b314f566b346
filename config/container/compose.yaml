# A Baton member in a container. docs/how-to/containers.md explains the settings.
services:
  baton:
    image: localhost/baton:0.5.0
    network_mode: host
    cap_add:
      - NET_ADMIN
      - NET_RAW
      # Without this capability, nftables replaces eBPF, and a move breaks open connections.
      - SYS_ADMIN
      - SYS_NICE
      - IPC_LOCK
    # The default profiles forbid mounting the BPF filesystem and loading programs.
    security_opt:
      - apparmor=unconfined
      - label=disable
    volumes:
      - ./config:/etc/baton
      - ./data:/var/lib/baton
      # Lets the agent track the connections of the host's services without polling.
      - /sys/fs/cgroup:/sys/fs/cgroup:ro
    init: true
    # At boot, Podman starts only the containers with this policy.
    restart: always
    # The agent drains connections for up to `shutdown_drain_timeout`.
    stop_grace_period: 30s
