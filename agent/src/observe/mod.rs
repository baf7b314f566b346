//! Everything that reports on the cluster without influencing it.

mod absences;
pub mod alerts;
mod cluster_log;
mod conditions;
mod config_drift;
pub mod event_exchange;
mod first_packet;
mod group_status;
mod lease_log;
mod metrics;
mod move_history;
mod observers;
mod reloads;
mod replication;
pub mod reporter;
mod status;
mod timing;
pub mod web;
