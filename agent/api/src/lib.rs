//! The agent's external interfaces: the control socket, and HTTP for metrics and the status page.

pub mod alerts;
pub mod backend;
pub mod control;
pub mod explain;
mod fence_devices;
mod findings;
#[cfg(test)]
pub mod fixture;
pub mod health;
pub mod http;
pub mod lease_margin;
mod limit;
pub mod orphans;
mod page;
mod page_cache;
pub mod pair;
pub mod plan_input;
pub mod protocol;
mod remedy;
pub mod resource_request;
pub mod risks;
pub mod status;
pub mod timeline_svg;

pub use backend::{Backend, RequestError};

#[cfg(test)]
mod tests {
    #[test]
    fn parsers_accept_fuzz_corpus() {
        baton_parsers::replay();
    }
}
