//! One file a purpose: the maps, access to packets, the backplane's programs, the gate's, steering, and ends of
//! processes.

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
