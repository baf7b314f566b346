//! The components that carry operators' requests to the reconcilers of all nodes.

mod executions;
pub mod resource_requests;
pub mod run_queries;
