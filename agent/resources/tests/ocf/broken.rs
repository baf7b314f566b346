//! Tests with misbehaving OCF agents.

use std::{fs, time::Duration};

use baton_resources::{Health, Resource as _, Standby as _};

use crate::lab::{assert_contains, context, isolated, until};

#[test]
fn exit_codes_are_explained_with_the_exit_reason() {
    isolated(|lab| {
        for (code, expected) in [
            (1, "OCF_ERR_GENERIC"),
            (2, "OCF_ERR_ARGS"),
            (3, "OCF_ERR_UNIMPLEMENTED"),
            (4, "OCF_ERR_PERM"),
            (5, "OCF_ERR_INSTALLED"),
            (6, "OCF_ERR_CONFIGURED"),
            (9, "OCF_FAILED_PROMOTED"),
            (77, "an exit code that OCF does not define"),
        ] {
            let body = format!("[ $1 = start ] && {{ echo ocf-exit-reason:because of {code} >&2; exit {code}; }}");
            lab.assert_start_fails(
                &mut lab.resource(&lab.broken(&body)),
                &["`start` returned ", expected, &format!(", reason “because of {code}”;")],
            );
        }
        let body = "[ $1 = monitor ] && { echo ill >&2; exit 1; }";
        let Ok(Health::Failed(reason)) = lab.complete(lab.resource(&lab.broken(body)).monitor()) else {
            panic!("the monitor should fail")
        };
        assert_contains(&reason, &["OCF_ERR_GENERIC", "“ill”"]);
        for code in [190, 191] {
            let health = lab.complete(lab.resource(&lab.broken(&format!("[ $1 = monitor ] && exit {code}"))).monitor());
            assert_eq!(health == Ok(Health::Running), code == 190, "{health:?}");
        }
    });
}

#[test]
fn false_success_of_start_or_stop_is_detected() {
    isolated(|lab| {
        lab.assert_start_fails(
            &mut lab.resource(&lab.broken("[ $1 = start ] && exit 0")),
            &["not running after a successful start"],
        );
        let mut resource = lab.resource(&lab.broken("[ $1 = stop ] && exit 0"));
        lab.start(&mut resource);
        let error = lab.complete(resource.stop(&context())).unwrap_err().to_string();
        assert_contains(&error, &["`stop` succeeded, but `monitor` then returned OCF_SUCCESS"]);
    });
}

#[test]
fn stop_is_skipped_for_a_resource_that_never_ran() {
    isolated(|lab| {
        // This imitates an agent whose configuration only the owner can read.
        let body = "[ $1 = stop ] && [ ! -e $STATE ] && { echo no configuration >&2; exit 6; }";
        lab.complete(lab.resource(&lab.broken(body)).stop(&context())).unwrap();
        let mut first = lab.resource(&lab.broken(body));
        lab.start(&mut first);
        drop(first);
        // Baton's agent restarts without saved state.
        lab.complete(lab.resource(&lab.broken(body)).stop(&context())).unwrap();
        assert!(!lab.path("state").exists());
        // A resource whose start was attempted is stopped, regardless of its probe.
        let mut half = lab.resource(&lab.broken("[ $1 = start ] && exit 1; [ $1 = stop ] && touch $STATE.stopped"));
        lab.complete(half.start(&context())).unwrap_err();
        lab.complete(half.stop(&context())).unwrap();
        assert!(lab.path("state.stopped").exists());
    });
}

#[test]
fn hung_action_is_killed_with_its_children() {
    isolated(|lab| {
        let pid = lab.path("pid");
        let body = format!("[ $1 = start ] && {{ sleep 600 & echo $! >{}; wait; }}", pid.display());
        let mut resource = lab.resource(&lab.broken(&body));
        assert!(lab.cancel_after(resource.start(&context()), Duration::from_secs(2)).is_none());
        lab.stop(&mut resource);
        let pid = fs::read_to_string(pid).unwrap().trim().to_owned();
        // The orphan may not have been reaped yet, so accept a zombie.
        let ended = || match fs::read_to_string(format!("/proc/{pid}/stat")) {
            Ok(stat) => stat.rsplit(") ").next().unwrap().starts_with(['Z', 'X']),
            Err(_) => true,
        };
        until(ended, "the agent's child is still running");
    });
}

#[test]
fn advised_times_apply_unless_configured() {
    isolated(|lab| {
        let mut spec = lab.broken("");
        let mut resource = lab.resource(&spec);
        lab.complete(resource.start_standby()).unwrap();
        assert_eq!(resource.timeouts().start, crate::lab::TIMEOUT, "a configured timeout takes precedence");
        spec.given = baton_resources::ocf::config::ExplicitTimes::default();
        let mut resource = lab.resource(&spec);
        lab.complete(resource.start_standby()).unwrap();
        let times = resource.timeouts();
        let seconds = [times.start, times.stop, times.monitor, times.probe].map(|t| t.as_secs());
        assert_eq!((seconds, resource.monitor_interval()), ([7, 8, 9, 9], Some(Duration::from_secs(33))));
    });
}

#[test]
fn an_agent_sees_the_whole_environment_and_nothing_of_batons() {
    isolated(|lab| {
        let file = lab.path("environment");
        let mut spec = lab.broken(&format!("[ $1 = monitor ] && env >{}", file.display()));
        spec.parameters.insert("x".into(), "7".into());
        let mut resource = lab.resource(&spec);
        lab.complete(resource.monitor()).unwrap();
        let seen = fs::read_to_string(&file).unwrap();
        for line in [
            "OCF_RESKEY_x=7",
            "OCF_RA_VERSION_MAJOR=1",
            "OCF_RESOURCE_INSTANCE=net@agent",
            "OCF_RESOURCE_TYPE=Broken",
            "OCF_RESOURCE_PROVIDER=test",
            "OCF_RESKEY_CRM_meta_name=monitor",
            "OCF_RESKEY_CRM_meta_interval=10000",
            "OCF_RESKEY_CRM_meta_timeout=60000",
            "OCF_RESKEY_CRM_meta_on_node=n1",
            "HA_RSCTMP=/run/resource-agents",
        ] {
            assert!(seen.lines().any(|l| l == line), "no {line} in {seen}");
        }
        assert!(!seen.contains("CARGO") && !seen.contains("BATON_TEST"), "{seen}");
        lab.complete(resource.probe()).unwrap();
        assert_contains(&fs::read_to_string(&file).unwrap(), &["OCF_RESKEY_CRM_meta_interval=0\n"]);
    });
}

#[test]
fn invalid_metadata_fails_a_start_but_not_a_stop() {
    isolated(|lab| {
        let mut resource = lab.resource(&lab.broken("[ $1 = meta-data ] && { echo '<resource-agent><x>'; exit 0; }"));
        lab.assert_start_fails(&mut resource, &["cannot parse the `meta-data` output"]);
        lab.stop(&mut resource);
        let mut resource = lab.resource(&lab.broken("[ $1 = meta-data ] && { echo no >&2; exit 1; }"));
        lab.assert_start_fails(&mut resource, &["`meta-data` exited with 1: no"]);
    });
}
