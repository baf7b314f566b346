//! Validates `connection_grace`, and derives its default.

use baton_types::{
    ids::{MILLISECOND, Nanos},
    timing::Timing,
};

use crate::{
    model::{Group, Resource},
    parse::{diagnostic::Diagnostics, raw::RawGroup, values::check_duration},
};

/// This is about how long keepalived waits by default before it takes over.
pub const DEFAULT_CONNECTION_GRACE: Nanos = 3_000 * MILLISECOND;
/// Linux gives a connection up after about 15 minutes without a response.
pub const CONNECTION_GRACE_MAX: Nanos = 900_000 * MILLISECOND;

impl Group {
    /// Returns how long a new owner waits for the old one before it resets that node's connections.
    /// A lease as short as that of `quick` is for machines that never pause.
    pub fn connection_grace(&self, timing: &Timing) -> Nanos {
        let default = if timing.lease_ns > Timing::QUICK.lease_ns { DEFAULT_CONNECTION_GRACE } else { 0 };
        if self.grace_obstacle().is_some() { 0 } else { self.connection_grace_ns.unwrap_or(default) }
    }

    /// Returns why an old owner can never continue its connections, if that is so.
    pub fn grace_obstacle(&self) -> Option<&'static str> {
        if self.stop_limit().is_some() {
            Some("it must not run on two nodes")
        } else if self.resources.iter().any(Resource::follows_primary) {
            Some("its clients must not stay on a former primary")
        } else if self.vips.is_empty() {
            Some("it has no VIP")
        } else {
            None
        }
    }
}

pub(super) fn check(raw: &RawGroup, group: &Group, m: &mut Diagnostics<'_>) -> Option<Nanos> {
    let given = raw.connection_grace.as_ref()?;
    let grace = check_duration(given, "connection_grace", (0, CONNECTION_GRACE_MAX), m)?;
    if let Some(obstacle) = group.grace_obstacle()
        && grace > 0
    {
        let message = format!("group \"{}\" cannot have a grace period, because {obstacle}", group.id);
        m.error(&given.span, message, "remove `connection_grace`");
    }
    Some(grace)
}
