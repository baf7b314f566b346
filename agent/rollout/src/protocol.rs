//! The requests that a command sends to each member through its local agent.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    net::{IpAddr, SocketAddr},
    path::PathBuf,
};

use base64::{Engine as _, engine::general_purpose::STANDARD};
use serde::{Deserialize, Serialize};

use crate::{
    drill::{DrillRequest, Measurement},
    effects::Effect,
    store::{Object, Store},
};
pub use baton_config::SecretText as Secret;
use baton_migration::{Order, Report, readiness::Plan};
use baton_protocol::{
    entry::Revision,
    protocol::Protocol,
    replication::{
        Instance, Observation,
        copy::{CopyReply, CopyRequest},
    },
};
use baton_types::ids::{GroupId, VoterId};

/// The part of the cluster state that the commands need, as the local agent has applied it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Record {
    pub history: Vec<Revision>,
    /// The members that have yet to install the newest revision.
    pub pending: Vec<VoterId>,
    /// Those of them that have validated it, in the order of their turns.
    pub queue: Vec<VoterId>,
    /// The added members that have not been admitted yet.
    pub joining: Vec<VoterId>,
    /// The fingerprint of the key to which the cluster is being rotated.
    pub rotation: Option<u32>,
    /// The IDs of removed members.
    pub former: Vec<VoterId>,
    /// The IDs that wait for a new machine.
    pub vacant: Vec<VoterId>,
    pub being_replaced: Option<VoterId>,
    /// The local agent's configuration file and bundles.
    pub file: PathBuf,
    pub store: Store,
    /// The configuration that the local agent runs, including `[this]`. It is in Base64, because the CLI
    /// removes control characters from all text.
    pub running: Secret,
}

impl Record {
    pub fn next_number(&self) -> u64 {
        self.history.last().map_or(0, |newest| newest.number) + 1
    }

    /// Whether the newest revision is still being tested on one member after another.
    pub fn is_rolling_out(&self) -> bool {
        self.history.last().is_some_and(Revision::is_supervised) && !self.queue.is_empty()
    }

    pub fn running_text(&self) -> anyhow::Result<String> {
        Ok(String::from_utf8(decode(&self.running)?)?)
    }
}

pub fn encode(bytes: &[u8]) -> Secret {
    Secret(STANDARD.encode(bytes))
}

pub fn decode(text: &Secret) -> anyhow::Result<Vec<u8>> {
    Ok(STANDARD.decode(&text.0)?)
}

/// A request to one member. Each can be repeated.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum MemberRequest {
    /// The reply is [`MemberReply::State`].
    Inspect,
    /// Stores the running configuration, and the member's versions of the files that this bundle
    /// names. The reply is [`MemberReply::Bundle`].
    Capture {
        like: Option<String>,
    },
    /// Fetches a bundle, and on a node its files, from any member that has them.
    Fetch {
        bundle: String,
    },
    /// The reply is [`MemberReply::Chunk`].
    Read {
        object: Object,
        offset: u64,
    },
    /// Fetches a bundle and its inverse, so that the member needs no other to install or revert it.
    /// Then checks that a reload would succeed. The reply is [`MemberReply::Valid`].
    Validate {
        bundle: String,
        previous: String,
    },
    /// Queries the member's database server. With `detach`, the server first stops following the sender.
    /// The reply is [`MemberReply::Observation`], or [`MemberReply::Instance`] for an older agent.
    Observe {
        group: GroupId,
        resource: String,
        detach: bool,
    },
    /// Reads from the member's database server for a rebuild. The reply is [`MemberReply::Copy`].
    Copy {
        group: GroupId,
        resource: String,
        request: CopyRequest,
    },
    /// Runs the checks of these groups once. The reply is [`MemberReply::FailedProbes`].
    Probe(Vec<GroupId>),
    /// Runs this node's preparations for moving these groups. The reply is [`MemberReply::Rehearsals`].
    Rehearse(Vec<GroupId>),
    /// Carries the sender's runtime changes of an HAProxy resource. The page is in Base64, so that the core thread
    /// does not parse it.
    OfferChanges {
        resource: String,
        page: Secret,
    },
    /// The reply is a [`MemberReply::Chunk`] with the node's report on the runtime changes of an HAProxy resource.
    ListChanges {
        resource: String,
    },
    /// Adds a new key to the key file, unless it has one.
    GenerateKey,
    /// Reads the cluster key with this fingerprint. The reply is [`MemberReply::Key`].
    ReadKey(u32),
    /// Exchanges reports on a trial or a cutover. An arbiter only asks. With `survey`, the member inspects its
    /// machine first. The reply is [`MemberReply::Migration`].
    Migration {
        report: Option<Box<Report>>,
        survey: bool,
    },
    /// Begins a cutover or a rollback. The reply is [`MemberReply::Cutover`].
    Cutover(Order),
    Drill(DrillRequest),
    /// Asks what the member has told the alert receiver with this ID. The reply is [`MemberReply::Delivered`].
    DeliveredAlerts(u64),
    /// Sends a test alert to each receiver. The reply is [`MemberReply::AlertTests`].
    TestAlerts,
    /// The reply is [`MemberReply::AdminKeyFingerprint`].
    AdminKeyFingerprint,
    /// Does nothing, but fails unless the sender has the admin key that the receiver requires.
    Authorize,
    /// A request that is encrypted with the admin key. The reply is [`MemberReply::Sealed`].
    Sealed(String),
}

impl MemberRequest {
    /// Whether a member refuses the request unless it has `accept_changes`.
    pub const fn needs_opt_in(&self) -> bool {
        !matches!(
            self,
            Self::Inspect
                | Self::Observe { .. }
                | Self::Probe(_)
                | Self::Rehearse(_)
                | Self::OfferChanges { .. }
                | Self::ListChanges { .. }
                | Self::Copy { .. }
                | Self::Migration { .. }
                | Self::Cutover(_)
                | Self::Drill(_)
                | Self::AdminKeyFingerprint
                | Self::Authorize
                | Self::DeliveredAlerts(_)
                | Self::TestAlerts
        )
    }

    /// The protocol that the receiver must support.
    pub const fn protocol(&self) -> Protocol {
        match self {
            Self::Migration { .. }
            | Self::Cutover(_)
            | Self::Drill(_)
            | Self::DeliveredAlerts(_)
            | Self::AdminKeyFingerprint
            | Self::Authorize
            | Self::TestAlerts => Protocol::CUTOVER,
            Self::Probe(_) | Self::Copy { request: CopyRequest::Compare(_), .. } => Protocol::PROBES,
            Self::Rehearse(_) => Protocol::SHORTFALLS,
            Self::OfferChanges { .. } | Self::ListChanges { .. } => Protocol::RUNTIME_CHANGES,
            Self::Copy { .. } => Protocol::DATABASE_COPIES,
            _ => Protocol::OPERATIONS,
        }
    }

    /// Whether the cluster key suffices even in a cluster with an admin key.
    pub const fn is_unprivileged(&self) -> bool {
        matches!(
            self,
            Self::Inspect
                | Self::Observe { .. }
                | Self::Probe(_)
                | Self::Rehearse(_)
                | Self::ReadKey(_)
                | Self::AdminKeyFingerprint
                | Self::Migration { report: None, .. }
                | Self::DeliveredAlerts(_)
                | Self::Read { object: Object::Configuration(_), .. }
        )
    }
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum MemberReply {
    Done,
    State(MemberState),
    Bundle(String),
    /// A part of an object in Base64. The last one is shorter than the others.
    Chunk(Secret),
    Key(Secret),
    Valid(Validation),
    Instance(Instance),
    Observation(Observation),
    Copy(CopyReply),
    FailedProbes(Vec<FailedProbe>),
    Rehearsals(Vec<(GroupId, Rehearsal)>),
    Migration(Box<Report>),
    Cutover(Plan),
    Listeners(Vec<SocketAddr>),
    Measurement(Measurement),
    Delivered(Vec<DeliveredAlert>),
    AlertTests(Vec<AlertTest>),
    AdminKeyFingerprint(Option<u32>),
    Sealed(String),
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct FailedProbe {
    pub group: GroupId,
    pub check: String,
    /// `None` if the group cannot run without the check.
    pub weight: Option<i64>,
    pub error: String,
}

/// The last thing that a receiver has been told about one alert.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeliveredAlert {
    pub labels: BTreeMap<String, String>,
    /// Distinguishes events that have the same labels.
    pub occurrence: Option<String>,
    pub is_resolved: bool,
    /// How long ago the alert began, or was resolved.
    pub ago_ns: u64,
    /// The title with which the alert began. Earlier versions do not send it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub summary: Option<String>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct AlertTest {
    pub receiver: String,
    pub error: Option<String>,
}

/// What a valid change would do on one member.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Validation {
    /// Whether the agent would restart in place.
    pub restarts: bool,
    pub effects: Vec<Effect>,
    /// The groups that use the changed files.
    pub groups: BTreeSet<GroupId>,
    pub warnings: Vec<String>,
    /// The fingerprint of the admin key that the node would use.
    pub admin_key: Option<u32>,
    pub vips_in_use: Vec<AddressInUse>,
}

/// The result of asking the client network for addresses that are about to become VIPs.
#[derive(Clone, Debug, Default)]
pub struct VipTest {
    pub in_use: Vec<AddressInUse>,
    /// The problem, if a pair's tie-breaker would have no probe target that answers.
    pub missing_target: Option<String>,
    pub warnings: Vec<String>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AddressInUse {
    pub vip: IpAddr,
    pub mac: String,
    pub is_gateway: bool,
}

impl fmt::Display for AddressInUse {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let holder = if self.is_gateway { "the gateway" } else { "another machine" };
        write!(f, "VIP {} is already in use by {holder} (MAC address {})", self.vip, self.mac)
    }
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct MemberState {
    /// Why this member accepts no changes, if it does not.
    pub refusal: Option<String>,
    pub running_digest: u64,
    /// Whether `[this]` was edited since the last reload.
    pub has_local_edit: bool,
    /// The revision that is in effect, or 0 during an installation.
    pub revision: u64,
    /// The bundle of the last installation.
    pub bundle: Option<String>,
    /// The key to which the member is being rotated.
    pub new_key: Option<u32>,
}

/// What one node's preparations would do in a planned move of a group.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rehearsal {
    /// Why even a forced move would be aborted.
    pub refusal: Option<String>,
    /// The steps that fail, and that only a forced move would skip.
    pub needs_force: Vec<String>,
    /// The steps that every move would skip.
    pub skipped: Vec<String>,
    /// How the services would treat their open connections.
    #[serde(default)]
    pub notes: Vec<String>,
}
