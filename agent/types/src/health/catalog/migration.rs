//! Problems of a trial and of a cutover.

use crate::health::{Declaration, Effect};

declare! {
    CUTOVER_HOLD = Declaration {
        code: "cutover_hold",
        effect: Effect::Pending,
        examples: &["takes no group until the members agree on which daemon serves"],
        manual: "This is normal during `baton cutover`, and in a trial until a node has reached another one.",
        ..Declaration::NOTE
    };
    CUTOVER_STUCK = Declaration {
        code: "cutover_stuck",
        examples: &["there is no failover until this step succeeds"],
        manual: "A cutover or a rollback has failed, and so has a step that undoes it. The node keeps its VIPs and \
                 repeats the step. Fix the cause that the message names.",
        ..Declaration::WARNING
    };
    CUTOVER_UNDONE = Declaration {
        code: "cutover_undone",
        examples: &["the cutover was undone, because lb1 stopped responding"],
        manual: "The daemon that served before serves again. Fix the cause, and repeat `baton cutover`. The warning \
                 ends after 15 minutes.",
        ..Declaration::WARNING
    };
    OLD_DAEMON_RUNNING = Declaration {
        code: "old_daemon_running",
        examples: &["keepalived is running with the same VIP"],
        manual: "Both daemons add and remove the VIP, and both run the notify scripts. Stop keepalived on all nodes. \
                 To run Baton beside it, start a [trial](../how-to/migrate-from-keepalived.md#start-a-trial).",
        ..Declaration::WARNING
    };
}
