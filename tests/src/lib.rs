//! The lab: clusters of network namespaces for tests, the demo and benchmarks.
//!
//! [`scene::Scene::builder`] creates the networks, machines and clients of a cluster, and starts a
//! system in it. Dropping the scene checks the safety invariants and removes everything. Faults
//! ([`topology::Lab::network_faults`], [`process::Proc`]) and observers
//! ([`probe`], [`wire`], [`addresses`], [`stall`]) work with any [`system::System`], so Baton,
//! keepalived and Pacemaker get the same faults and the same measurements.

pub mod address_conflict;
pub mod addresses;
pub mod baton;
pub mod booted;
pub mod booted_site;
pub mod burn;
pub mod ceph;
pub mod chaos;
pub mod databases;
pub mod differential;
pub mod disk;
pub mod evidence;
pub mod example;
pub mod faults;
pub mod force;
pub mod freeze;
pub mod garbage;
pub mod gates;
pub mod haproxy;
pub mod hardware;
pub mod http;
pub mod interruption;
pub mod ipmi;
pub mod keepalived;
pub mod lab_dir;
pub mod load;
pub mod lock;
pub mod managed;
pub mod manual;
pub mod manual_page;
pub mod many_groups;
pub mod metrics;
pub mod netns;
pub mod oracle;
pub mod overlap;
pub mod pacemaker;
pub mod packet;
pub mod pause;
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
pub mod routed;
pub mod safety;
pub mod saturation;
pub mod scene;
pub mod sites;
pub mod soak;
pub mod spread;
pub mod stall;
pub mod system;
pub mod terminal;
pub mod topology;
pub mod torn_write;
pub mod trial;
pub mod vm;
pub mod wait;
pub mod web_site;
pub mod wire;
