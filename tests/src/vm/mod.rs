//! QEMU guests, for testing other kernels and machines that share nothing with each other.
//!
//! QEMU uses software emulation, so no hardware virtualization is needed. A guest boots Debian's
//! cloud kernel ([`kernel::Kernel`]) with a custom initramfs ([`image::Image`]). The initramfs
//! contains the requested modules, host binaries with their libraries, and `baton-guest` as init
//! ([`init::main`]).
//!
//! [`guest::Guest`] sends commands over a virtio-serial port ([`channel`]), so it needs no network.
//! A guest's networks are bridges in a namespace ([`network::Network`]). [`cluster::Cluster`] runs
//! a complete Baton cluster on guests, in a lab with clients and observers.
//!
//! Guests run the output of `cargo build`, so there is no separate static build. A guest enforces a
//! command's timeout by killing its process group.

pub mod ceph_cluster;
pub mod channel;
pub mod cluster;
pub mod containers;
pub mod cpio;
pub mod debian;
pub mod devices;
pub mod drbd;
pub mod driver;
pub mod failover;
pub mod guest;
pub mod image;
pub mod init;
pub mod jobs;
pub mod kernel;
pub mod kernels;
mod lvm;
pub mod modules;
pub mod network;
pub mod nfs;
pub mod power;
pub mod remote_resource;
pub mod steer;
pub mod storage;
pub mod takeovers;
pub mod wall_clock;
pub mod watchdog;
