//! States that an operator has requested, and problems of configuration changes.

use std::time::Duration;

use super::{AGENT_STOPPED, MEMBER_UNREACHABLE};
use crate::health::{CausedBy, Declaration, ProblemKind};

declare! {
    CLUSTER_STOPPED = Declaration {
        code: "cluster_stopped",
        kind: ProblemKind::Operator,
        examples: &["an operator stopped all groups"],
        manual: "Run `baton cluster start` to undo it.",
        ..Declaration::WARNING
    };
    GROUP_STOPPED = Declaration {
        code: "group_stopped",
        kind: ProblemKind::Operator,
        examples: &["web was stopped by an operator"],
        manual: "Run `baton group start web` to undo it.",
        ..Declaration::WARNING
    };
    MAINTENANCE = Declaration {
        code: "maintenance",
        kind: ProblemKind::Operator,
        is_obstacle: true,
        examples: &["the cluster is in maintenance", "lb1 is in maintenance", "web is in maintenance"],
        manual: "Run `baton maintenance off`, with `--node lb1` or `--group web` if it applies to only one.",
        ..Declaration::WARNING
    };
    STANDBY_MODE = Declaration {
        code: "standby_mode",
        kind: ProblemKind::Operator,
        is_obstacle: true,
        examples: &["lb1 is in standby mode"],
        manual: "Run `baton online lb1` to undo it.",
        ..Declaration::WARNING
    };
    KEPT_OFF = Declaration {
        code: "kept_off",
        kind: ProblemKind::Operator,
        examples: &["lb1 was powered off by an operator"],
        manual: "Run `baton fence on lb1` to undo it.",
        ..Declaration::WARNING
    };
    UNMANAGED = Declaration {
        code: "unmanaged",
        kind: ProblemKind::Operator,
        examples: &["web/app is unmanaged"],
        manual: "Run `baton resource manage web app` to undo it.",
        ..Declaration::WARNING
    };
    BANNED = Declaration {
        code: "banned",
        kind: ProblemKind::Operator,
        is_obstacle: true,
        examples: &["web is banned from lb1"],
        manual: "Run `baton unban web` to undo it.",
        ..Declaration::NOTE
    };
    TEMPORARY_MOVE = Declaration {
        code: "temporary_move",
        kind: ProblemKind::Operator,
        examples: &["web returns to lb1 at …"],
        manual: "Run `baton unban web` to cancel the return.",
        ..Declaration::NOTE
    };
    KEY_ROTATION = Declaration {
        code: "key_rotation",
        kind: ProblemKind::KeyRotation,
        examples: &["a key rotation is in progress"],
        manual: "Two cluster keys are accepted. In a manual rotation, `baton key list` shows the next step.",
        ..Declaration::NOTE
    };
    KEY_ROTATION_PAUSED = Declaration {
        code: "key_rotation_paused",
        delay: Duration::from_secs(1),
        caused_by: &[CausedBy::Any(&[&MEMBER_UNREACHABLE, &AGENT_STOPPED])],
        examples: &["the key rotation continues when all members are running"],
        manual: "Start the member that is down.",
        ..Declaration::WARNING
    };
    CONFIGURATION_MISMATCH = Declaration {
        code: "configuration_mismatch",
        kind: ProblemKind::ConfigurationMismatch,
        is_obstacle: true,
        caused_by: &[CausedBy::SameItem],
        examples: &["configuration mismatch with lb2"],
        manual: "The files differ in the listed keys. A node that differs from the majority is the last choice for a \
                 failover. Run `baton config apply` on a node that has the right file.",
        ..Declaration::WARNING
    };
    CONFIGURATION_ADVICE = Declaration {
        code: "configuration_advice",
        manual: "The file has one of the [warnings of `baton check`](#warnings-of-baton-check).",
        ..Declaration::NOTE
    };
    REVISION_ON_TRIAL = Declaration {
        code: "revision_on_trial",
        has_own_event: true,
        examples: &["revision 4 of the configuration is on trial"],
        manual: "The revision was applied with `--try`. Run `baton config confirm` or `baton config rollback`.",
        ..Declaration::WARNING
    };
    REVISION_DISCARDED = Declaration {
        code: "revision_discarded",
        has_own_event: true,
        examples: &["the cluster has discarded … that lb2 accepted while it ran alone"],
        manual: "See [After both nodes have run alone](../concepts/network-tie-breaker.md#after-both-nodes-have-run-alone).",
        ..Declaration::WARNING
    };
    ROLLOUT_STUCK = Declaration {
        code: "rollout_stuck",
        examples: &["lb2 cannot install revision 4 of the configuration"],
        manual: "The member has not opted in, or the file is invalid on that machine. Fix the cause in its agent \
                 log; it retries automatically.",
        ..Declaration::WARNING
    };
    ADMIN_KEY_UNUSABLE = Declaration {
        code: "admin_key_unusable",
        examples: &["the admin key is unusable", "the admin key differs from that of lb2"],
        manual: "The node refuses changes. Copy `admin_key_file` from another node, with mode 0600. No reload is needed.",
        ..Declaration::WARNING
    };
    PASSWORD_EXPOSED = Declaration {
        code: "password_exposed",
        examples: &["every user can read a password in …"],
        manual: "Run `chmod o= FILE`, and change the password if others may have read it.",
        ..Declaration::NOTE
    };
    MANAGED_FILE_CHANGED = Declaration {
        code: "managed_file_changed",
        examples: &["lb2 has another version of … than the last revision"],
        manual: "A [managed file](../operations/change-configuration.md#distribute-files) was edited there. Run \
                 `baton config apply --file PATH` on the node with the right version.",
        ..Declaration::WARNING
    };
}
