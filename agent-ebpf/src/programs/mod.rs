//! The BPF programs and their helpers: maps, packet access, heartbeats, the gate, steering, and
//! process exits.

mod backplane;
mod blank;
mod ending;
mod exit;
mod express;
mod flow;
mod frame;
mod gate;
mod local;
mod maps;
mod neighbour;
mod origin;
mod policy;
mod socket;
mod steer;
mod tunnel;
mod vip;
mod virtual_mac;
