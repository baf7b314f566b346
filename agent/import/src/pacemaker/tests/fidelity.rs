//! Tests that every setting either keeps its effect or is reported.

use toml::Value;

use super::{address, cib, groups, import_with, primitive, toml};

const NODES: [&str; 2] = ["a=10.99.0.1", "b=10.99.0.2"];

fn nvpairs(set: &str, pairs: &[(&str, &str)]) -> String {
    let pairs: String = pairs.iter().map(|(name, value)| format!("<nvpair name='{name}' value='{value}'/>")).collect();
    format!("<{set}>{pairs}</{set}>")
}

/// Adds child elements to a primitive.
fn with(primitive: String, children: &str) -> String {
    primitive.replace("</primitive>", &format!("{children}</primitive>"))
}

fn service(id: &str) -> String {
    with(primitive(id, &format!("systemd:{id}"), &[]), "<operations><op name='monitor' interval='9'/></operations>")
}

fn promotable(id: &str, agent: &str, parameters: &[(&str, &str)]) -> String {
    format!("<master id='{id}-clone'>{}</master>", primitive(id, agent, parameters))
}

fn with_properties(cib: &str, pairs: &[(&str, &str)]) -> String {
    cib.replace("<crm_config/>", &format!("<crm_config>{}</crm_config>", nvpairs("cluster_property_set", pairs)))
}

fn list(items: &[&str]) -> Value {
    Value::Array(items.iter().map(|item| (*item).into()).collect())
}

#[test]
fn unread_elements_attributes_and_pairs_are_reported() {
    let plain =
        cib(&[service("app"), address("ip", "192.0.2.1")].join("\n"), "<rsc_location rsc='ip' node='a' score='5'/>");
    assert!(groups(&plain).1.contains(" 0 changed, 0 left out"), "{}", groups(&plain).1);
    for (old, new, expected) in [
        ("interval='9'", "interval='9' start-delay='5'", "`start-delay=\"5\"` is not translated"),
        ("<operations>", &(nvpairs("meta_attributes", &[("priority", "3")]) + "<operations>"), "`priority` is not"),
        ("<nvpair name='nic'", "<nvpair name='mac' value='x'/><nvpair name='nic'", "`mac` is not translated"),
        ("<rsc_location", "<rsc_ticket rsc='ip' ticket='t'/><rsc_location", "`rsc_ticket` is not translated"),
        ("score='5'/>", "score='5'><lifetime/></rsc_location>", "`lifetime` is not translated"),
        ("rsc='ip'", "rsc-pattern='i.*'", "`rsc-pattern` is not supported"),
        ("interval='9'", "interval='9' on-fail='fence'", "on-fail=fence is not supported"),
    ] {
        let report = groups(&plain.replacen(old, new, 1)).1;
        assert!(report.contains(expected), "{expected}: {report}");
    }
}

fn controllers() -> String {
    ["a", "b"]
        .map(|node| {
            primitive(&format!("bmc-{node}"), "stonith:fence_ipmilan", &[("pcmk_host_list", node), ("ip", node)])
        })
        .concat()
}

#[test]
fn alternative_fence_devices_get_separate_levels() {
    let strip = primitive("strip", "stonith:fence_apc_snmp", &[("pcmk_host_map", "a:1;b:2")]);
    let (config, _) =
        import_with(&cib(&(controllers() + &strip + &service("app")), ""), &NODES).expect("a configuration");
    assert_eq!(
        [0, 1, 2].map(|at| config["fence_device"][at].get("level").and_then(Value::as_integer)),
        [None, None, Some(2)]
    );
}

#[test]
fn services_wait_for_fencing_if_they_did_under_pacemaker() {
    let fenced = cib(&(controllers() + &service("app") + &address("ip", "192.0.2.1")), "");
    let fences = |text: &str| [0, 1].map(|at| groups(text).0[at].get("fence").cloned());
    assert_eq!(fences(&fenced), [Some(list(&["device"])), None]);
    assert_eq!(fences(&with_properties(&fenced, &[("stonith-enabled", "false")])), [None, None]);
    let report = groups(&fenced.replace("fence_ipmilan", "fence_scsi")).1;
    assert!(report.contains("no longer waits for fencing"), "{report}");
}

#[test]
fn an_optional_order_within_a_group_is_kept() {
    let constraints = "<rsc_colocation rsc='app' with-rsc='disk-clone' with-rsc-role='Master' score='INFINITY'/>\n\
        <rsc_order first='disk-clone' first-action='promote' then='app' then-action='start' kind='Optional'/>";
    let resources = promotable("disk", "ocf:linbit:drbd", &[("drbd_resource", "r0")]) + &service("app");
    let app = &groups(&cib(&resources, constraints)).0[0]["resource"][1];
    assert_eq!(
        (app["name"].as_str(), app.get("requires")),
        (Some("app"), None),
        "it must require the resource above it"
    );
}

#[test]
fn differences_that_no_line_shows_are_reported() {
    let source = primitive("source", "ocf:heartbeat:IPsrcaddr", &[("ipaddress", "192.0.2.1")]);
    let members = [address("ip", "192.0.2.1"), source, service("statistics")].join("\n");
    let report = groups(&cib(&format!("<group id='web'>{members}</group>"), "")).1;
    for expected in
        ["left out: IPsrcaddr", "the whole group stops", "different default: a group moves after 3 failures"]
    {
        assert!(report.contains(expected), "{expected}: {report}");
    }
    assert!(!report.contains("fenced"), "{report}");
}

#[test]
fn the_report_cites_the_lines_of_a_crmsh_text() {
    let text = "node 1: a\nnode 2: b\nprimitive first Dummy \\\n  op monitor interval=10s on-fail=block\nprimitive second Dummy\n";
    let report = groups(text).1;
    assert!(
        report.contains(":3: changed: on-fail=block") && report.contains(":5: changed: Pacemaker did not"),
        "{report}"
    );
}

#[test]
fn properties_are_reported_according_to_their_value() {
    for (name, harmless, different) in [
        ("maintenance-mode", "false", "true"),
        ("no-quorum-policy", "stop", "ignore"),
        ("stop-all-resources", "false", "true"),
        ("start-failure-is-fatal", "false", "true"),
        ("node-health-strategy", "none", "migrate-on-red"),
    ] {
        let is_quiet = |value| {
            groups(&with_properties(&cib(&service("app"), ""), &[(name, value)])).1.contains(" 0 changed, 0 left")
        };
        assert!(is_quiet(harmless) && !is_quiet(different), "{name}");
    }
}

#[test]
fn colocation_without_ordering_creates_no_dependency() {
    let resources = [address("ip", "192.0.2.1"), service("one"), service("two")].join("\n");
    let colocated = "<rsc_colocation rsc='one' with-rsc='ip' score='INFINITY'/><rsc_colocation rsc='two' with-rsc='ip' score='INFINITY'/>";
    let (all, report) = groups(&cib(&resources, colocated));
    assert_eq!((&all[1]["with"], &all[2]["with"]), (&list(&["ip"]), &list(&["ip"])), "{report}");
    let ordered = format!("{colocated}<rsc_order first='ip' then='one'/><rsc_order first='ip' then='two'/>");
    let (all, report) = groups(&cib(&resources, &ordered));
    let requires = |number: usize| &all[0]["resource"][number]["requires"];
    assert_eq!((requires(0), requires(1)), (&list(&["vip"]), &list(&["vip"])), "{report}");
    assert!(report.contains(" 2 changed, 0 left out") && report.contains("the whole group stops"), "{report}");
}

#[test]
fn a_vip_of_the_replicas_avoids_the_primary() {
    let resources = promotable("db", "ocf:x:db", &[]) + &address("read", "192.0.2.1");
    let constraint = "<rsc_colocation rsc='read' with-rsc='db-clone' with-rsc-role='Slave' score='INFINITY'/>";
    assert_eq!(groups(&cib(&resources, constraint)).0[1]["apart"], list(&["db-clone"]));
}

#[test]
fn ping_rules_become_checks_that_count_the_hosts() {
    let ping = primitive("ping", "ocf:pacemaker:ping", &[("host_list", "192.0.2.8 192.0.2.9"), ("multiplier", "100")]);
    let resources = format!("<clone id='pings'>{ping}</clone>{}", address("ip", "192.0.2.1"));
    let group =
        |rule: &str| groups(&cib(&resources, &format!("<rsc_location rsc='ip'>{rule}</rsc_location>"))).0[0].clone();
    for (below, required_hosts) in [("1", "1"), ("200", "2")] {
        let rule =
            format!("<rule score='-INFINITY'><expression attribute='pingd' operation='lt' value='{below}'/></rule>");
        let check = &group(&rule)["resource"][0];
        assert_eq!(
            check["command"].as_array().expect("a command")[3..],
            [required_hosts, "192.0.2.8", "192.0.2.9"].map(Value::from)
        );
    }
    let weighted = group("<rule score-attribute='pingd'><expression attribute='pingd' operation='defined'/></rule>");
    assert_eq!(
        (&weighted["track"][1]["weight"], &weighted["stickiness"], weighted.get("resource")),
        (&100.into(), &0.into(), None)
    );
}

#[test]
fn rules_on_static_node_attributes_are_evaluated() {
    let rule = |attribute: &str| {
        let rule =
            format!("<rule score='-INFINITY'><expression attribute='{attribute}' operation='ne' value='fast'/></rule>");
        let node = format!("uname='b'>{}</node>", nvpairs("instance_attributes", &[("disk", "Fast")]));
        groups(
            &cib(&service("app"), &format!("<rsc_location rsc='app'>{rule}</rsc_location>"))
                .replace("uname='b'/>", &node),
        )
    };
    assert_eq!(rule("disk").0[0]["nodes"], list(&["b"]));
    let (all, report) = rule("transient");
    assert!(all[0].get("nodes").is_none() && report.contains("`transient` is set at run time"), "{report}");
}

#[test]
fn stopped_resources_and_their_dependents_are_commented_out() {
    let stopped = with(service("second"), &nvpairs("meta_attributes", &[("target-role", "Stopped")]));
    let resources = format!(
        "<group id='g'>{}{stopped}{}</group>{}{}",
        service("first"),
        service("third"),
        service("later"),
        service("banned")
    );
    let constraints = "<rsc_order first='g' then='later'/>\
        <rsc_location rsc='banned' node='a' score='-1'/><rsc_location rsc='banned' node='b' score='-INFINITY'/>";
    let text = cib(&resources, constraints);
    let (all, report) = groups(&text);
    assert_eq!(
        (all.as_array().map(Vec::len), all[0]["resource"].as_array().map(Vec::len)),
        (Some(1), Some(1)),
        "{report}"
    );
    let written = import_with(&text, &NODES).expect("a configuration").1.toml;
    for name in ["second", "third", "later", "banned"] {
        assert!(written.contains(&format!("# unit = \"{name}.service\"")), "{name}: {written}");
    }
}

#[test]
fn operation_defaults_apply_to_operations_that_are_not_listed() {
    let defaults =
        format!("<op_defaults>{}</op_defaults></configuration>", nvpairs("meta_attributes", &[("timeout", "600")]));
    let resource = &groups(&cib(&service("app"), "").replace("</configuration>", &defaults)).0[0]["resource"][0];
    for key in ["start_timeout", "stop_timeout", "monitor_timeout"] {
        assert_eq!(resource[key], "600s".into(), "{key}");
    }
}

#[test]
fn every_disk_is_covered_by_the_fencing_method() {
    let mount = |id, device| {
        primitive(
            id,
            "ocf:heartbeat:Filesystem",
            &[("device", device), ("directory", &format!("/{id}")), ("fstype", "xfs")],
        )
    };
    let drbd = promotable("r0", "ocf:linbit:drbd", &[("drbd_resource", "r0")]);
    let constraint = "<rsc_colocation rsc='g' with-rsc='r0-clone' with-rsc-role='Master' score='INFINITY'/>";
    let fence = |device, more: &str| {
        let resources = format!("{drbd}<group id='g'>{}{}</group>{more}", mount("x", "/dev/drbd0"), mount("y", device));
        groups(&cib(&resources, constraint)).0[0]["fence"].clone()
    };
    assert_eq!(fence("/dev/drbd1", ""), list(&["drbd"]));
    assert_eq!(fence("/dev/sdb", ""), list(&["manual"]));
    assert_eq!(fence("/dev/sdb", &primitive("sbd", "stonith:external/sbd", &[])), list(&["watchdog"]));
    assert_eq!(groups(&cib(&primitive("m", "systemd:srv.mount", &[]), "")).0[0]["fence"], list(&["manual"]));
}

#[test]
fn allow_migrate_enables_live_migration() {
    let parameters = [("config", "/etc/libvirt/qemu/vm.xml"), ("migration_transport", "ssh")];
    let guest = |allowed| {
        let meta = nvpairs("meta_attributes", &[("allow-migrate", allowed)]);
        groups(&cib(&with(primitive("vm", "ocf:heartbeat:VirtualDomain", &parameters), &meta), "")).0[0]["resource"][0]
            .clone()
    };
    assert_eq!((&guest("true")["migrate"], guest("false").get("migrate")), (&"qemu+ssh://{node}/system".into(), None));
}

#[test]
fn a_vip_without_an_interface_follows_its_network_or_is_asked_for() {
    let bare = |id, ip| primitive(id, "ocf:heartbeat:IPaddr2", &[("ip", ip), ("cidr_netmask", "24")]);
    let text = cib(&[address("known", "192.0.2.1"), bare("near", "192.0.2.2"), bare("far", "10.0.0.1")].concat(), "");
    let questions = import_with(&text, &NODES).expect("a configuration").1.questions;
    assert!(questions.len() == 1 && questions[0].contains("the interface of 10.0.0.1"), "{questions:?}");
}

#[test]
fn comments_and_shell_prompts_around_the_xml_are_skipped() {
    let xml = format!("<?xml version='1.0'?>\n{}", cib(&service("app"), ""));
    for before in ["<!-- saved on Monday -->\n", "# the old cluster\n", "[root@a ~]# cibadmin --query\n"] {
        let (all, report) = groups(&format!("{before}{xml}[root@a ~]# \n"));
        assert!(all[0]["name"] == "app".into() && report.contains("cib.xml:7-8: converted: [[voter]]"), "{report}");
    }
}

#[test]
fn crmsh_converts_its_own_text() {
    let text =
        "node 1: a\nnode 2: b\nprimitive ip IPaddr2 \\\n\tparams ip=192.0.2.1 cidr_netmask=24\nlocation l ip 50: b\n";
    match import_with(text, &NODES) {
        Ok((config, _)) => assert_eq!(config["group"][0]["prefer"], toml("b = 50")),
        Err(error) => {
            assert!(error.contains("only where crmsh is installed") && error.contains("cibadmin --query"), "{error}")
        }
    }
}
