//! Everything that reports on the cluster without influencing it.

pub mod absences;
pub mod alerts;
pub mod cluster_log;
pub mod conditions;
pub mod config_drift;
pub mod downtime;
pub mod event_exchange;
pub mod first_packet;
mod group_status;
pub mod lease_log;
pub mod metrics;
pub mod move_history;
pub mod notify;
pub mod rejected_traffic;
pub mod replication;
pub mod start_events;
pub mod status;
pub mod timing;
