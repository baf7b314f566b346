//! Tests with a real script as the service. The script records each call.

use std::{fs, path::Path};

use super::*;
use crate::{common::tests::*, script::Script};

const SERVICE: &str = r#"
echo $1 >>calls
case $1 in
start) [ ! -e broken ] || exit 1; echo well >state;;
stop) rm -f state;;
monitor) [ -e state ] || exit 7; [ "$(cat state)" = well ];;
esac"#;

/// Returns the resource and the notifier through which its service reports.
fn service(dir: &Path, required: bool) -> (Everywhere, Notifier) {
    let script = format!("cd {}\n{SERVICE}\n", dir.display());
    let command = ["/bin/sh", "-c", &script, "service"].map(str::to_owned).into();
    let (common, mut reports) = (common(dir, "web"), None);
    let resource = Everywhere::new(&common, required, &Notifier::new(drop), |notifier| {
        reports = Some(notifier.clone());
        Box::new(Script::new(
            &common,
            crate::script::config::Script { command, environment: Default::default(), reload: false },
        ))
    });
    (resource, reports.unwrap())
}

/// Returns the calls since the last time, and clears them.
fn calls(dir: &Path) -> String {
    let calls = fs::read_to_string(dir.join("calls")).unwrap_or_default();
    fs::write(dir.join("calls"), "").unwrap();
    calls.split_whitespace().collect::<Vec<_>>().join(" ")
}

#[test]
fn runs_on_a_standby_and_is_untouched_by_takeover_and_stop() {
    let temp = tempfile::tempdir().unwrap();
    let dir = temp.path();
    block_on(async {
        let (mut web, _) = service(dir, true);
        done(web.start_standby()).await.unwrap();
        assert_eq!(calls(dir), "monitor start");
        assert!(matches!(web.start(&context(1)), Work::Done(Ok(()))));
        assert!(matches!(web.stop(&context(1)), Work::Done(Ok(()))));
        assert_eq!(calls(dir), "");
        // The next agent adopts the running service.
        done(service(dir, true).0.start_standby()).await.unwrap();
        assert_eq!(calls(dir), "monitor");
    });
}

#[test]
fn failed_or_restarted_service_is_stopped_and_started() {
    let temp = tempfile::tempdir().unwrap();
    let dir = temp.path();
    block_on(async {
        let (mut web, _) = service(dir, true);
        done(web.start(&context(1))).await.unwrap();
        fs::write(dir.join("state"), "ill").unwrap();
        assert!(matches!(done(web.monitor()).await, Ok(Health::Failed(_))));
        calls(dir);
        done(web.start(&context(1))).await.unwrap();
        assert_eq!(calls(dir), "monitor stop monitor start");
        web.restart_at_next_start();
        done(web.start(&context(1))).await.unwrap();
        assert_eq!(calls(dir), "monitor stop monitor start");
    });
}

#[test]
fn node_without_the_service_is_not_ready_unless_failures_are_ignored() {
    let temp = tempfile::tempdir().unwrap();
    let dir = temp.path();
    block_on(async {
        let ((mut web, reports), (mut optional, _)) = (service(dir, true), service(dir, false));
        fs::write(dir.join("broken"), "").unwrap();
        assert!(done(web.start_standby()).await.is_err() && done(optional.start_standby()).await.is_err());
        assert!(matches!(web.health(), ServiceHealth::Down(why) if why.contains("start")));
        assert!(done(web.examine()).await.is_err(), "a planned move is refused");
        assert!(optional.node_service().is_none());
        assert!(web.monitor_interval() <= Some(DOWN_MONITOR_INTERVAL));

        fs::remove_file(dir.join("broken")).unwrap();
        assert!(done(web.start_standby()).await.is_err(), "the next start waits for the configured interval");
        done(optional.ensure_running()).await.unwrap();
        done(web.start_standby()).await.expect("a start by someone else is noticed");
        assert_eq!(web.health().outage(), None);
        reports.report(common(dir, "web").event(HealthEvent::Died { status: "killed".to_owned(), release: false }));
        assert_eq!(web.health(), ServiceHealth::Down("killed".to_owned()));
    });
}
