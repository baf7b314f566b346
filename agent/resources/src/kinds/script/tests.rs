//! Tests with real shell scripts.

use std::{
    fs,
    path::{Path, PathBuf},
};

use tempfile::TempDir;

use super::*;
use crate::common::tests::*;
use baton_host::process;

/// A service that sleeps in its own session and has a PID file.
const SERVICE: &str = r#"
pid=$(cat pid 2>/dev/null)
case $BATON_ACTION in
start) [ "$BATON_ACTION" = "$2" ] || exit 90; setsid sleep 600 & echo $! > pid; echo "$BATON_GROUP $BATON_RESOURCE $BATON_NODE $BATON_EPOCH $1 $EXTRA" > seen;;
stop) [ -n "$pid" ] && kill $pid; rm -f pid; true;;
monitor) [ -n "$pid" ] || exit 7; kill -0 $pid;;
esac"#;

fn script(dir: &Path, body: &str) -> Script {
    let path = dir.join("service");
    fs::write(&path, format!("cd {}\n{body}\n", dir.display())).unwrap();
    // Pass the file to the shell instead of executing it. A process that another test is spawning
    // may still have it open for writing.
    let command = vec!["/bin/sh".to_owned(), path.to_str().unwrap().to_owned(), "web server".to_owned()];
    let environment = [("EXTRA".to_owned(), "more".to_owned())].into();
    Script::new(&common(dir, "unit"), Spec { command, environment, reload: true })
}

fn dir() -> (TempDir, PathBuf) {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().to_owned();
    (dir, path)
}

#[test]
fn service_is_started_monitored_and_stopped() {
    let (_keep, dir) = dir();
    block_on(async {
        let mut script = script(&dir, SERVICE);
        assert_eq!(done(script.probe()).await, Ok(Health::Stopped));
        done(script.start(&context(7))).await.unwrap();
        assert_eq!(fs::read_to_string(dir.join("seen")).unwrap(), "g unit here 7 web server more\n");
        assert_eq!(done(script.monitor()).await, Ok(Health::Running));
        done(script.stop(&context(7))).await.unwrap();
        assert_eq!(done(script.monitor()).await, Ok(Health::Stopped));
        done(script.stop(&context(7))).await.unwrap();
    });
}

#[test]
fn failure_reports_exit_status_and_output() {
    let (_keep, dir) = dir();
    block_on(async {
        let mut script = script(&dir, "echo first; echo 'no such disk' >&2; exit 4");
        let error = done(script.start(&context(1))).await.unwrap_err().to_string();
        assert!(
            error.contains("start of g/unit") && error.contains("exited with 4, output “first | no such disk”"),
            "{error}"
        );
        assert!(error.contains("g@unit.log"), "{error}");
        let Health::Failed(reason) = done(script.monitor()).await.unwrap() else { panic!("the monitor should fail") };
        assert!(reason.contains("exited with 4"), "{reason}");
        let mut missing = Script::new(
            &common(&dir, "gone"),
            Spec { command: vec!["/nonexistent".into()], environment: Default::default(), reload: false },
        );
        let error = done(missing.start(&context(1))).await.unwrap_err();
        assert!(matches!(error, ResourceError::Failed { errno: Some(libc::ENOENT), .. }), "{error}");
    });
}

#[test]
fn stop_is_skipped_for_a_service_that_never_ran() {
    let (_keep, dir) = dir();
    block_on(async {
        let mut unit = script(&dir, "case $BATON_ACTION in monitor) exit 7;; start) exit 0;; esac; exit 1");
        done(unit.stop(&context(1))).await.unwrap();
        done(unit.start(&context(2))).await.unwrap();
        assert!(done(unit.stop(&context(2))).await.is_err(), "a started service must be stopped");
    });
}

#[test]
fn a_reload_runs_the_action_only_if_the_script_declares_it() {
    let (_keep, dir) = dir();
    block_on(async {
        let mut script = script(&dir, "echo $BATON_ACTION >> actions");
        done(script.reload(ReloadStep::Validate)).await.unwrap();
        done(script.reload(ReloadStep::Apply)).await.unwrap();
        script.spec.reload = false;
        assert!(done(script.reload(ReloadStep::Apply)).await.unwrap_err().to_string().contains("`reload = true`"));
        assert_eq!(fs::read_to_string(dir.join("actions")).unwrap(), "reload\n");
    });
}

#[test]
fn stop_fails_if_the_service_keeps_running() {
    let (_keep, dir) = dir();
    block_on(async {
        let error = done(script(&dir, "exit 0").stop(&context(1))).await.unwrap_err().to_string();
        assert!(error.contains("`monitor` reports that the service is still running"), "{error}");
    });
}

#[test]
fn cancelled_action_is_killed_with_its_children_before_the_next() {
    let (_keep, dir) = dir();
    block_on(async {
        let mut script = script(&dir, "[ $BATON_ACTION = start ] || exit 7\nsleep 600 & echo $! > child; wait");
        let child = || fs::read_to_string(dir.join("child")).ok().and_then(|t| t.trim().parse::<u32>().ok());
        let start = Work::pending(async {
            // Cancel the start once the child is running, instead of after a fixed time.
            tokio::select! {
                done = done(script.start(&context(1))) => done,
                () = until(|| child().is_some()) => Err(script_error()),
            }
        });
        assert_eq!(done(start).await, Err(script_error()));
        let child = child().unwrap();
        // `stop` exits with 7 and so fails. What matters is that the child has been killed.
        assert!(done(script.stop(&context(1))).await.is_err());
        until(|| !process::is_alive(child)).await;
    });
}

#[test]
fn action_left_by_the_previous_agent_is_killed_first() {
    let (_keep, dir) = dir();
    let argv = ["/bin/sleep", "600"].map(str::to_owned);
    let leftover = process::launch(process::Launch {
        argv: &argv,
        environment: &[],
        directory: &dir,
        account: None,
        session: false,
        cgroups: &[],
        output: fs::File::create(dir.join("out")).unwrap(),
    })
    .unwrap();
    fs::write(dir.join("g@unit.action"), serde_json::to_vec(&leftover.identity().unwrap()).unwrap()).unwrap();
    block_on(async {
        let mut script = script(&dir, &format!("kill -0 {} && exit 1; exit 7", leftover.pid()));
        assert_eq!(done(script.probe()).await, Ok(Health::Stopped));
    });
    assert!(!dir.join("g@unit.action").exists());
}

fn script_error() -> ResourceError {
    ResourceError::TimedOut { resource: "g/unit".into(), operation: Operation::Start, limit: Duration::ZERO }
}
