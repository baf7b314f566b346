//! The lab: clusters of network namespaces for tests, demo and benches.
//!
//! One call ([`topology::Lab::new`]) makes the networks, the machines and the clients of a cluster; dropping it removes
//! them. Faults ([`topology::Lab::wires`], [`process::Proc`]), observers ([`probe`], [`wire`], [`addresses`], [`stall`])
//! and the systems under test ([`system::System`]) all work on such a lab, so that Baton and its peers meet the same
//! faults and the same eyes.

pub mod addresses;
pub mod baton;
pub mod booted;
pub mod burn;
pub mod ceph;
pub mod chaos;
pub mod disk;
pub mod faults;
pub mod force;
pub mod freeze;
pub mod garbage;
pub mod gates;
pub mod haproxy;
pub mod home;
pub mod http;
pub mod ipmi;
pub mod keepalived;
pub mod load;
pub mod lock;
pub mod managed;
pub mod many_groups;
pub mod metrics;
pub mod netns;
pub mod oracle;
pub mod overlap;
pub mod pacemaker;
pub mod packet;
pub mod periodic;
pub mod postgresql;
pub mod power;
pub mod probe;
pub mod process;
pub mod realtime;
pub mod records;
pub mod redfish;
pub mod replay;
pub mod responder;
pub mod safety;
pub mod saturation;
pub mod scene;
pub mod soak;
pub mod spread;
pub mod stall;
pub mod stranger;
pub mod system;
pub mod terminal;
pub mod topology;
pub mod torn;
pub mod trial;
pub mod vm;
pub mod wait;
pub mod wire;
