//! HAProxy's runtime API, and the changes that were made through it. The resource kind in `baton-resources`
//! has the processes and the threads.
//!
//! A *runtime change* is a difference between a worker and what that same worker loaded. The [`sources`] find
//! and make such changes, the pure [`changes::Ledger`] decides which of them travel between the nodes, and a
//! [`tracker::Tracker`] connects the two.

pub mod cfg;
pub mod changes;
pub mod connections;
pub mod legacy;
pub mod response;
pub mod runtime;
mod schedule;
pub mod servers;
pub mod settings;
pub mod soft_stop;
pub mod sources;
pub mod tracker;
pub mod worker;

/// Passes a text to every parser, for the fuzzer.
pub fn parse_with_all(text: &str) {
    response::Info::parse(text).release();
    for row in response::Rows::parse_csv(text).iter() {
        row.get("status");
    }
    response::parse_lists(text);
    servers::parse(text);
    connections::parse(text);
    cfg::Cfg::parse(text);
    sources::parse_with_all(text);
    drop(legacy::State::decode(text.as_bytes()));
    drop(changes::Page::decode(text.as_bytes()));
}
