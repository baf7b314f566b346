//! The Baton agent. docs/internals/architecture.md shows its components and their channels.

#![forbid(unsafe_code)]

mod admin;
mod components;
mod drains;
mod executor;
mod fencing;
mod groups;
mod health;
mod lifecycle;
mod network;
mod node;
mod observe;
mod peer_message;
mod reachability;
mod recovery;
mod rollout;
mod stacks;
mod startup;

pub use self::{
    executor::{StackTiming, measure_stack},
    startup::{
        preflight::{check_reload, check_start, is_unchanged},
        run,
    },
};

#[cfg(test)]
mod tests {
    #[test]
    fn parsers_take_any_input() {
        baton_parsers::replay();
    }
}
