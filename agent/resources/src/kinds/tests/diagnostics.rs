//! Tests of the configuration rules that involve several resources or groups.

use super::*;
use baton_types::ids::GroupId;

const EXAMPLE: &str = include_str!("../../../../../config/lb-pair.toml");

/// Returns the diagnostics of a whole file, or of the example with these sections appended.
fn diagnostics(text: &str) -> Vec<String> {
    let text = if text.contains("[cluster]") { text.to_owned() } else { format!("{EXAMPLE}{text}") };
    match check(&text, None) {
        Ok(loaded) => loaded.config.warnings.iter().map(ToString::to_string).collect(),
        Err(error) => error.diagnostics().iter().map(|found| format!("{}: {}", found.line, found.message)).collect(),
    }
}

#[test]
fn names_expands_one_section_to_many_groups() {
    let text = include_str!("../../../../../config/lxc-hosts.toml");
    let loaded = check(text, None).unwrap();
    assert!(loaded.warnings.is_none(), "{:?}", loaded.config.warnings);
    let groups = &loaded.config.shared.groups;
    assert_eq!(groups.len(), 70);
    let db = &groups[&GroupId::new("db07")];
    let container = get::<Lxc>(&db.resources[0].kind);
    assert_eq!((container.place.container.as_str(), container.memory), ("db07", Some(8 << 30)));
    let needs: u64 = groups.values().map(|group| group.constraints.needs.memory).sum();
    let room = loaded.config.me().unwrap().capacity.unwrap().allocatable();
    assert!(room.memory >= Some(needs), "one host has room for all");
    // A section with `names` has the same digest as one section per name.
    let section = |names: &str, after: &str| {
        format!(
            "[[group]]\n{names}\nafter = [{after}]\nvip = []\nresource = [{{ name = \"r\", kind = \"lxc\", container = \"CT\" }}]\n"
        )
    };
    let digest = |more: &str| check(&(text.to_owned() + more), None).unwrap().config.digest;
    let one = |name: &str| {
        section(&format!("name = \"{name}\""), &format!("\"db{name}\"")).replace("CT", &format!("x{name}y"))
    };
    let both = section("names = [\"01\", \"02\"]", "\"db{name}\"").replace("CT", "x{name}y");
    assert_eq!(digest(&both), digest(&(one("02") + &one("01"))));
}

#[test]
fn unfenced_database_on_nfs_warns() {
    let text = |fence: &str, options: &str| {
        EXAMPLE.to_owned()
            + &format!(
                "\n[[group]]\nname = \"db\"\n{fence}\n\n[[group.resource]]\nname = \"data\"\nkind = \"filesystem\"\ndevice = \"nas:/db\"\n\
                 mount = \"/srv/db\"\ntype = \"nfs\"\n{options}\n\n[[group.resource]]\nname = \"server\"\nkind = \"systemd\"\nunit = \
                 \"postgresql.service\"\n"
            )
    };
    let warnings = diagnostics(&text("", ""));
    assert!(
        matches!(&warnings[..], [one] if one.contains("nas:/db") && one.contains("a failed owner could keep writing")),
        "{warnings:?}"
    );
    assert_eq!(diagnostics(&text("fence = [\"manual\"]", "")), [""; 0]);
    assert_eq!(diagnostics(&text("", "options = \"ro\"")), [""; 0]);
}

#[test]
fn unfenced_ocf_storage_agent_warns() {
    let warnings = |agent: &str, parameters: &str| {
        let resource =
            format!("name = \"x\"\nkind = \"ocf\"\nagent = \"ocf:heartbeat:{agent}\"\nparameters = {{ {parameters} }}");
        diagnostics(&format!("{EXAMPLE}\n[[group]]\nname = \"db\"\n\n[[group.resource]]\n{resource}\n"))
    };
    let filesystem = |more: &str| warnings("Filesystem", &format!("directory = \"/srv\", {more}"));
    for (warnings, action) in [
        (filesystem("device = \"/dev/sdb\", fstype = \"ext4\""), "mounts /dev/sdb"),
        (warnings("ZFS", "pool = \"tank\""), "imports the pool tank"),
        (warnings("LVM-activate", "vgname = \"vg\", vg_access_mode = \"system_id\""), "activates the volume group vg"),
        (warnings("VirtualDomain", "config = \"/etc/web.xml\""), "defined in /etc/web.xml"),
    ] {
        assert!(
            matches!(&warnings[..], [one] if one.contains(action) && one.contains("has no fencing")),
            "{warnings:?}"
        );
    }
    for free in [
        filesystem("device = \"nas:/srv\", fstype = \"nfs\""),
        filesystem("device = \"/data/srv\", fstype = \"none\", options = \"bind\""),
        warnings("IPaddr2", "ip = \"192.0.2.30\""),
    ] {
        assert_eq!(free, [""; 0]);
    }
}

fn warnings(sections: &str) -> Vec<String> {
    let found = diagnostics(sections);
    found.into_iter().filter(|text| text.contains("runs only on the owner")).collect()
}

#[test]
fn node_check_of_an_owner_only_service_warns() {
    let service = "[[group]]\nname = \"app\"\n[[group.resource]]\nname = \"api\"\nkind = \"process\"\ncommand = [\"/usr/bin/api\"]\n\
                       ready = { tcp = \"127.0.0.1:8000\" }\n";
    let unit =
        "[[group]]\nname = \"db\"\n[[group.resource]]\nname = \"db\"\nkind = \"systemd\"\nunit = \"mariadb.service\"\n";
    let check = |probe: &str, scope: &str| {
        format!("[[group.resource]]\nname = \"up\"\nkind = \"check\"\nscope = \"{scope}\"\n{probe}\n")
    };
    let of = |service: &str, probe: &str| warnings(&format!("{service}{}", check(probe, "node"))).len();
    assert_eq!(of(service, "tcp = \"127.0.0.1:8000\""), 1);
    assert_eq!(of(service, "http = \"http://localhost:8000/health\""), 1);
    assert_eq!(of(service, "command = [\"/usr/bin/pidof\", \"api\"]"), 1);
    assert_eq!(of(service, "process = \"api\""), 1);
    assert_eq!(of(unit, "command = [\"/usr/bin/systemctl\", \"is-active\", \"mariadb\"]"), 1);
    // No warning for another service, another host, or a check that runs only on the owner.
    assert_eq!(of(service, "tcp = \"127.0.0.1:9000\""), 0);
    assert_eq!(of(service, "tcp = \"192.0.2.7:8000\""), 0);
    assert_eq!(of(unit, "command = [\"/usr/bin/systemctl\", \"is-active\", \"nginx\"]"), 0);
    assert_eq!(warnings(&format!("{service}{}", check("tcp = \"127.0.0.1:8000\"", "group"))).len(), 0);
    let track = "[[group.track]]\nname = \"up\"\ntcp = \"127.0.0.1:8000\"\nweight = 200\n";
    assert_eq!(warnings(&format!("{service}{track}")).len(), 1);
}
