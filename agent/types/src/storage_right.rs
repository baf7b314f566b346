//! A node's right to shared storage, for a fence that must know it at all times
//! (docs/internals/safety.md, rule 11).

/// The right that follows from the log and from the stages of the groups. The lease is checked
/// separately.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[repr(u8)]
pub enum StorageRight {
    /// Nothing on this node uses the storage.
    Idle,
    /// Everything that uses the storage belongs to groups that this node owns.
    Owned,
    /// Something may still use the storage of a group that this node does not own, or has released.
    Lost,
}
