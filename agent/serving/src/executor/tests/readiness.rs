//! Tests of the periodic readiness check with a resource that responds late.

use super::*;
use baton_resources::Readiness;

/// A resource that gives the listed responses in order. It does not respond for a `None`, or after
/// the last one.
struct Busy(std::vec::IntoIter<Option<Readiness>>);

impl Resource for Busy {
    fn name(&self) -> &str {
        "proxy"
    }

    fn timeouts(&self) -> Timeouts {
        Timeouts::all(TIMEOUT)
    }

    fn monitor_interval(&self) -> Option<Duration> {
        None
    }

    fn probe(&mut self) -> Work<'_, Health> {
        Work::ok(Health::Stopped)
    }

    fn start(&mut self, _context: &Context) -> Work<'_, ()> {
        Work::ok(())
    }

    fn stop(&mut self, _context: &Context) -> Work<'_, ()> {
        Work::ok(())
    }

    fn monitor(&mut self) -> Work<'_, Health> {
        Work::ok(Health::Running)
    }

    fn readiness(&mut self) -> Work<'_, Readiness> {
        self.0.next().flatten().map_or_else(|| Work::pending(std::future::pending()), Work::ok)
    }
}

impl Capabilities for Busy {}

/// Returns the first reason for which the node reports that it is not ready.
fn first_reason(responses: Vec<Option<Readiness>>) -> String {
    let slot = Slot::plain("proxy", "test", Box::new(Busy(responses.into_iter())));
    let (executor, mut reports) = start(Stack { slots: vec![slot], ..Stack::default() });
    request_stop(&executor, 0);
    loop {
        if let Report::Readiness(_, Some(reason)) = next(&mut reports) {
            return reason;
        }
    }
}

#[test]
fn isolated_late_responses_leave_the_node_ready() {
    let down = Readiness::NotReady("no backend is up".to_owned());
    assert_eq!(first_reason(vec![None, Some(Readiness::Ready), None, Some(down)]), "proxy: no backend is up");
}

#[test]
fn a_hung_resource_makes_the_node_unready() {
    assert!(first_reason(Vec::new()).starts_with("proxy: no response"));
}

#[test]
fn a_node_is_not_ready_before_its_replica_has_been_checked() {
    let mut slot = Slot::plain("db", "test", Box::new(Busy(vec![Some(Readiness::Ready)].into_iter())));
    slot.standby_mode = baton_resources::StandbyMode::PolledReplica;
    let (executor, mut reports) = start(Stack { slots: vec![slot], ..Stack::default() });
    request_stop(&executor, 0);
    let mut is_ready = true;
    loop {
        match next(&mut reports) {
            Report::Readiness(_, None) => break,
            Report::Readiness(_, Some(_)) => is_ready = false,
            Report::Stopped(..) => assert!(!is_ready, "the node would count as a standby from now on"),
            _ => {}
        }
    }
}
