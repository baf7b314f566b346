//! Detects optional BPF features. Distributions backport features, so the kernel is probed instead
//! of checking its version.

use std::sync::LazyLock;

use aya::{
    programs::ProgramType,
    sys::{BpfHelper, is_helper_supported},
};

/// BPF features that older kernels lack.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Features {
    /// Atomic exchange (Linux 5.12), which the heartbeat programs use. Without it, the agent
    /// acknowledges heartbeats in user space.
    pub atomic_exchange: bool,
    /// Reading fragmented packets in XDP (Linux 5.18). Without it, heartbeats are always received
    /// in tc.
    pub xdp: bool,
}

/// If a probe fails, the feature is assumed to exist, so that loading the programs reports the
/// actual problem.
static FEATURES: LazyLock<Features> = LazyLock::new(|| {
    let has = |kind, helper| is_helper_supported(kind, helper).unwrap_or(true);
    // Atomic exchange is an instruction, so probe for a helper from the same release.
    let atomic_exchange = has(ProgramType::SchedClassifier, BpfHelper::BPF_FUNC_check_mtu);
    Features { atomic_exchange, xdp: atomic_exchange && has(ProgramType::Xdp, BpfHelper::BPF_FUNC_xdp_load_bytes) }
});

impl Features {
    pub fn detect() -> Self {
        *FEATURES
    }
}
