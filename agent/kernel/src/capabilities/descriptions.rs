//! What operators read about each capability.

use super::{Capabilities, Capability};
use crate::Enforcement;

#[derive(Clone, Copy, Debug)]
pub struct Description {
    pub name: &'static str,
    /// What happens without the capability.
    pub loss: &'static str,
    /// How to get it. This is empty if the loss is too small for a warning.
    pub remedy: &'static str,
}

impl Capabilities {
    pub fn describe(&self, capability: Capability) -> Description {
        match capability {
            Capability::BootClock => Description {
                name: "time namespace",
                loss: "the agent and the kernel would disagree about the end of a lease",
                remedy: "start the agent outside the time namespace",
            },
            Capability::Addresses => Description {
                name: "network administration",
                loss: "the agent cannot add a VIP",
                remedy: "run it as root with CAP_NET_ADMIN",
            },
            Capability::PacketSockets => Description {
                name: "packet sockets",
                loss: "the agent cannot announce a VIP",
                remedy: "grant CAP_NET_RAW, on a kernel with CONFIG_PACKET",
            },
            Capability::Bpf if self.could_use_bpf => {
                Description { name: "eBPF", loss: self.loss_without_bpf(), remedy: "run `systemctl restart baton`" }
            }
            Capability::Bpf => Description {
                name: "eBPF",
                loss: self.loss_without_bpf(),
                remedy: "remove the cause and restart the agent; eBPF needs Linux 5.10 and CAP_SYS_ADMIN, and is never \
                         available in an unprivileged LXC guest",
            },
            Capability::Nftables => Description {
                name: "nftables",
                loss: "nothing would stop a node whose agent hangs",
                remedy: "load the modules nf_tables and nft_fib_inet on the host (Linux 5.4 or later), or accept two \
                         owners with `unenforced_lease = true`",
            },
            Capability::AtomicExchange => Description {
                name: "heartbeats in eBPF",
                loss: "the agent answers heartbeats itself, and a move breaks open connections",
                remedy: "use Linux 5.12 or later, or 5.18 on arm64",
            },
            Capability::Tcx => Description { name: "TCX", loss: "the programs are attached as tc filters", remedy: "" },
            Capability::Xdp => {
                Description { name: "heartbeats in XDP", loss: "`hook = \"xdp\"` uses tc instead", remedy: "" }
            }
            Capability::Tunnel => Description {
                name: "/dev/net/tun",
                loss: "a move keeps connections only if the nodes are neighbors on an unfiltered link",
                remedy: "",
            },
            Capability::Realtime => Description {
                name: "real-time scheduling",
                loss: "the agent has no real-time priority, so heavy load can cause a needless failover",
                remedy: "grant CAP_SYS_NICE and, with cgroup v1, a `cpu.rt_runtime_us`; or set `realtime = false` and \
                         use a longer lease",
            },
            Capability::LockedMemory => Description {
                name: "locked memory",
                loss: "paging can delay the agent",
                remedy: "grant CAP_IPC_LOCK or LimitMEMLOCK=infinity, or set `realtime = false`",
            },
            Capability::Pidfd => Description {
                name: "pidfd_open",
                loss: "the exit of a service can be noticed up to 20 ms later",
                remedy: "",
            },
            Capability::SocketList => Description {
                name: "listing sockets",
                loss: "the agent cannot count or reset connections",
                remedy: "load the module tcp_diag",
            },
            Capability::SocketReset => Description {
                name: "closing sockets",
                loss: "a previous owner keeps its sockets until they time out",
                remedy: "use a kernel with CONFIG_INET_DIAG_DESTROY",
            },
        }
    }

    fn loss_without_bpf(&self) -> &'static str {
        if !self.is_node {
            "the agent answers heartbeats itself"
        } else if self.enforcement() == Enforcement::Nftables {
            "nftables enforces the lease instead of eBPF, so there is no connection draining, no grace period and \
             no `virtual_mac`"
        } else {
            "the kernel enforces the lease only with either eBPF or nftables"
        }
    }
}
