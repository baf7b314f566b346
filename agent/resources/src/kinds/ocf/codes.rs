//! The exit codes of OCF agents: those of the OCF Resource Agent API 1.1, and Pacemaker's two for
//! degraded resources.

use baton_host::process::ExitReason;

/// The exit code of an OCF action.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Code {
    /// 0: the action succeeded, or the resource is running.
    Success,
    /// 7: not running.
    NotRunning,
    /// 8: running, and promoted.
    Promoted,
    /// 9: promoted, and failed.
    FailedPromoted,
    /// 190: running, but degraded.
    Degraded,
    /// 191: promoted, but degraded.
    DegradedPromoted,
    /// Any other exit code, or termination by a signal.
    Error(ExitReason),
}

impl Code {
    /// Classifies an exit status.
    pub fn of(ended: ExitReason) -> Self {
        match ended {
            ExitReason::Code(0) => Self::Success,
            ExitReason::Code(7) => Self::NotRunning,
            ExitReason::Code(8) => Self::Promoted,
            ExitReason::Code(9) => Self::FailedPromoted,
            ExitReason::Code(190) => Self::Degraded,
            ExitReason::Code(191) => Self::DegradedPromoted,
            other => Self::Error(other),
        }
    }

    /// Returns whether the resource is in the promoted role, even if it has failed.
    pub fn is_promoted(self) -> bool {
        matches!(self, Self::Promoted | Self::FailedPromoted | Self::DegradedPromoted)
    }

    /// Returns whether the resource is stopped or not installed.
    pub fn is_absent(self) -> bool {
        matches!(self, Self::NotRunning | Self::Error(ExitReason::Code(5)))
    }

    /// Returns the name of the code and a remedy.
    pub fn describe(self) -> (&'static str, &'static str) {
        match self {
            Self::Success => ("OCF_SUCCESS (0)", "find out why it is still running"),
            Self::NotRunning => ("OCF_NOT_RUNNING (7)", "find out why it stopped"),
            Self::Promoted => ("OCF_RUNNING_PROMOTED (8)", "demote it manually if it should not be promoted"),
            Self::FailedPromoted => ("OCF_FAILED_PROMOTED (9)", "check its log"),
            Self::Degraded => ("OCF_DEGRADED (190)", "check its log"),
            Self::DegradedPromoted => ("OCF_DEGRADED_PROMOTED (191)", "check its log"),
            Self::Error(ExitReason::Code(1)) => ("OCF_ERR_GENERIC (1)", "check its log"),
            Self::Error(ExitReason::Code(2)) => ("OCF_ERR_ARGS (2)", "correct `parameters` for this node"),
            Self::Error(ExitReason::Code(3)) => {
                ("OCF_ERR_UNIMPLEMENTED (3)", "choose a resource agent that implements this action, or another `role`")
            }
            Self::Error(ExitReason::Code(4)) => {
                ("OCF_ERR_PERM (4)", "run Baton as root, and check the restrictions of its systemd unit")
            }
            Self::Error(ExitReason::Code(5)) => {
                ("OCF_ERR_INSTALLED (5)", "install the software that the resource agent requires on this node")
            }
            Self::Error(ExitReason::Code(6)) => ("OCF_ERR_CONFIGURED (6)", "correct `parameters`"),
            Self::Error(ExitReason::Code(126 | 127)) => (
                "an execution error (126 or 127)",
                "check that the resource agent, its interpreter and the commands it calls are executable",
            ),
            Self::Error(ExitReason::Code(_)) => {
                ("an exit code that OCF does not define", "check the source of the resource agent")
            }
            Self::Error(ExitReason::Signal(_) | ExitReason::Killed | ExitReason::Unknown) => {
                ("no exit code (killed)", "find out what killed the resource agent, and check dmesg")
            }
        }
    }
}

/// Extracts the last message that the agent printed with `ocf_exit_reason`.
pub fn reason(output: &str) -> Option<&str> {
    let (_, reason) = output.rsplit_once("ocf-exit-reason:")?;
    let line = reason.lines().next().unwrap_or(reason);
    Some(line.split(" | ").next().unwrap_or(line).trim())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_code_is_described_and_the_exit_reason_is_parsed() {
        for code in (0..=9).chain([126, 127, 190, 191, 77]) {
            let (meaning, remedy) = Code::of(ExitReason::Code(code)).describe();
            assert!(!meaning.is_empty() && !remedy.is_empty());
        }
        assert!(Code::of(ExitReason::Code(191)).is_promoted() && !Code::of(ExitReason::Code(0)).is_promoted());
        assert_eq!(Code::of(ExitReason::Signal(9)).describe().0, "no exit code (killed)");
        assert_eq!(reason("x | ocf-exit-reason:no such file | y"), Some("no such file"));
        assert_eq!(reason("ocf-exit-reason:a\nocf-exit-reason:b c\n"), Some("b c"));
        assert_eq!(reason("nothing"), None);
    }
}
