//! Tests that the gate coexists with foreign tc programs, and that its displacement is detected.

use std::{process::Command, sync::Arc};

use aya::programs::{
    LinkOrder, SchedClassifier, TcAttachType,
    tc::{NlOptions, SchedClassifierLink, TcAttach, TcHandle},
};

use crate::support::{
    config, foreign_program,
    namespace::{BpfMount, Namespace, wait_until},
};
use baton_host::clock;
use baton_kernel::{
    self as kernel, Chain, GateFault, GateTest, Hook, Interface, Kernel, KernelConfig, LinkConfig, LinkHook, Mechanism,
};
use baton_types::ids::VoterId;

/// A machine with one client-facing interface, connected to another namespace.
struct Machine {
    namespace: Namespace,
    _other: Namespace,
    mount: BpfMount,
}

impl Machine {
    fn new() -> Self {
        let (namespace, other) = (Namespace::new(), Namespace::new());
        namespace.connect("front", &other, "far");
        Self { namespace, _other: other, mount: BpfMount::new() }
    }

    fn config(&self, chain: Chain) -> KernelConfig {
        let interface = Interface { ifindex: self.namespace.ifindex("front"), name: "front".into() };
        KernelConfig { client_interfaces: vec![interface], bpffs: self.mount.path().to_owned(), chain, ..config() }
    }

    fn attach(&self, config: KernelConfig) -> Kernel {
        self.namespace.run(move || kernel::attach(&config)).expect("attach programs")
    }

    /// Returns the handle and name of each clsact ingress filter, in execution order.
    fn filters(&self) -> Vec<(String, String)> {
        let output = self.namespace.run(|| {
            let tc = Command::new("tc").args(["filter", "show", "dev", "front", "ingress"]).output();
            String::from_utf8(tc.expect("iproute2 is installed").stdout).expect("text")
        });
        let filter = |line: &str| {
            let mut words = line.split(" handle ").nth(1)?.split_whitespace();
            Some((words.next()?.to_owned(), words.next()?.to_owned()))
        };
        output.lines().filter_map(filter).collect()
    }

    fn count(&self, program: &str) -> usize {
        self.filters().iter().filter(|(_, name)| name == program).count()
    }
}

/// Returns the position that most software uses: priority 1, handle 1.
fn default_filter(direction: TcAttachType) -> TcAttach {
    TcAttach::Netlink {
        parent: direction.into(),
        options: NlOptions { priority: 1, handle: TcHandle::new(0, 1), classid: None },
    }
}

/// Attaches a program at that position and replaces whatever is there, as Cilium does.
fn replace(program: &mut SchedClassifier) {
    let place = SchedClassifierLink::attached(c"front", TcAttachType::Ingress.into(), 1, TcHandle::new(0, 1), None);
    let id = match program.attach_to_link(place.expect("the interface exists")) {
        Ok(id) => id,
        Err(_) => program.attach(c"front", default_filter(TcAttachType::Ingress)).expect("attached"),
    };
    std::mem::forget(program.take_link(id).expect("take the link"));
}

#[test]
fn foreign_filter_and_gate_do_not_replace_each_other() {
    let machine = Machine::new();
    let first = machine.attach(machine.config(Chain::Clsact));
    let mut foreign = foreign_program::load(machine.mount.path());
    let foreign = machine.namespace.run(move || {
        replace(&mut foreign);
        foreign
    });
    assert_eq!((machine.count("gate_ingress"), machine.count("stranger")), (1, 1), "{:?}", machine.filters());
    drop(first);
    let second = machine.attach(KernelConfig { incarnation: 6, ..machine.config(Chain::Clsact) });
    assert_eq!((machine.count("gate_ingress"), machine.count("stranger")), (1, 1), "{:?}", machine.filters());
    machine.namespace.run(move || second.unpin_all()).expect("unpin all");
    assert_eq!(machine.filters(), [("0x1".to_owned(), "stranger".to_owned())]);
    drop(foreign);
}

/// Earlier versions attached the gate at priority 1, handle 1, where only its name and maps
/// identify its owner.
#[test]
fn old_filters_are_removed_and_other_voters_filters_stay() {
    let machine = Machine::new();
    let other = KernelConfig { node: "two".into(), me: VoterId(2), ..machine.config(Chain::Clsact) };
    drop(machine.attach(other));
    drop(machine.attach(machine.config(Chain::Clsact)));
    let nodes = machine.mount.path().join("baton/test-one");
    let version = std::fs::read_dir(nodes).expect("pinned").flatten().next().expect("a layout").path();
    machine.namespace.run(move || {
        let mut earlier = SchedClassifier::from_pin(version.join("gate_ingress")).expect("pinned");
        replace(&mut earlier);
    });
    assert_eq!(machine.count("gate_ingress"), 3, "{:?}", machine.filters());
    let kernel = machine.attach(KernelConfig { incarnation: 6, ..machine.config(Chain::Clsact) });
    let filters = machine.filters();
    assert_eq!(machine.count("gate_ingress"), 2, "{filters:?}");
    assert!(filters.iter().all(|(handle, _)| handle != "0x1"), "{filters:?}");
    machine.namespace.run(move || kernel.unpin_all()).expect("unpin all");
    assert_eq!(machine.count("gate_ingress"), 1, "the other voter's");
}

#[test]
fn displaced_gate_is_detected_and_reattached() {
    for chain in [Chain::Auto, Chain::Clsact] {
        let machine = Machine::new();
        let kernel = machine.attach(machine.config(chain));
        let mut foreign = foreign_program::load(machine.mount.path());
        let tables = kernel.tables();
        tables.control().lease_end.store(clock::now() + 3_600_000_000_000);
        let lease = tables.lease_end();
        machine.namespace.run(move || {
            assert_eq!(kernel.displaced(), []);
            let tcx = kernel.hooks()[0].mechanism == Mechanism::Tcx;
            let first = if tcx {
                TcAttach::Tcx { attach_type: TcAttachType::Ingress, order: LinkOrder::first() }
            } else {
                default_filter(TcAttachType::Ingress)
            };
            let id = foreign.attach(c"front", first).expect("attach the foreign program");
            let link = foreign.take_link(id).expect("take the link");
            let seen: Vec<String> = kernel.displaced().iter().map(ToString::to_string).collect();
            assert_eq!(seen, ["gate_ingress runs after another BPF program on front"]);
            kernel.reattach().expect("reattach");
            assert_eq!(kernel.displaced(), []);
            for hook in kernel.hooks().iter() {
                assert_eq!(hook.is_first(), Some(true), "{hook:?}");
            }

            // Deleting the clsact qdisc removes all filters of the interface.
            if !tcx {
                let done = Command::new("tc").args(["qdisc", "del", "dev", "front", "clsact"]).status();
                assert!(done.expect("iproute2 is installed").success());
                assert!(kernel.displaced().iter().all(|program| program.removed) && kernel.displaced().len() == 2);
                kernel.reattach().expect("reattach");
                assert_eq!(kernel.displaced(), []);
            }
            assert!(kernel.hooks().iter().all(|hook| Hook::is_first(hook) == Some(true)));
            drop(link);
            kernel.unpin_all().expect("unpin all");
        });
        assert_eq!(tables.lease_end(), lease, "the maps stay as they are");
    }
}

#[test]
fn test_packets_show_in_which_direction_the_gate_is_bypassed() {
    let machine = Machine::new();
    let mut test = GateTest::new(Arc::new(machine.attach(machine.config(Chain::Clsact))));
    let mut foreign = foreign_program::load(machine.mount.path());
    machine.namespace.run(move || {
        for (direction, is_incoming) in [(TcAttachType::Ingress, true), (TcAttachType::Egress, false)] {
            let link = foreign.attach(c"front", default_filter(direction)).unwrap();
            let expected = [GateFault::Bypassed { interface: "front".into(), is_incoming }];
            wait_until("a bypass, once the interface is running", || test.send_packets() == expected);
            foreign.detach(link).unwrap();
            assert_eq!(test.send_packets(), []);
        }
    });
}

#[test]
fn heartbeats_are_handled_first_again_before_the_gate_has_been_verified() {
    if !kernel::Features::detect().atomic_exchange {
        return;
    }
    let machine = Machine::new();
    let mut config = machine.config(Chain::Clsact);
    config.links = vec![LinkConfig { interface: config.client_interfaces[0].clone(), hook: LinkHook::Auto }];
    let kernel = machine.attach(config);
    let mut foreign = foreign_program::load(machine.mount.path());
    machine.namespace.run(move || replace(&mut foreign));
    let names = || machine.filters().into_iter().map(|(_, name)| name).collect::<Vec<_>>();
    assert_eq!(names(), ["stranger", "gate_ingress"]);

    // The repair fails before it has verified anything.
    let node = machine.mount.path().join("baton/test-one");
    let map = std::fs::read_dir(node).unwrap().flatten().next().unwrap().path().join("CONTROL");
    std::fs::remove_file(&map).unwrap();
    std::fs::create_dir(&map).unwrap();
    let kernel = machine.namespace.run(move || kernel.reattach().map_or(kernel, |()| panic!("a map is missing")));
    assert_eq!(names(), ["beat_ingress", "stranger", "gate_ingress"]);

    std::fs::remove_dir(&map).unwrap();
    machine.namespace.run(move || kernel.reattach()).unwrap();
    assert_eq!(names(), ["gate_ingress", "stranger"]);
}
