//! What the agent tells about itself: the flight recorder, metrics, logs.

pub mod event;
pub mod history;
pub mod log;
pub mod log2;
pub mod mark;
pub mod merge;
pub mod metrics;
pub mod notice;
pub mod outage;
pub mod record;
pub mod recorder;
pub mod run;
mod snapshot;
mod story;
mod text;
pub mod timeline;
pub mod wall;

#[cfg(test)]
mod tests {
    #[test]
    fn parsers_take_any_input() {
        baton_parsers::replay();
    }
}
