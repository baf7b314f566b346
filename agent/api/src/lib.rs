//! How people and programs ask the agent: the control socket, and HTTP for metrics and the status page.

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
pub mod leftovers;
mod limit;
pub mod machine;
pub mod outlook;
mod page;
mod page_cache;
pub mod pair;
pub mod protocol;
mod remedy;
pub mod resource_order;
pub mod status;
pub mod timeline_svg;
pub mod world;

pub use backend::{Backend, OrderError};

#[cfg(test)]
mod tests {
    #[test]
    fn parsers_take_any_input() {
        baton_parsers::replay();
    }
}
