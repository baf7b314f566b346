//! The checks that decide whether a voter with an empty or overruled log may take part in Raft.

pub(crate) mod catch_up;
pub(crate) mod first_start;
pub(crate) mod formation;
pub(crate) mod resync;
