//! The parts of the agent that keep the groups served. Operations and reporting are in the crate above, so that
//! nothing here can depend on them (docs/internals/architecture.md).

#![forbid(unsafe_code)]

// The fixture in `components::testing` is also compiled into the tests of the crate above.
#[cfg(test)]
extern crate self as baton_serving;

pub mod components;
pub mod configuration;
pub mod drains;
pub mod executor;
pub mod fencing;
pub mod groups;
pub mod health;
pub mod member_calls;
pub mod network;
pub mod node;
pub mod notify;
pub mod peer_calls;
pub mod peer_message;
pub mod reachability;
mod recovery;
mod requests;
mod service_watch;
pub mod stacks;

#[cfg(test)]
mod tests {
    #[test]
    fn parsers_take_any_input() {
        baton_parsers::replay();
    }
}
