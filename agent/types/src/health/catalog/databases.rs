//! Problems that Baton finds on the servers of a replicated database.

use std::time::Duration;

use crate::health::Declaration;

declare! {
    WRITES_AT_RISK = Declaration {
        code: "writes_at_risk",
        can_be_accepted: true,
        examples: &["a failover can lose writes, because …"],
        manual: "An [assumption](../concepts/replicated-databases.md#assumptions) does not hold. Change the setting \
                 that the message names on all nodes.",
        ..Declaration::WARNING
    };
    DATABASE_ACCESS = Declaration {
        code: "database_access",
        delay: Duration::from_secs(1),
        examples: &["Baton cannot query the server", "the server refuses new connections"],
        manual: "Correct the [credentials](../concepts/replicated-databases.md#access-to-the-server), or end idle \
                 sessions. Until then, commits may wait for a failed replica.",
        ..Declaration::WARNING
    };
    REPLICATION_SETUP = Declaration {
        code: "replication_setup",
        examples: &["the replica could not reconnect", "mariadb-backup is not installed"],
        manual: "The replication would not recover from the next interruption, or the replica could not serve the \
                 primary's clients. Follow the advice in the message.",
        ..Declaration::WARNING
    };
    REBUILD_FAILED = Declaration {
        code: "rebuild_failed",
        examples: &["the replica cannot be rebuilt from lb1"],
        manual: "Baton retries a [rebuild](../concepts/replicated-databases.md#rejoining) that the replica needs. Fix \
                 the cause that the message names.",
        ..Declaration::WARNING
    };
    FAILOVER_SIDE_EFFECT = Declaration {
        code: "failover_side_effect",
        is_shared: true,
        can_be_accepted: true,
        examples: &["a move or failover empties the unlogged tables …"],
        manual: "The database has [state that does not \
                 replicate](../concepts/replicated-databases.md#state-that-does-not-replicate).",
        ..Declaration::NOTE
    };
    RESTART_PENDING = Declaration {
        code: "restart_pending",
        is_shared: true,
        examples: &["the server runs a program or library that has been replaced"],
        manual: "Run `baton resource restart`.",
        ..Declaration::NOTE
    };
    DATA_SET_ASIDE = Declaration {
        code: "data_set_aside",
        is_shared: true,
        examples: &["previous data is kept in …"],
        manual: "A rebuild has [set this data aside](../concepts/replicated-databases.md#kept-copies). Delete it \
                 when you no longer need it.",
        ..Declaration::NOTE
    };
}
