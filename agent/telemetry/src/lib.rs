//! The agent's telemetry: the flight recorder, the event history, metrics and logging.

#![forbid(unsafe_code)]

pub mod absence;
pub mod downtime;
pub mod event;
pub mod histogram;
pub mod history;
pub mod log;
pub mod mark;
pub mod merge;
pub mod metrics;
pub mod notice;
pub mod outage;
pub mod record;
pub mod recorder;
pub mod run;
pub mod timeline;
pub mod timestamp;

#[cfg(test)]
mod tests {
    #[test]
    fn parsers_accept_fuzz_corpus() {
        baton_parsers::replay();
    }
}
