//! The map layouts and the arithmetic that the BPF programs share with user space.
//!
//! `wire` defines the heartbeat format, `layout` defines the maps, and `receive` and `lease`
//! process an incoming heartbeat. Without BPF, the agent calls the same functions on the same
//! structures in anonymous memory.
#![no_std]
#![cfg_attr(
    target_arch = "bpf",
    feature(asm_experimental_arch),
    expect(unstable_features, reason = "atomic read-modify-write needs inline assembly on the BPF target")
)]

#[cfg(target_endian = "big")]
compile_error!("Baton's heartbeat layout is little-endian and read in place");

pub mod connections;
pub mod histogram;
pub mod index;
pub mod last_flow;
pub mod late_syn;
pub mod layout;
pub mod lease;
pub mod packet;
pub mod path_probe;
pub mod receive;
pub mod recent;
pub mod siphash;
pub mod steering;
pub mod vips;
pub mod wire;
pub mod word;
