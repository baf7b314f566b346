//! The agent's external interfaces: the control socket, and HTTP for metrics and the status page.

#![forbid(unsafe_code)]

pub mod alerts;
pub mod backend;
pub mod control;
pub mod drill;
pub mod explain;
#[cfg(test)]
pub mod fixture;
pub mod forecast;
pub mod health;
mod html;
pub mod http;
pub mod orphans;
pub mod plan_input;
pub mod protocol;
mod remedy;
pub mod resource_request;
pub mod risks;
pub mod status;
pub mod timeline_svg;

pub use backend::{Backend, Prediction, RequestError};

#[cfg(test)]
mod tests {
    #[test]
    fn parsers_accept_fuzz_corpus() {
        baton_parsers::replay();
    }
}
