//! Agents of Debian's resource-agents.

use std::{fs, time::Duration};

use baton_config::kinds::OcfRole;
use baton_resources::{Health, Readiness, Resource as _};

use crate::lab::{context, has, isolated, output, text, until};

#[test]
fn dummy_is_started_adopted_and_stopped() {
    isolated(|lab| {
        let state = lab.path("dummy");
        let spec = lab.spec("Dummy", &[("state", text(&state))]);
        let mut resource = lab.resource(&spec);
        lab.settle(resource.attend()).unwrap();
        assert_eq!(lab.settle(resource.readiness()), Ok(Readiness::Ready));
        assert_eq!(lab.settle(resource.probe()), Ok(Health::Stopped));
        lab.stop(&mut resource);
        lab.start(&mut resource);
        assert!(state.exists());
        lab.start(&mut resource);
        drop(resource);
        let mut resource = lab.resource(&spec);
        assert_eq!(lab.settle(resource.probe()), Ok(Health::Running));
        assert_eq!(lab.settle(resource.monitor()), Ok(Health::Running));
        fs::remove_file(&state).unwrap();
        assert_eq!(lab.settle(resource.monitor()), Ok(Health::Stopped));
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
        has(&output("ip", &["-4", "addr", "show", "v0"]), &["192.0.2.10/24"]);
        assert_eq!(lab.settle(resource.monitor()), Ok(Health::Running));
        output("ip", &["addr", "del", "192.0.2.10/24", "dev", "v0"]);
        assert_eq!(lab.settle(resource.monitor()), Ok(Health::Stopped));
        lab.start(&mut resource);
        lab.stop(&mut resource);
        assert!(!output("ip", &["-4", "addr", "show", "v0"]).contains("192.0.2.10"));
        // What the agent says itself.
        let spec = lab.spec("IPaddr2", &[("ip", "192.0.2.999"), ("cidr_netmask", "24"), ("nic", "v0")]);
        lab.refused(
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
        let words = [
            "ocf:heartbeat:IPaddr2 has no parameter `ipp` (did you mean \"ip\"?)",
            "the parameter `arp_count` of ocf:heartbeat:IPaddr2 is \"many\", but must be an integer",
            "ocf:heartbeat:IPaddr2 requires the parameter `ip`",
        ];
        lab.refused(&mut resource, &words);
        has(&lab.settle(resource.attend()).unwrap_err().to_string(), &words);
        let Ok(Readiness::NotReady(why)) = lab.settle(resource.readiness()) else { panic!("it is ready") };
        has(&why, &words);
        let mut missing = lab.resource(&lab.spec("NoSuchAgent", &[]));
        lab.refused(&mut missing, &["ocf:heartbeat:NoSuchAgent", "No such file", "install"]);
        assert_eq!(lab.settle(missing.probe()), Ok(Health::Stopped));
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
        has(&fs::read_to_string(format!("/proc/{pid}/cmdline")).unwrap(), &["sleep"]);
        output("kill", &["-9", &pid]);
        until(|| lab.settle(resource.monitor()) != Ok(Health::Running), "it is called well although it was killed");
        lab.start(&mut resource);
        lab.stop(&mut resource);
        assert_eq!(lab.settle(resource.probe()), Ok(Health::Stopped));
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
        has(&fs::read_to_string(&state).unwrap(), &["master"]);
        lab.start(&mut resource);
        assert_eq!(lab.settle(resource.monitor()), Ok(Health::Running));
        fs::write(&state, "slave\n").unwrap();
        assert_eq!(lab.settle(resource.monitor()), Ok(Health::Failed("running, but not promoted".into())));
        lab.start(&mut resource);
        lab.stop(&mut resource);
        assert!(!state.exists());
        let mut spec = lab.spec("Dummy", &[]);
        spec.role = OcfRole::Promoted;
        lab.refused(&mut lab.resource(&spec), &["the resource agent has no `promote` action"]);
    });
}

#[test]
fn a_replica_runs_everywhere_and_is_promoted_where_the_group_is() {
    isolated(|lab| {
        let state = lab.path("stateful");
        let mut spec = lab.spec("Stateful", &[("state", text(&state))]);
        (spec.role, spec.replicas) = (OcfRole::Promoted, true);
        let mut resource = lab.resource(&spec);
        assert!(resource.has_roles() && resource.replicates() && resource.attend_interval().is_some());
        let role = || fs::read_to_string(&state).unwrap_or_default();
        lab.settle(resource.attend()).unwrap();
        has(&role(), &["slave"]);
        assert_eq!(lab.settle(resource.probe()), Ok(Health::Stopped), "the owner's alone counts as running");
        // It died, and is started again; its node is ready then.
        fs::remove_file(&state).unwrap();
        lab.settle(resource.attend()).unwrap();
        has(&role(), &["slave"]);
        assert_eq!(lab.settle(resource.readiness()), Ok(Readiness::Ready));

        lab.start(&mut resource);
        has(&role(), &["master"]);
        assert_eq!(lab.settle(resource.monitor()), Ok(Health::Running));
        // An agent of Baton that is started again finds it, and stops it: it stays as a replica.
        drop(resource);
        let mut resource = lab.resource(&spec);
        assert_eq!(lab.settle(resource.probe()), Ok(Health::Running));
        lab.stop(&mut resource);
        has(&role(), &["slave"]);
        lab.stop(&mut resource);
        has(&role(), &["slave"]);
    });
}

#[test]
fn a_replica_that_does_not_start_makes_its_node_unready() {
    isolated(|lab| {
        let mut spec = lab.broken("[ $1 = start ] && { echo ocf-exit-reason:no disk >&2; exit 1; }");
        (spec.role, spec.replicas) = (OcfRole::Promoted, true);
        let mut resource = lab.resource(&spec);
        has(
            &lab.settle(resource.attend()).unwrap_err().to_string(),
            &["standby start of net/agent", "`start`", "no disk"],
        );
        let Ok(Readiness::NotReady(why)) = lab.settle(resource.readiness()) else { panic!("it is ready") };
        has(&why, &["no disk"]);
    });
}

/// It may be promoted still, and the group is about to be promoted elsewhere.
#[test]
fn a_replica_that_cannot_say_what_it_is_does_not_count_as_demoted() {
    isolated(|lab| {
        // While it runs, its `monitor` fails.
        let mut spec = lab.broken("[ $1 = monitor ] && [ -e $STATE ] && exit 1");
        (spec.role, spec.replicas) = (OcfRole::Promoted, true);
        let state = lab.path("state");
        fs::write(&state, "").unwrap();
        lab.settle(lab.resource(&spec).demote(&context())).unwrap();
        assert!(!state.exists(), "it was stopped");

        let mut spec = lab.broken("[ $1 = monitor ] && exit 1; [ $1 = stop ] && exit 0");
        (spec.role, spec.replicas) = (OcfRole::Promoted, true);
        let error = lab.settle(lab.resource(&spec).demote(&context())).unwrap_err().to_string();
        has(&error, &["demote of net/agent", "`monitor`", "OCF_ERR_GENERIC"]);
    });
}

#[test]
fn delay_is_cut_off_at_the_limit() {
    isolated(|lab| {
        let spec = lab.spec("Delay", &[("startdelay", "600"), ("stopdelay", "0"), ("mondelay", "0")]);
        let mut resource = lab.within(&spec, Duration::from_secs(5));
        lab.refused(&mut resource, &["`start` timed out after 5s and was killed with its child processes"]);
        lab.settle(lab.resource(&spec).stop(&context())).unwrap();
    });
}
