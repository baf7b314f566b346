//! ARP and neighbor discovery through packet sockets.

pub mod announce;
pub mod beacon;
pub mod budgets;
pub mod claim;
pub mod frame;
pub mod listener;
pub mod membership;
pub mod packet;
