//! The exit codes of OCF agents (OCF Resource Agent API 1.1, and Pacemaker's two for degraded resources), in words.

use baton_host::process::Ended;

/// An exit code.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Code {
    /// 0: done, or running.
    Success,
    /// 7: not running.
    NotRunning,
    /// 8: running, and promoted.
    Promoted,
    /// 9: promoted, and failed.
    FailedPromoted,
    /// 190: running, less well than it could.
    Degraded,
    /// 191: the same, and promoted.
    DegradedPromoted,
    /// Anything else, also a signal.
    Error(Ended),
}

impl Code {
    /// That of a program's end.
    pub fn of(ended: Ended) -> Self {
        match ended {
            Ended::Code(0) => Self::Success,
            Ended::Code(7) => Self::NotRunning,
            Ended::Code(8) => Self::Promoted,
            Ended::Code(9) => Self::FailedPromoted,
            Ended::Code(190) => Self::Degraded,
            Ended::Code(191) => Self::DegradedPromoted,
            other => Self::Error(other),
        }
    }

    /// Whether something runs in the promoted role.
    pub fn is_promoted(self) -> bool {
        matches!(self, Self::Promoted | Self::FailedPromoted | Self::DegradedPromoted)
    }

    /// Whether nothing of it runs, since it was not started or is not installed here.
    pub fn is_absent(self) -> bool {
        matches!(self, Self::NotRunning | Self::Error(Ended::Code(5)))
    }

    /// What it means, and what to do.
    pub fn words(self) -> (&'static str, &'static str) {
        match self {
            Self::Success => ("OCF_SUCCESS (0)", "find out why it is still running"),
            Self::NotRunning => ("OCF_NOT_RUNNING (7)", "find out why it stopped"),
            Self::Promoted => ("OCF_RUNNING_PROMOTED (8)", "demote it manually if it should not be promoted"),
            Self::FailedPromoted => ("OCF_FAILED_PROMOTED (9)", "check its log"),
            Self::Degraded => ("OCF_DEGRADED (190)", "check its log"),
            Self::DegradedPromoted => ("OCF_DEGRADED_PROMOTED (191)", "check its log"),
            Self::Error(Ended::Code(1)) => ("OCF_ERR_GENERIC (1)", "check its log"),
            Self::Error(Ended::Code(2)) => ("OCF_ERR_ARGS (2)", "correct `parameters` for this node"),
            Self::Error(Ended::Code(3)) => {
                ("OCF_ERR_UNIMPLEMENTED (3)", "choose a resource agent that implements this action, or another `role`")
            }
            Self::Error(Ended::Code(4)) => {
                ("OCF_ERR_PERM (4)", "run Baton as root, and check the restrictions of its systemd unit")
            }
            Self::Error(Ended::Code(5)) => {
                ("OCF_ERR_INSTALLED (5)", "install the software that the resource agent requires on this node")
            }
            Self::Error(Ended::Code(6)) => ("OCF_ERR_CONFIGURED (6)", "correct `parameters`"),
            Self::Error(Ended::Code(126 | 127)) => (
                "an execution error (126 or 127)",
                "check that the resource agent, its interpreter and the commands it calls are executable",
            ),
            Self::Error(Ended::Code(_)) => {
                ("an exit code that OCF does not define", "check the source of the resource agent")
            }
            Self::Error(Ended::Signal(_) | Ended::Killed | Ended::Unknown) => {
                ("no exit code (killed)", "find out what killed the resource agent, and check dmesg")
            }
        }
    }
}

/// Why the agent says that it failed (ocf_exit_reason), out of its last words.
pub fn reason(output: &str) -> Option<&str> {
    let (_, reason) = output.rsplit_once("ocf-exit-reason:")?;
    let line = reason.lines().next().unwrap_or(reason);
    Some(line.split(" | ").next().unwrap_or(line).trim())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_code_has_words_and_the_agents_reason_is_found() {
        for code in (0..=9).chain([126, 127, 190, 191, 77]) {
            let (words, remedy) = Code::of(Ended::Code(code)).words();
            assert!(!words.is_empty() && !remedy.is_empty());
        }
        assert!(Code::of(Ended::Code(191)).is_promoted() && !Code::of(Ended::Code(0)).is_promoted());
        assert_eq!(Code::of(Ended::Signal(9)).words().0, "no exit code (killed)");
        assert_eq!(reason("x | ocf-exit-reason:no such file | y"), Some("no such file"));
        assert_eq!(reason("ocf-exit-reason:a\nocf-exit-reason:b c\n"), Some("b c"));
        assert_eq!(reason("nothing"), None);
    }
}
