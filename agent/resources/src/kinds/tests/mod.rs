//! Tests of the resource kinds' keys, including the examples in docs/reference/resources.

mod diagnostics;
mod doc_examples;

use std::{fs, path::Path};

use super::{
    lxc::config::{ContainerId, Lxc},
    parsers,
    process::config::{Process, Ready},
};
use baton_config::{
    Check, ClusterKey, Config, ConfigError, LoadedConfig, Probe, ResourceKind,
    kind::{KindConfig, SECOND},
};

const HEAD: &str = "[cluster]\nname = \"c\"\nkey_file = \"cluster.key\"\n[this]\nname = \"a\"\n\
    [[voter]]\nid = 1\nname = \"a\"\nrole = \"node\"\nbackplane = [\"10.0.0.1\"]\nfront = [\"eth0\"]\n\
    [[voter]]\nid = 2\nname = \"b\"\nrole = \"node\"\nbackplane = [\"10.0.0.2\"]\nfront = [\"eth0\"]\n\
    [[voter]]\nid = 3\nname = \"c\"\nrole = \"arbiter\"\nbackplane = [\"10.0.0.3\"]\n\
    [[group]]\nname = \"g\"\n";

fn check(text: &str, name: Option<&str>) -> Result<LoadedConfig, Box<ConfigError>> {
    baton_config::check_text(Path::new("x.toml"), text, name, &ClusterKey::from_bytes([7; 32]), parsers())
}

fn get<T: KindConfig>(kind: &ResourceKind) -> &T {
    kind.get().unwrap()
}

fn load(resources: &str) -> Config {
    let text = format!("{HEAD}{resources}");
    match check(&text, None) {
        Ok(loaded) => loaded.config,
        Err(e) => panic!("{}\n{resources}", e.render(false)),
    }
}

fn refused(resources: &str) -> String {
    let text = format!("{HEAD}{resources}");
    match check(&text, None) {
        Ok(_) => panic!("no error was found in\n{resources}"),
        Err(e) => e.render(false),
    }
}

fn kinds(resources: &str) -> Vec<ResourceKind> {
    let config = load(resources);
    config.shared.groups.values().next().unwrap().resources.iter().map(|r| r.kind.clone()).collect()
}

/// Returns the TOML code blocks of a reference page.
fn examples(page: &str) -> Vec<String> {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/reference/resources").join(page);
    let text = fs::read_to_string(&path).unwrap();
    text.split("```toml\n").skip(1).map(|rest| rest.split("```").next().unwrap().to_owned()).collect()
}

#[test]
fn every_kind_has_a_reference_page_with_valid_examples() {
    for name in parsers().iter().map(|kind| kind.name) {
        let examples = examples(&format!("{name}.md"));
        assert!(!examples.is_empty(), "{name}");
        for example in examples {
            // Some examples show a whole group, and others only a resource.
            let own = example.strip_prefix("[[group]]\n").map(|group| group.replacen("name = ", "# ", 1));
            let resources = own.unwrap_or_else(|| format!("fence = [\"manual\"]\n{example}"));
            assert!(kinds(&resources).iter().any(|kind| kind.name() == name), "{name}");
        }
    }
}

#[test]
fn process_keys_and_defaults_are_parsed() {
    let all = "[[group.resource]]\nname = \"p\"\nkind = \"process\"\ncommand = [\"/d\", \"-x\"]\nuser = \"u\"\ngroup = \"h\"\n\
               directory = \"/v\"\nstop_signal = \"SIGINT\"\nkill_after = \"5s\"\nready = { tcp = \"[::1]:5432\" }\nlog = \"/l\"\n\
               memory = \"1GiB\"\npids = 100\nenvironment = { A = \"b\" }\n\
               [[group.resource]]\nname = \"q\"\nkind = \"process\"\ncommand = \"/d\"\n";
    let all = &kinds(all);
    let [first, second] = &all[..] else { panic!("{all:?}") };
    let first = get::<Process>(first);
    let second = get::<Process>(second);
    let expected = Process {
        command: vec!["/d".into(), "-x".into()],
        environment: [("A".into(), "b".into())].into(),
        user: Some("u".into()),
        group: Some("h".into()),
        directory: "/v".into(),
        stop_signal: libc::SIGINT,
        reload_signal: None,
        kill_after_ns: Some(5_000_000_000),
        ready: Some(Ready::Tcp("[::1]:5432".into())),
        log: Some("/l".into()),
        memory: Some(1 << 30),
        pids: Some(100),
    };
    assert_eq!(*first, expected);
    let defaults = Process {
        command: vec!["/d".into()],
        environment: Default::default(),
        user: None,
        group: None,
        directory: "/".into(),
        stop_signal: libc::SIGTERM,
        reload_signal: None,
        kill_after_ns: None,
        ready: None,
        log: None,
        memory: None,
        pids: None,
    };
    assert_eq!(*second, defaults);
}

#[test]
fn lxc_keys_and_defaults_are_parsed() {
    let all = "[[group.resource]]\nname = \"c\"\nkind = \"lxc\"\ncontainer = \"web1\"\npath = \"/srv/lxc\"\nconfig = \"/c\"\n\
               options = { \"lxc.uts.name\" = \"w\" }\nmemory = \"1GiB\"\nkill_after = \"5s\"\n\
               [[group.resource]]\nname = \"d\"\nkind = \"lxc\"\ncontainer = \"web2\"\n";
    let all = &kinds(all);
    let [first, second] = &all[..] else { panic!("{all:?}") };
    let first = get::<Lxc>(first);
    let second = get::<Lxc>(second);
    let expected = Lxc {
        place: ContainerId { path: "/srv/lxc".into(), container: "web1".into() },
        config: Some("/c".into()),
        options: [("lxc.uts.name".into(), "w".into())].into(),
        memory: Some(1 << 30),
        kill_after_ns: Some(5_000_000_000),
    };
    assert_eq!(*first, expected);
    let place = ContainerId { path: "/var/lib/lxc".into(), container: "web2".into() };
    let defaults = Lxc { place, config: None, options: Default::default(), memory: None, kill_after_ns: None };
    assert_eq!(*second, defaults);
}

#[test]
fn check_url_is_split_into_address_host_and_path() {
    let page = |url: &str| {
        let resource = format!("[[group.resource]]\nname = \"c\"\nkind = \"check\"\nhttp = \"{url}\"\nattempts = 5\n");
        let resource = load(&resource).shared.groups.values().next().unwrap().resources[0].clone();
        let Probe::Http(page) = get::<Check>(&resource.kind).probe.clone() else { panic!("{resource:?}") };
        // The timeout covers five attempts of one second each, one second apart.
        assert_eq!(resource.monitor_timeout_ns, 11 * SECOND);
        (page.address, page.host, page.path)
    };
    let parts = |a: &str, h: &str, p: &str| (a.to_owned(), h.to_owned(), p.to_owned());
    assert_eq!(page("http://web.example/up?x=1#top"), parts("web.example:80", "web.example", "/up?x=1"));
    assert_eq!(page("http://192.0.2.1:8080"), parts("192.0.2.1:8080", "192.0.2.1:8080", "/"));
    assert_eq!(page("http://[2001:db8::1]/"), parts("[2001:db8::1]:80", "[2001:db8::1]", "/"));
    assert_eq!(page("http://[2001:db8::1]:81?q"), parts("[2001:db8::1]:81", "[2001:db8::1]:81", "/?q"));
}

#[test]
fn only_what_must_not_run_twice_is_stopped_before_a_move() {
    let resource = |name: &str, keys: &str| format!("[[group.resource]]\nname = \"{name}\"\n{keys}\n");
    let stops_first = |resources: &str| load(resources).shared.groups.values().next().unwrap().stop_limit().is_some();
    let web = resource("web", "kind = \"systemd\"\nunit = \"nginx.service\"\neverywhere = true");
    let check = resource("page", "kind = \"check\"\ntcp = \"127.0.0.1:80\"");
    let script = resource("s", "kind = \"script\"\ncommand = \"/s\"");
    assert!(!stops_first(&format!("{web}{check}")));
    assert!(stops_first(&format!("{web}{script}")));
    assert!(stops_first(&format!("fence = [\"manual\"]\n{check}")), "a fence relies on the stop");

    assert!(refused(&format!("{script}{web}")).contains("\"web\" runs on every node of the group, but requires \"s\""));
    assert!(refused(&format!("{check}everywhere = true")).contains("scope = \"node\""));
    let disk = resource("d", "kind = \"lvm\"\nvg = \"data\"\neverywhere = true");
    assert!(refused(&disk).contains("does not support `everywhere`"));
    let promoted = resource("p", "kind = \"ocf\"\nagent = \"ocf:test:Pair\"\nrole = \"promoted\"\neverywhere = true");
    assert!(refused(&promoted).contains("replicas = true"));
}

#[test]
fn replica_cannot_require_an_owner_only_resource() {
    let pair = |name: &str, more: &str| {
        format!(
            "[[group.resource]]\nname = \"{name}\"\nkind = \"ocf\"\nagent = \"ocf:test:Pair\"\nreplicas = true\n{more}\n"
        )
    };
    let promoted = "role = \"promoted\"\nstop_timeout = \"10s\"";
    let config = load(&[pair("one", promoted), pair("two", promoted)].concat());
    let group = config.shared.groups.values().next().unwrap();
    assert!(group.resources.iter().all(|r| r.kind.properties().replicates));
    assert_eq!(group.stop_limit(), Some(40 * SECOND), "each is demoted, then stopped");

    let script = "[[group.resource]]\nname = \"s\"\nkind = \"script\"\ncommand = \"/s\"\n";
    let above = refused(&format!("{script}{}", pair("one", promoted)));
    assert!(
        above.contains("\"one\" runs on every node of the group, but requires \"s\"")
            && above.contains("list it first")
    );
    load(&format!("{script}{}", pair("one", &format!("{promoted}\nrequires = []"))));
    assert!(refused(&pair("one", "")).contains("`replicas` requires `role = \"promoted\"`"));
    let galera = pair("one", promoted).replace("ocf:test:Pair", "ocf:heartbeat:galera");
    assert!(refused(&galera).contains("galera promotes its instances on all nodes at the same time"));
}

#[test]
fn lvm_stop_releases_any_subset_of_its_volumes() {
    let lvm = |volumes: &str| {
        let text = format!(
            "fence = [\"local\"]\n[[group.resource]]\nname = \"v\"\nkind = \"lvm\"\nvg = \"data\"\n{volumes}\n"
        );
        load(&text).shared.groups.values().next().unwrap().resources[0].kind.clone()
    };
    let (all, one, two) = (lvm(""), lvm("volumes = [\"db\"]"), lvm("volumes = [\"log\", \"db\"]"));
    let ends =
        |now: &ResourceKind, before: &ResourceKind| now.config().releases(before.properties().holds.as_ref().unwrap());
    assert!(ends(&one, &one) && ends(&two, &one) && ends(&all, &one) && ends(&all, &two) && ends(&all, &all));
    assert!(!ends(&one, &two) && !ends(&two, &all));
}

/// Members compare digests and are upgraded one at a time, so the serialized form of a kind's keys
/// must not change.
#[test]
fn digest_matches_released_versions() {
    let all = "fence = [\"manual\"]\n\
        [[group.resource]]\nname = \"1\"\nkind = \"script\"\ncommand = \"/s\"\n\
        [[group.resource]]\nname = \"2\"\nkind = \"process\"\ncommand = \"/p\"\nready = { tcp = \"[::1]:5432\" }\n\
        [[group.resource]]\nname = \"3\"\nkind = \"systemd\"\nunit = \"u.service\"\n\
        [[group.resource]]\nname = \"4\"\nkind = \"check\"\nhttp = \"http://192.0.2.1/up\"\n\
        [[group.resource]]\nname = \"5\"\nkind = \"drbd\"\nresource = \"r0\"\nrequires = []\n\
        [[group.resource]]\nname = \"6\"\nkind = \"filesystem\"\ndevice = \"/dev/drbd0\"\nmount = \"/m\"\ntype = \"ext4\"\n\
        [[group.resource]]\nname = \"7\"\nkind = \"ocf\"\nagent = \"ocf:heartbeat:IPaddr2\"\nparameters = { ip = \"192.0.2.9\" }\n\
        [[group.resource]]\nname = \"8\"\nkind = \"lxc\"\ncontainer = \"c\"\n\
        [[group.resource]]\nname = \"9\"\nkind = \"libvirt\"\ndomain = \"d\"\n\
        [[group.resource]]\nname = \"10\"\nkind = \"rbd\"\nimage = \"i\"\nmonitors = [\"192.0.2.11\"]\n\
        [[group.resource]]\nname = \"11\"\nkind = \"lvm\"\nvg = \"v\"\n";
    assert_eq!(load(all).digest, 0x2c4a_25ab_5dc5_c723);
}

#[test]
fn only_vips_checks_and_settings_are_reloadable() {
    let script = |name: &str| format!("[[group.resource]]\nname = \"{name}\"\nkind = \"script\"\ncommand = \"/s\"\n");
    let check = "[[group.resource]]\nname = \"up\"\nkind = \"check\"\ntcp = \"127.0.0.1:80\"\n";
    let vip = "[[group.vip]]\naddress = \"192.0.2.10/24\"\n";
    let group = |text: &str| load(text).shared.groups.into_values().next().unwrap();
    let (a, b) = (script("a"), script("b"));
    let is_reloadable = |text: String| group(&format!("{a}{b}")).is_reloadable_to(&group(&text));
    assert!(is_reloadable(format!("{a}{check}{b}")), "`b` still requires `a` through the check");
    assert!(is_reloadable(format!("stickiness = 5\nmigration_threshold = 9\n{vip}{a}{b}")));
    assert!(!is_reloadable(format!("{a}{b}requires = []\n")));
    assert!(!is_reloadable(format!("{a}{b}stop_timeout = \"5s\"\n")));
    assert!(!is_reloadable(format!("nodes = [\"a\"]\n{a}{b}")));
    assert!(!is_reloadable(a.clone()));
}

/// Pins the overall digest and the per-key digests, which old and new agents compare.
#[test]
fn digests_of_the_shipped_examples_match_released_versions() {
    let digests = |name: &str| {
        let file = Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("../../config/{name}.toml"));
        let mut text = fs::read_to_string(&file).unwrap();
        // The released examples have no failover delay, no disk check, and no link on the client network.
        text = text.replace("stateful_failover_delay = \"3s\"", "");
        text.truncate(text.find("# A full or hung disk").unwrap_or(text.len()));
        for host in 101..=103 {
            for network in ["192.0.2", "198.51.100"] {
                text = text.replace(&format!(", \"{network}.{host}\"]"), "]");
            }
        }
        let config = check(&text, None).unwrap().config;
        let per_key = baton_config::sections(&config.shared).into_iter();
        let per_key = per_key.flat_map(|(key, digest)| key.into_bytes().into_iter().chain(digest.to_le_bytes()));
        let per_key = per_key.fold(0_u32, |hash, byte| hash.wrapping_mul(31).wrapping_add(byte.into()));
        format!("{name} {:016x} {per_key:08x}", config.digest)
    };
    let expected = [
        "haproxy-pair 5b4d0e327311d8e2 28460c5a",
        "kvm-hosts 1e9da8799981cc5e 607efafa",
        "lb-pair 7d792f8b141826e7 e35f2ba6",
        "lxc-ceph edf9a412e526ceed ac1f7ed4",
        "lxc-hosts 62d7c45ff3298ea4 362d2a48",
        "nat-router 620a69ae8ab71e2a e9a96851",
    ];
    assert_eq!(expected.map(|line| digests(line.split(' ').next().unwrap())), expected);
}

#[test]
fn haproxy_and_the_vips_are_registered_under_their_resource_names_with_the_vips_last() {
    let names: Vec<_> = super::sections().map(|entry| entry.name).collect();
    assert_eq!(names, [baton_config::HAPROXY, baton_config::ADDRESSES]);
}
