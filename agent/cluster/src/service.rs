//! Gathers the inputs of [`assess`] on each member, exchanges the owners' verdicts with the other members, and
//! keeps a ledger of the downtime.

mod group;
mod ledger;
mod observation;
mod report;
mod watch;

pub use self::{
    observation::{LocalGroup, Observation},
    report::ServiceReport,
    watch::Watch,
};
pub use baton_protocol::service::*;
