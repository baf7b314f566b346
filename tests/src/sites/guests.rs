//! The traits that need drivers which the test machine's kernel may lack.

use std::path::Path;

use anyhow::Result;
use baton_host::realtime::HEARTBEAT_PRIORITY;

use super::{Trait, gateway};
use crate::{
    baton::Baton,
    topology::Lab,
    vm::{cluster::Cluster, image::Image, kernel::Kernel},
};

/// Takes the carrier from the active port of a node's bond.
pub(super) const LOSE_PORT: &str =
    "/usr/bin/ip -n switch link set to-$(cat /sys/class/net/*/bonding/active_slave) down";
const OVS_SCHEMA: &str = "/usr/share/openvswitch/vswitch.ovsschema";

/// The real-time priority of the threads that deliver packets. On a slow emulated CPU, the agent's real-time
/// threads would otherwise starve them, and the lost heartbeats would give the agent even more work.
const PACKET_PRIORITY: i32 = HEARTBEAT_PRIORITY + 10;

/// Frees the name and the addresses of the client card for an interface above it.
const RELEASE_CARD: &str = "ip address flush dev front0
    ip link set front0 down
    ip link set front0 name card address 02:00:00:01:03:0$ID
    ip link set card up\n";

/// The test machine can neither tag frames nor take a guest's carrier, so the bond's switch is in the guest.
const BOND: &str = "ip netns add switch
    ip link set card netns switch
    ip -n switch link add trunk up type bridge
    ip link add $BOND address 02:00:00:00:00:0$ID type bond mode active-backup miimon 100
    for port in port1 port2; do
        ip link add $port type veth peer name to-$port netns switch
        ip -n switch link set to-$port master trunk up
        ip link set $port master $BOND
    done
    ip link set $BOND up\n";

const BRIDGE_ON_VLAN: &str = "ip -n switch link add untagged up type bridge
    ip -n switch link add trunk.10 link trunk master untagged up type vlan id 10
    ip -n switch link set card master untagged up
    ip link add front0 type bridge
    ip link add bond1.10 link bond1 master front0 up type vlan id 10\n";

/// The kernel and the init of the guests.
#[derive(Clone, Copy, Debug)]
pub struct Software<'a> {
    pub kernel: &'a Kernel,
    pub init: &'a Path,
}

/// Makes the VLAN a link of the nodes. It is the preferred one, unless the arbiter has to omit it.
pub(super) fn add_vlan_links(lab: &mut Lab) {
    if lab.has(Trait::Vlan) {
        for node in &mut lab.nodes {
            node.backplane.insert(usize::from(lab.spec.arbiter), [10, 77, 0, node.id].into());
        }
    }
}

pub(super) fn cluster(lab: &Lab, baton: Baton, software: Software<'_>) -> Result<Cluster> {
    let mut image = Image::new(software.kernel, software.init)?;
    image.modules(&["crc32c_generic", "ext4", "e1000e", "vmxnet3", "8021q", "bonding", "bridge", "veth", "vrf"]);
    image.program("chrt")?;
    // The shell has a built-in `ip` with fewer features.
    let mut script = String::from("ip() { /usr/bin/ip \"$@\"; }\nID=${NODE#lb}\nmkdir -p /var/run\n");
    script += &format!("chrt --fifo --pid {PACKET_PRIORITY} $(pidof ksoftirqd/0)\n");
    for one in &lab.spec.traits {
        script += &match one {
            Trait::Vlan => {
                "ip link add bp0 link front0 up type vlan id 10\nip address add 10.77.0.$ID/24 dev bp0\n".into()
            }
            Trait::Bond => format!("{RELEASE_CARD}BOND=front0\n{BOND}ip -n switch link set card master trunk up\n"),
            Trait::BridgeOnVlanOnBond => format!("{RELEASE_CARD}BOND=bond1\n{BOND}{BRIDGE_ON_VLAN}"),
            Trait::Vrf => "ip link add clients up type vrf table 10\nip link set front0 master clients\n\
                           VRF='vrf clients'\necho 1 >/proc/sys/net/ipv4/tcp_l3mdev_accept\n"
                .into(),
            Trait::OpenVswitch => add_open_vswitch(&mut image)?,
            _ => String::new(),
        };
    }
    script += &format!(
        "ip link set front0 address 02:00:00:00:00:0$ID up
        ip address replace 192.0.2.$ID/24 dev front0
        ip route add default via {} $VRF
        setsid /init site-service $((ID - 1)) </dev/null >/dev/null 2>&1 &\n",
        gateway::IPV4
    );
    Ok(Cluster::new(baton, image)?.with_setup_script(&script))
}

fn add_open_vswitch(image: &mut Image) -> Result<String> {
    // Open vSwitch loads connection tracking, which the agent then reads through netlink.
    image.modules(&["openvswitch", "nf_conntrack_netlink"]).file(OVS_SCHEMA, Path::new(OVS_SCHEMA), 0o644);
    for program in ["ovsdb-tool", "ovsdb-server", "ovs-vswitchd", "ovs-vsctl"] {
        image.program(program)?;
    }
    Ok(format!(
        "{RELEASE_CARD}export OVS_RUNDIR=/run OVS_DBDIR=/run
        ovsdb-tool create
        ovsdb-server --remote=punix:/run/db.sock --detach
        ovs-vsctl --no-wait init
        # During the first 10 s after a boot, version 3.1 starts no thread for packets.
        sleep 10
        chrt --fifo {PACKET_PRIORITY} ovs-vswitchd --detach
        ovs-vsctl add-br front0 -- set bridge front0 other-config:hwaddr=02:00:00:00:00:0$ID -- add-port front0 card\n"
    ))
}
