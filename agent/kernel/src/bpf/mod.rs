//! Loading and pinning the BPF object, and probing the kernel's support for it.

pub(crate) mod bpffs;
pub(crate) mod features;
pub(crate) mod object;
pub(crate) mod tcx;
pub mod test_run;
