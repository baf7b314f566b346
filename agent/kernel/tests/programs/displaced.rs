//! The gate beside other people's programs on a device: nobody replaces the other's, and who displaces the gate is noticed.

use std::process::Command;

use aya::programs::{
    LinkOrder, SchedClassifier, TcAttachType,
    tc::{NlOptions, SchedClassifierLink, TcAttachOptions, TcHandle},
};

use crate::{
    stranger,
    support::{
        config,
        namespace::{BpfMount, Namespace},
    },
};
use baton_cluster::ids::VoterId;
use baton_host::clock;
use baton_kernel::{self as kernel, Chain, Device, Hook, Kernel, KernelConfig, Mechanism};

/// A machine with one front, which is joined to another's.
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
        let front = Device { ifindex: self.namespace.ifindex("front"), name: "front".into() };
        KernelConfig { fronts: vec![front], bpffs: self.mount.path().to_owned(), chain, ..config() }
    }

    fn attach(&self, config: KernelConfig) -> Kernel {
        self.namespace.run(move || kernel::attach(&config)).expect("it attaches")
    }

    /// The programs at ingress by clsact, with their handles, in the order in which they run.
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

/// The place that most programs choose: priority 1, handle 1.
fn usual_place() -> TcAttachOptions {
    TcAttachOptions::Netlink(NlOptions { priority: 1, handle: TcHandle::new(0, 1), classid: None })
}

/// Puts a program there as Cilium does, over whatever is there.
fn replace(program: &mut SchedClassifier) {
    let place = SchedClassifierLink::attached("front", TcAttachType::Ingress, 1, TcHandle::new(0, 1), None);
    let id = match program.attach_to_link(place.expect("the device is there")) {
        Ok(id) => id,
        Err(_) => program.attach_with_options("front", TcAttachType::Ingress, usual_place()).expect("attached"),
    };
    std::mem::forget(program.take_link(id).expect("its link"));
}

#[test]
fn nobody_replaces_the_others_filter() {
    let machine = Machine::new();
    let first = machine.attach(machine.config(Chain::Clsact));
    let mut stranger = stranger::load(machine.mount.path());
    let stranger = machine.namespace.run(move || {
        replace(&mut stranger);
        stranger
    });
    assert_eq!((machine.count("gate_ingress"), machine.count("stranger")), (1, 1), "{:?}", machine.filters());
    drop(first);
    let second = machine.attach(KernelConfig { incarnation: 6, ..machine.config(Chain::Clsact) });
    assert_eq!((machine.count("gate_ingress"), machine.count("stranger")), (1, 1), "{:?}", machine.filters());
    machine.namespace.run(move || second.unpin_all()).expect("everything goes");
    assert_eq!(machine.filters(), [("0x1".to_owned(), "stranger".to_owned())]);
    drop(stranger);
}

/// Earlier versions put the gate at the usual place, where nothing but its name and its maps say whose it is.
#[test]
fn what_an_earlier_version_left_goes_and_what_others_have_stays() {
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
    machine.namespace.run(move || kernel.unpin_all()).expect("everything goes");
    assert_eq!(machine.count("gate_ingress"), 1, "the other voter's");
}

#[test]
fn a_gate_that_is_removed_or_no_longer_first_is_noticed_and_put_back() {
    for chain in [Chain::Auto, Chain::Clsact] {
        let machine = Machine::new();
        let kernel = machine.attach(machine.config(chain));
        let mut stranger = stranger::load(machine.mount.path());
        let tables = kernel.tables();
        tables.control().lease_end.store(clock::now() + 3_600_000_000_000);
        let lease = tables.lease_end();
        machine.namespace.run(move || {
            assert_eq!(kernel.displaced(), []);
            let tcx = kernel.hooks()[0].mechanism == Mechanism::Tcx;
            let first = if tcx { TcAttachOptions::TcxOrder(LinkOrder::first()) } else { usual_place() };
            let id = stranger.attach_with_options("front", TcAttachType::Ingress, first).expect("it goes first");
            let link = stranger.take_link(id).expect("its link");
            let seen: Vec<String> = kernel.displaced().iter().map(ToString::to_string).collect();
            assert_eq!(seen, ["gate_ingress runs after another BPF program on front"]);
            kernel.put_back().expect("it is first again");
            assert_eq!(kernel.displaced(), []);
            assert!(kernel.hooks().iter().all(|hook| hook.is_first() == Some(true)), "{:?}", kernel.hooks());

            // Everything that is at the device goes, as by `tc qdisc del dev front clsact`.
            if !tcx {
                let done = Command::new("tc").args(["qdisc", "del", "dev", "front", "clsact"]).status();
                assert!(done.expect("iproute2 is installed").success());
                assert!(kernel.displaced().iter().all(|program| program.gone) && kernel.displaced().len() == 2);
                kernel.put_back().expect("it is there again");
                assert_eq!(kernel.displaced(), []);
            }
            assert!(kernel.hooks().iter().all(|hook| Hook::is_first(hook) == Some(true)));
            drop(link);
            kernel.unpin_all().expect("everything goes");
        });
        assert_eq!(tables.lease_end(), lease, "the maps stay as they are");
    }
}
