//! What a node may do with the storage that others could reach, for a fence that has to know at every moment (docs/internals/safety.md, rule 11).

/// It is as the log and the groups' own stages say; whether the node holds a lease is apart from that.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[repr(u8)]
pub enum StorageRight {
    /// Nothing here uses any.
    Idle,
    /// What uses some belongs to groups that this node owns.
    Owned,
    /// Something may still use the storage of a group that this node does not own, or has given up.
    Lost,
}
