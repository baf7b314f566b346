//! Tests with the agents from Debian's resource-agents package.

use std::{fs, time::Duration};

use baton_resources::ocf::config::OcfRole;
use baton_resources::{Capabilities as _, Health, Promotable as _, Readiness, Resource as _, Standby as _};

use crate::lab::{assert_contains, context, isolated, output, text, until};

#[test]
fn dummy_is_started_adopted_and_stopped() {
    isolated(|lab| {
        let state = lab.path("dummy");
        let spec = lab.spec("Dummy", &[("state", text(&state))]);
        let mut resource = lab.resource(&spec);
        lab.complete(resource.start_standby()).unwrap();
        assert_eq!(lab.complete(resource.readiness()), Ok(Readiness::Ready));
        assert_eq!(lab.complete(resource.probe()), Ok(Health::Stopped));
        lab.stop(&mut resource);
        lab.start(&mut resource);
        assert!(state.exists());
        lab.start(&mut resource);
        drop(resource);
        let mut resource = lab.resource(&spec);
        assert_eq!(lab.complete(resource.probe()), Ok(Health::Running));
        assert_eq!(lab.complete(resource.monitor()), Ok(Health::Running));
        fs::remove_file(&state).unwrap();
        assert_eq!(lab.complete(resource.monitor()), Ok(Health::Stopped));
        lab.start(&mut resource);
        lab.stop(&mut resource);
        assert!(!state.exists());
        lab.stop(&mut resource);
    });
}

#[test]
fn ipaddr2_moves_an_address() {
    isolated(|lab| {
        output("ip", &["link", "set", "lo", "up"]);
        output("ip", &["link", "add", "v0", "type", "veth", "peer", "name", "v1"]);
        for device in ["v0", "v1"] {
            output("ip", &["link", "set", device, "up"]);
        }
        let spec = lab.spec("IPaddr2", &[("ip", "192.0.2.10"), ("cidr_netmask", "24"), ("nic", "v0")]);
        let mut resource = lab.resource(&spec);
        lab.start(&mut resource);
        assert_contains(&output("ip", &["-4", "addr", "show", "v0"]), &["192.0.2.10/24"]);
        assert_eq!(lab.complete(resource.monitor()), Ok(Health::Running));
        output("ip", &["addr", "del", "192.0.2.10/24", "dev", "v0"]);
        assert_eq!(lab.complete(resource.monitor()), Ok(Health::Stopped));
        lab.start(&mut resource);
        lab.stop(&mut resource);
        assert!(!output("ip", &["-4", "addr", "show", "v0"]).contains("192.0.2.10"));
        // The agent itself rejects an invalid address.
        let spec = lab.spec("IPaddr2", &[("ip", "192.0.2.999"), ("cidr_netmask", "24"), ("nic", "v0")]);
        lab.assert_start_fails(
            &mut lab.resource(&spec),
            &["start of net/agent (ocf:heartbeat:IPaddr2) failed: `start` returned ", "correct `parameters`"],
        );
    });
}

#[test]
fn parameters_are_checked_before_anything_is_started() {
    isolated(|lab| {
        let spec = lab.spec("IPaddr2", &[("ipp", "192.0.2.10"), ("arp_count", "many")]);
        let mut resource = lab.resource(&spec);
        let expected = [
            "ocf:heartbeat:IPaddr2 has no parameter `ipp` (did you mean \"ip\"?)",
            "the parameter `arp_count` of ocf:heartbeat:IPaddr2 is \"many\", but must be an integer",
            "ocf:heartbeat:IPaddr2 requires the parameter `ip`",
        ];
        lab.assert_start_fails(&mut resource, &expected);
        assert_contains(&lab.complete(resource.start_standby()).unwrap_err().to_string(), &expected);
        let Ok(Readiness::NotReady(reason)) = lab.complete(resource.readiness()) else {
            panic!("the node should not be ready")
        };
        assert_contains(&reason, &expected);
        let mut missing = lab.resource(&lab.spec("NoSuchAgent", &[]));
        lab.assert_start_fails(&mut missing, &["ocf:heartbeat:NoSuchAgent", "No such file", "install"]);
        assert_eq!(lab.complete(missing.probe()), Ok(Health::Stopped));
    });
}

#[test]
fn anything_runs_a_process_that_outlives_the_agents_call() {
    isolated(|lab| {
        let pidfile = lab.path("pid");
        let spec =
            lab.spec("anything", &[("binfile", "/bin/sleep"), ("cmdline_options", "600"), ("pidfile", text(&pidfile))]);
        let mut resource = lab.resource(&spec);
        lab.start(&mut resource);
        let pid = fs::read_to_string(&pidfile).unwrap().trim().to_owned();
        assert_contains(&fs::read_to_string(format!("/proc/{pid}/cmdline")).unwrap(), &["sleep"]);
        output("kill", &["-9", &pid]);
        until(|| lab.complete(resource.monitor()) != Ok(Health::Running), "the killed process still counts as running");
        lab.start(&mut resource);
        lab.stop(&mut resource);
        assert_eq!(lab.complete(resource.probe()), Ok(Health::Stopped));
    });
}

#[test]
fn stateful_is_promoted_and_demoted() {
    isolated(|lab| {
        let state = lab.path("stateful");
        let mut spec = lab.spec("Stateful", &[("state", text(&state))]);
        spec.role = OcfRole::Promoted;
        let mut resource = lab.resource(&spec);
        lab.start(&mut resource);
        assert_contains(&fs::read_to_string(&state).unwrap(), &["master"]);
        lab.start(&mut resource);
        assert_eq!(lab.complete(resource.monitor()), Ok(Health::Running));
        fs::write(&state, "slave\n").unwrap();
        assert_eq!(lab.complete(resource.monitor()), Ok(Health::Failed("running, but not promoted".into())));
        lab.start(&mut resource);
        lab.stop(&mut resource);
        assert!(!state.exists());
        let mut spec = lab.spec("Dummy", &[]);
        spec.role = OcfRole::Promoted;
        lab.assert_start_fails(&mut lab.resource(&spec), &["the resource agent has no `promote` action"]);
    });
}

#[test]
fn a_replica_runs_everywhere_and_is_promoted_where_the_group_is() {
    isolated(|lab| {
        let state = lab.path("stateful");
        let mut spec = lab.spec("Stateful", &[("state", text(&state))]);
        (spec.role, spec.replicas) = (OcfRole::Promoted, true);
        let mut resource = lab.resource(&spec);
        assert!(
            resource.promotable().is_some()
                && resource.standby_mode().is_replica()
                && resource.standby_mode().is_polled()
        );
        let role = || fs::read_to_string(&state).unwrap_or_default();
        lab.complete(resource.start_standby()).unwrap();
        assert_contains(&role(), &["slave"]);
        assert_eq!(lab.complete(resource.probe()), Ok(Health::Stopped), "only a promoted instance counts as running");
        // A replica that has died is restarted, and its node is then ready.
        fs::remove_file(&state).unwrap();
        lab.complete(resource.start_standby()).unwrap();
        assert_contains(&role(), &["slave"]);
        assert_eq!(lab.complete(resource.readiness()), Ok(Readiness::Ready));

        lab.start(&mut resource);
        assert_contains(&role(), &["master"]);
        assert_eq!(lab.complete(resource.monitor()), Ok(Health::Running));
        // A restarted Baton agent finds the promoted instance. A stop leaves it running as a
        // replica.
        drop(resource);
        let mut resource = lab.resource(&spec);
        assert_eq!(lab.complete(resource.probe()), Ok(Health::Running));
        lab.stop(&mut resource);
        assert_contains(&role(), &["slave"]);
        lab.stop(&mut resource);
        assert_contains(&role(), &["slave"]);
    });
}

#[test]
fn a_replica_that_does_not_start_makes_its_node_unready() {
    isolated(|lab| {
        let mut spec = lab.broken("[ $1 = start ] && { echo ocf-exit-reason:no disk >&2; exit 1; }");
        (spec.role, spec.replicas) = (OcfRole::Promoted, true);
        let mut resource = lab.resource(&spec);
        assert_contains(
            &lab.complete(resource.start_standby()).unwrap_err().to_string(),
            &["standby start of net/agent", "`start`", "no disk"],
        );
        let Ok(Readiness::NotReady(reason)) = lab.complete(resource.readiness()) else {
            panic!("the node should not be ready")
        };
        assert_contains(&reason, &["no disk"]);
    });
}

/// The replica may still be promoted, and the group is about to be promoted elsewhere.
#[test]
fn replica_with_a_failing_monitor_does_not_count_as_demoted() {
    isolated(|lab| {
        // `monitor` fails while the replica runs.
        let mut spec = lab.broken("[ $1 = monitor ] && [ -e $STATE ] && exit 1");
        (spec.role, spec.replicas) = (OcfRole::Promoted, true);
        let state = lab.path("state");
        fs::write(&state, "").unwrap();
        lab.complete(lab.resource(&spec).demote(&context())).unwrap();
        assert!(!state.exists(), "the replica should have been stopped");

        let mut spec = lab.broken("[ $1 = monitor ] && exit 1; [ $1 = stop ] && exit 0");
        (spec.role, spec.replicas) = (OcfRole::Promoted, true);
        let error = lab.complete(lab.resource(&spec).demote(&context())).unwrap_err().to_string();
        assert_contains(&error, &["demote of net/agent", "`monitor`", "OCF_ERR_GENERIC"]);
    });
}

#[test]
fn delay_agent_is_killed_at_the_timeout() {
    isolated(|lab| {
        let spec = lab.spec("Delay", &[("startdelay", "600"), ("stopdelay", "0"), ("mondelay", "0")]);
        let mut resource = lab.resource_with_timeout(&spec, Duration::from_secs(5));
        lab.assert_start_fails(&mut resource, &["`start` timed out after 5s and was killed with its child processes"]);
        lab.complete(lab.resource(&spec).stop(&context())).unwrap();
    });
}
