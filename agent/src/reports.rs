//! What operations may ask of the reporting layer, which may have stopped.

use futures::future::BoxFuture;

use baton_api::{RequestError, protocol::MissingMember, status::StatusReport};
use baton_cluster::ids::VoterId;
use baton_rollout::protocol::{AlertTest, DeliveredAlert};
use baton_telemetry::{event::Event, metrics::MetricsSnapshot};

pub type Response<'a, T> = BoxFuture<'a, Result<T, RequestError>>;

/// Every status is newer than the call. Callers need a timeout.
pub trait Reports: Send + Sync {
    /// Returns the status without the sessions of the routing daemon.
    fn status(&self) -> Response<'_, StatusReport>;

    fn complete_status(&self) -> Response<'_, StatusReport>;

    fn overview(&self) -> Response<'_, (StatusReport, MetricsSnapshot)>;

    /// Each member comes with the reason why it cannot be asked, if there is one.
    fn events_of(
        &self,
        members: Vec<(VoterId, Option<&'static str>)>,
    ) -> BoxFuture<'_, (Vec<Event>, Vec<MissingMember>)>;

    /// This reads a file.
    fn delivered_alerts(&self, receiver: u64) -> Vec<DeliveredAlert>;

    fn test_alerts(&self) -> BoxFuture<'_, Vec<AlertTest>>;
}
