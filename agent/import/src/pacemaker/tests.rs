//! Tests of the Pacemaker import on small CIBs.

mod fidelity;

use std::{fs, path::Path};

use toml::Value;

use super::*;

/// Returns a two-node CIB with these resources and constraints.
fn cib(resources: &str, constraints: &str) -> String {
    format!(
        "<cib>\n<configuration>\n<crm_config/>\n<nodes>\n<node id='1' uname='a'/>\n<node id='2' uname='b'/>\n</nodes>\n\
         <resources>\n{resources}\n</resources>\n<constraints>\n{constraints}\n</constraints>\n</configuration>\n</cib>\n"
    )
}

fn primitive(id: &str, agent: &str, parameters: &[(&str, &str)]) -> String {
    let (class, rest) = agent.split_once(':').expect("a class");
    let agent = match rest.split_once(':') {
        Some((provider, agent)) => format!("provider='{provider}' type='{agent}'"),
        None => format!("type='{rest}'"),
    };
    let pairs: String =
        parameters.iter().map(|(name, value)| format!("<nvpair name='{name}' value='{value}'/>")).collect();
    format!(
        "<primitive id='{id}' class='{class}' {agent}><instance_attributes>{pairs}</instance_attributes></primitive>"
    )
}

fn refused(text: &str) -> String {
    import_with(text, &[]).err().unwrap_or_default()
}

fn import_with(text: &str, nodes: &[&str]) -> Result<(Value, Imported), String> {
    let dir = tempfile::tempdir().expect("a directory");
    let path = dir.path().join("cib.xml");
    fs::write(&path, text).expect("a file");
    let nodes = nodes.iter().map(|m| m.parse().expect("a machine")).collect();
    let arbiters = vec!["arb=10.99.0.3".parse().expect("a machine")];
    let imported = super::import(&path, &ImportOptions { nodes, arbiters, ..ImportOptions::default() })
        .map_err(|e| e.to_string())?;
    let value: toml::Table = imported.toml.parse().expect("TOML");
    Ok((Value::Table(value), imported))
}

/// Imports a CIB, validates the result, and returns its groups and the report.
fn groups(text: &str) -> (Value, String) {
    let (config, imported) = import_with(text, &["a=10.99.0.1", "b=10.99.0.2"]).expect("a configuration");
    let key = baton_config::ClusterKey::from_bytes([1; 32]);
    if let Err(diagnostics) =
        baton_config::check_text(Path::new("baton.toml"), &imported.toml, Some("a"), &key, baton_resources::parsers())
    {
        panic!("{diagnostics:#}\n{}", imported.toml);
    }
    (config["group"].clone(), imported.report.render())
}

fn toml(text: &str) -> Value {
    Value::Table(text.parse().expect("TOML"))
}

fn address(id: &str, ip: &str) -> String {
    primitive(id, "ocf:heartbeat:IPaddr2", &[("ip", ip), ("cidr_netmask", "24"), ("nic", "eth0")])
}

#[test]
fn colocated_resources_form_one_ordered_group() {
    let disk = primitive("disk", "ocf:linbit:drbd", &[("drbd_resource", "r0")]);
    let mount = [("device", "/dev/drbd0"), ("directory", "/srv/"), ("fstype", "ext4")];
    let resources = [
        format!("<group id='db'>{}{}</group>", address("ip", "192.0.2.5"), primitive("server", "lsb:postgresql", &[])),
        primitive("data", "ocf:heartbeat:Filesystem", &mount),
        format!(
            "<clone id='disks'><meta_attributes><nvpair name='promotable' value='true'/></meta_attributes>{disk}</clone>"
        ),
    ];
    let constraints = "<rsc_colocation rsc='data' with-rsc='disks' with-rsc-role='Promoted' score='INFINITY'/>\
                       <rsc_colocation rsc='db' with-rsc='data' score='INFINITY'/>\
                       <rsc_order first='disks' then='data' first-action='promote'/><rsc_order first='data' then='db'/>";
    let (groups, report) = groups(&cib(&resources.join("\n"), constraints));
    let expected = "name = 'db'\nfence = ['drbd']\n[[vip]]\naddress = '192.0.2.5/24'\n\
                    [[resource]]\nname = 'disk'\nkind = 'drbd'\nresource = 'r0'\n\
                    [[resource]]\nname = 'data'\nkind = 'filesystem'\ndevice = '/dev/drbd0'\nmount = '/srv'\ntype = 'ext4'\n\
                    [[resource]]\nname = 'server'\nkind = 'systemd'\nunit = 'postgresql.service'\nrequires = ['data', 'vip']";
    assert_eq!(groups.as_array().map(Vec::as_slice), Some([toml(expected)].as_slice()), "{report}");
}

#[test]
fn mandatory_and_advisory_constraints_are_distinguished() {
    let resources =
        [address("one", "192.0.2.1"), address("two", "192.0.2.2"), address("three", "192.0.2.3")].join("\n");
    let constraints = "<rsc_location id='l1' rsc='one' node='a' score='50'/>\
                       <rsc_location id='l2' rsc='two' node='a' score='-INFINITY'/>\
                       <rsc_location id='cli-prefer-three' rsc='three' node='b' score='INFINITY'/>\n\
                       <rsc_colocation id='c1' rsc='one' with-rsc='three' score='-INFINITY'/>\n\
                       <rsc_colocation id='c2' rsc='one' with-rsc='two' score='20'/>\n\
                       <rsc_order id='o1' first='one' then='two' kind='Optional'/>\n\
                       <rsc_order id='o2' first='one' then='three'/><rsc_order id='o3' first='three' then='one'/>";
    let (groups, report) = groups(&cib(&resources, constraints));
    let first = "name = 'one'\nprefer = { a = 50 }\nstickiness = 0\nfailback = true\napart = ['three']\nprefer_with = { two = 20 }\n[[vip]]\naddress = '192.0.2.1/24'";
    assert_eq!(groups[0], toml(first), "{report}");
    assert_eq!(groups[1]["nodes"], Value::Array(vec!["b".into()]));
    assert_eq!(groups[1]["prefer_after"], Value::Array(vec!["one".into()]));
    assert_eq!(groups[2]["after"], Value::Array(vec!["one".into()]));
    for expected_text in ["leftover from a move or ban command", "would create a cycle"] {
        assert!(report.contains(expected_text), "{expected_text}: {report}");
    }
}

#[test]
fn clone_joins_the_first_dependent_group_or_gets_its_own() {
    let clone = |id: &str, agent: &str| format!("<clone id='{id}-clone'>{}</clone>", primitive(id, agent, &[]));
    let resources = [
        address("one", "192.0.2.1"),
        address("two", "192.0.2.2"),
        clone("proxy", "systemd:haproxy"),
        clone("queue", "ocf:heartbeat:rabbitmq-cluster"),
        clone("dlm", "ocf:pacemaker:controld"),
    ];
    let constraints = "<rsc_colocation rsc='one' with-rsc='proxy-clone' score='INFINITY'/>\n\
                       <rsc_colocation rsc='two' with-rsc='proxy-clone' score='INFINITY'/>\n\
                       <rsc_order first='queue-clone' then='two'/>";
    let (groups, report) = groups(&cib(&resources.join("\n"), constraints));
    let resources: Vec<_> = groups.as_array().expect("groups").iter().map(|group| &group["resource"][0]).collect();
    let expected = [
        "name = 'proxy'\nkind = 'systemd'\nunit = 'haproxy.service'\neverywhere = true",
        "name = 'proxy'\nkind = 'check'\nscope = 'node'\non_failure = 'move'\n\
         command = ['/bin/systemctl', 'is-active', '--quiet', 'haproxy.service']",
        "name = 'queue'\nkind = 'ocf'\nagent = 'ocf:heartbeat:rabbitmq-cluster'\neverywhere = true",
    ];
    assert_eq!(resources, expected.map(toml).iter().collect::<Vec<_>>(), "{report}");
    assert!(groups[1].get("after").is_none(), "a group would wait for wherever the clone's group is");
    assert!(report.contains("controld runs on all nodes"), "{report}");
}

#[test]
fn nodes_can_be_renamed() {
    let text = cib(&address("ip", "192.0.2.1"), "<rsc_location rsc='ip' node='b' score='7'/>");
    let (config, _) = import_with(&text, &["new1=10.0.0.1", "new2=10.0.0.2"]).expect("a configuration");
    assert_eq!(config["group"][0]["prefer"], toml("new2 = 7"));
    let (config, imported) = import_with(&text, &[]).expect("a configuration");
    assert_eq!(config["voter"][1]["name"], "b".into());
    assert_eq!(imported.questions.len(), 2, "{:?}", imported.questions);
}

#[test]
fn two_nodes_with_fence_devices_need_no_arbiter() {
    let device = |id: &str, host: &str| {
        let parameters = [("ip", host), ("password", "example"), ("pcmk_host_list", host), ("action", "reboot")];
        primitive(id, "stonith:fence_ipmilan", &parameters)
    };
    let pdu = primitive("pdu", "stonith:fence_apc", &[("pcmk_host_map", "a:1;b:2,3")]);
    let text = cib(&[address("ip", "192.0.2.1"), device("f1", "a"), device("f2", "b"), pdu].join("\n"), "");
    let dir = tempfile::tempdir().expect("a directory");
    let path = dir.path().join("cib.xml");
    fs::write(&path, &text).expect("a file");
    let nodes = ["a=10.0.0.1", "b=10.0.0.2"].map(|m| m.parse().expect("a machine")).into();
    let imported = super::import(&path, &ImportOptions { nodes, ..ImportOptions::default() }).expect("a configuration");
    let key = baton_config::ClusterKey::from_bytes([1; 32]);
    if let Err(diagnostics) =
        baton_config::check_text(Path::new("baton.toml"), &imported.toml, Some("a"), &key, baton_resources::parsers())
    {
        panic!("{diagnostics:#}\n{}", imported.toml);
    }
    let config: toml::Table = imported.toml.parse().expect("TOML");
    assert_eq!((&config["cluster"]["two_nodes"], config["voter"].as_array().map(Vec::len)), (&true.into(), Some(2)));
    let first = "name = 'f1'\nagent = 'fence_ipmilan'\nnodes = ['a']\nparameters = { ip = 'a' }\n\
                 secrets = { password = '/etc/baton/f1.password' }";
    assert_eq!(config["fence_device"][0], toml(first));
    assert_eq!(config["fence_device"][2]["plugs"], toml("a = ['1']\nb = ['2', '3']"));
    assert!(!imported.toml.contains("example") && !imported.secret, "{}", imported.toml);
}

#[test]
fn output_with_passwords_is_marked_secret() {
    let resources = |name| primitive("x", "ocf:heartbeat:mysql", &[(name, "example")]);
    let secret = |name| import_with(&cib(&resources(name), ""), &[]).expect("a configuration").1.secret;
    assert!(secret("replication_passwd") && !secret("datadir"));
}

#[test]
fn invalid_input_is_refused_with_export_instructions() {
    for (text, reason) in [
        ("", "is empty"),
        ("Cluster Name: db\nCorosync Nodes:\n a b\n", "text output of `pcs config`"),
        ("<html></html>", "not a Pacemaker CIB"),
        ("<cib><configuration>", "not well-formed XML"),
    ] {
        let message = refused(text);
        assert!(message.contains(reason) && message.contains("cibadmin --query"), "{message}");
    }
    let nested = format!("{}{}", "<a>".repeat(100_000), "</a>".repeat(100_000));
    assert!(!refused(&nested).is_empty());
}

#[test]
fn missing_nodes_come_from_the_command_line() {
    let text = cib(&address("ip", "192.0.2.10"), "").replace("<node id='2' uname='b'/>", "");
    let (config, imported) = import_with(&text, &["a=10.99.0.1", "b=10.99.0.2"]).expect("a configuration");
    assert_eq!(config["voter"].as_array().map(Vec::len), Some(3), "{}", imported.toml);
    let (config, imported) = import_with(&text.replace("<node id='1' uname='a'/>", ""), &[]).expect("a configuration");
    assert_eq!(config["voter"][1]["name"], "TODO-2".into(), "{}", imported.toml);
    assert!(imported.questions.iter().any(|question| question.contains("the name of node 1")));
}

#[test]
fn non_sequential_sets_do_not_order_their_members() {
    let all = ["a", "b", "c"].map(|id| primitive(id, "systemd:x", &[])).concat();
    let set = |names: &[&str], sequential| {
        let names: String = names.iter().map(|name| format!("<resource_ref id='{name}'/>")).collect();
        format!("<resource_set sequential='{sequential}'>{names}</resource_set>")
    };
    let order = format!("<rsc_order id='o'>{}{}</rsc_order>", set(&["a"], true), set(&["b", "c"], false));
    let (groups, report) = groups(&cib(&all, &order));
    assert_eq!(
        (&groups[1]["after"][0], &groups[2]["after"]),
        (&"a".into(), &Value::Array(vec!["a".into()])),
        "{report}"
    );
    assert_eq!(groups[1]["after"].as_array().map(Vec::len), Some(1), "{report}");
}

#[test]
fn init_script_paths_and_disk_labels_are_translated() {
    let disk = [("device", "-L data"), ("directory", "/data"), ("fstype", "xfs")];
    let group = format!(
        "<group id='g'>{}{}{}</group>{}",
        primitive("disk", "ocf:heartbeat:Filesystem", &disk),
        primitive("old", "lsb:/etc/init.d/old", &[]),
        primitive("own", "lsb:/opt/own/control", &[]),
        address("lo", "127.0.0.10")
    );
    let (groups, report) = groups(&cib(&group, ""));
    let resources = &groups[0]["resource"];
    assert_eq!((&resources[0]["device"], &groups[0]["fence"][0]), (&"LABEL=data".into(), &"manual".into()), "{report}");
    assert_eq!(
        (&resources[1]["unit"], &resources[2]["command"][3]),
        (&"old.service".into(), &"/opt/own/control".into())
    );
    assert_eq!(groups.as_array().map(Vec::len), Some(1), "{report}");
    // The status action of an init script returns 0 if the service is running and 3 if it is not.
    let call = |script: &str, action: &str| {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("control");
        fs::write(&path, format!("#!/bin/sh\n{script}\n")).expect("a script");
        let words = resources[2]["command"].as_array().expect("words")[1..3].iter().filter_map(Value::as_str);
        // Run the script through its interpreter, because executing a newly written file can fail
        // with ETXTBSY.
        let line = words.clone().next_back().expect("a line").replace("\"$0\"", "/bin/sh \"$0\"");
        let status = std::process::Command::new("/bin/sh").args(["-c", &line]).arg(&path).arg(action).status();
        status.expect("a shell").code()
    };
    let script = "[ $1 = status ] && exit 3; [ $1 = start ] && exit 5";
    assert_eq!(
        (call(script, "monitor"), call(script, "start"), call("exit 0", "monitor")),
        (Some(7), Some(5), Some(0))
    );
}

#[test]
fn cluster_glue_and_listless_fence_devices_are_translated() {
    let ipmi =
        [("hostname", "a"), ("ipaddr", "192.0.2.1"), ("userid", "root"), ("passwd", "x"), ("interface", "lanplus")];
    let all = primitive("f1", "stonith:external/ipmi", &ipmi)
        + &primitive("f2", "stonith:fence_xvm", &[])
        + &address("ip", "192.0.2.10");
    let (config, imported) = import_with(&cib(&all, ""), &["a=10.99.0.1", "b=10.99.0.2"]).expect("a configuration");
    let expected = "name = 'f1'\nagent = 'fence_ipmilan'\nnodes = ['a']\nparameters = { ip = '192.0.2.1', username = 'root', lanplus = '1' }\n\
                    secrets = { password = '/etc/baton/f1.password' }";
    assert_eq!(config["fence_device"][0], toml(expected), "{}", imported.toml);
    assert_eq!(config["fence_device"][1]["plugs"], toml("a = ['a']\nb = ['b']"), "{}", imported.toml);
}

#[test]
fn first_attribute_set_takes_precedence() {
    let sets = "<instance_attributes><rule score='1'><expression attribute='#uname' operation='eq' value='b'/></rule>\n<nvpair name='ip' \
                value='192.0.2.12'/></instance_attributes><instance_attributes><nvpair name='cidr_netmask' value='24'/></instance_attributes>\
                <instance_attributes><nvpair name='ip' value='192.0.2.11'/></instance_attributes>";
    let primitive = format!("<primitive id='ip' class='ocf' provider='heartbeat' type='IPaddr2'>\n{sets}</primitive>");
    let (groups, report) = groups(&cib(&primitive, ""));
    assert_eq!(groups[0]["vip"][0]["address"], "192.0.2.11/24".into(), "{report}");
    assert!(report.contains("changed: the rule is ignored"), "{report}");
    let (_, report) =
        self::groups(&cib(&primitive.replace("</primitive>", "\n<operations id-ref='other'/></primitive>"), ""));
    assert!(report.contains("left out: the reference to \"other\""), "{report}");
}

#[test]
fn a_cluster_glue_plugin_is_reported_as_such() {
    let resources = primitive("power", "stonith:external/ec2", &[]) + &primitive("app", "systemd:app", &[]);
    let (_, imported) = import_with(&cib(&resources, ""), &[]).expect("a configuration");
    assert!(imported.report.render().contains("external/ec2 is a cluster-glue plugin"));
}
