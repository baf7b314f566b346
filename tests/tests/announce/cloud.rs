//! Cloud providers. The tests run the examples of the manual with made-up credentials.

use std::{
    sync::{Arc, Mutex},
    thread,
    time::Duration,
};

use anyhow::{Context as _, Result, ensure};
use baton_lab::{
    baton::{Baton, GROUP},
    lock::Exclusive,
    scene::{Builder, Scene},
    topology::{Lab, Machine, Spec, VIP4},
    trial::Fault,
    wait,
};
use serde_json::{Value, json};

use super::{
    PROBE_INTERVAL_NS, TIMEOUT, agents,
    api::{self, ENDPOINT, Ec2, Request},
    group_state, status,
};

const MANUAL: &str = include_str!("../../../docs/how-to/cloud-floating-ips.md");

/// Returns the manual's section for a provider, with other identifiers and another environment.
fn example(provider: &str, replacements: &[(&str, &str)], environment: &str) -> Result<String> {
    let block = MANUAL.split("```").find(|block| block.contains(&format!("/providers/{provider}\"")));
    let block = block.and_then(|block| block.find("[[group.provider]]").map(|at| &block[at..]));
    let lines =
        block.context("the manual has no such example")?.lines().filter(|line| !line.starts_with("environment"));
    let text = lines.collect::<Vec<_>>().join("\n");
    let text = text.replace("/usr/lib/baton", concat!(env!("CARGO_MANIFEST_DIR"), "/../config"));
    let text = replacements.iter().fold(text, |text, (old, new)| text.replace(old, new));
    Ok(format!("{text}\nenvironment = {{ {environment} }}\n"))
}

fn aws_environment() -> String {
    format!(
        "AWS_ENDPOINT_URL = \"{ENDPOINT}\", AWS_DEFAULT_REGION = \"us-east-1\", AWS_ACCESS_KEY_ID = \"testing\", \
         AWS_SECRET_ACCESS_KEY = \"testing\", AWS_EC2_METADATA_DISABLED = \"true\""
    )
}

/// Creates a VPC with a network interface per node.
fn create_vpc(ec2: &Ec2) -> Result<(String, [String; 2])> {
    let vpc = ec2.call("Action=CreateVpc&CidrBlock=10.0.0.0/16", "vpcId")?;
    let subnet = ec2.call(&format!("Action=CreateSubnet&VpcId={vpc}&CidrBlock=10.0.1.0/24"), "subnetId")?;
    let query = format!("Action=RunInstances&ImageId=ami-12345678&MinCount=1&MaxCount=1&SubnetId={subnet}");
    Ok((vpc, [ec2.call(&query, "networkInterfaceId")?, ec2.call(&query, "networkInterfaceId")?]))
}

fn start(builder: Builder, section: &str) -> Result<(Scene, usize)> {
    let mut scene = builder.probe_every(PROBE_INTERVAL_NS).start(Box::new(agents().with_resources(section)))?;
    let owner = scene.wait_until_steady(TIMEOUT)?;
    wait_for_state(&scene, owner, "serving")?;
    Ok((scene, owner))
}

fn wait_for_state(scene: &Scene, node: usize, state: &str) -> Result<()> {
    let (lab, node) = (&scene.lab, &scene.lab.nodes[node]);
    let reached = wait::until(TIMEOUT, state, || {
        thread::sleep(Duration::from_millis(200));
        Ok(group_state(lab, node)? == state)
    });
    reached.with_context(|| format!("{:#}", status(lab, node).unwrap_or_default()["health"]))
}

/// Fails the owner over, and checks that the provider names the owner whenever it is `serving`.
fn follows_a_failover(
    builder: Builder,
    section: &str,
    location: impl Fn() -> Result<String>,
    targets: [&str; 2],
) -> Result<()> {
    let (mut scene, old) = start(builder, section)?;
    ensure!(location()? == targets[old], "the address is at {}", location()?);
    Fault::Kill.apply(&mut scene, old)?;
    scene.wait_for_other_owner(old, 20_000_000, TIMEOUT)?;
    wait_for_state(&scene, 1 - old, "serving")?;
    ensure!(location()? == targets[1 - old], "the address is at {}", location()?);
    Ok(())
}

// Support: networks, imitated: AWS
// Tested: The real CLI against moto, with delayed and throttled calls.
#[test]
fn aws_route_survives_a_late_call_and_throttling() -> Result<()> {
    let _lock = Exclusive::take()?;
    let builder = Scene::builder(Spec::standard("aws-route"))?;
    let ec2 = Ec2::start(&builder.lab)?;
    let (vpc, targets) = create_vpc(&ec2)?;
    let table = ec2.call(&format!("Action=CreateRouteTable&VpcId={vpc}"), "routeTableId")?;
    let route = format!("RouteTableId={table}&DestinationCidrBlock=192.0.2.10/32&NetworkInterfaceId={}", targets[1]);
    ec2.call(&format!("Action=CreateRoute&{route}"), "return")?;
    let location = || ec2.call(&format!("Action=DescribeRouteTables&RouteTableId.1={table}"), "networkInterfaceId");
    let names = [("rtb-0123", &*table), ("eni-0aaa", &targets[0]), ("eni-0bbb", &targets[1])];
    let (mut scene, first) = start(builder, &example("aws-route", &names, &aws_environment())?)?;
    let (second, faults) = (1 - first, || ec2.faults.lock().unwrap());
    ensure!(location()? == targets[first]);

    // A standby without permissions is not ready.
    let (lab, first_node) = (&scene.lab, scene.lab.nodes[first].clone());
    let wait_for_standby = |state: &str| {
        Baton::wait_for_status(lab, &first_node, state, |status| {
            status["groups"][0]["reachability"][&lab.nodes[second].name]["state"] == state
        })
    };
    faults().denies = Some(second);
    wait_for_standby("unreachable")?;
    ensure!(
        Baton::command(lab, &first_node, &["move", GROUP, &lab.nodes[second].name]).is_err(),
        "the move was accepted"
    );
    faults().denies = None;
    wait_for_standby("reachable")?;

    // The second node's call hangs. It is not serving, and the first node keeps draining.
    faults().delays = Some(second);
    // Without the probe's flows, only the missing confirmation can keep the drain open.
    scene.probe = baton_lab::probe::Probe::start(&scene.lab.client()?.ns, [192, 0, 2, 99].into(), 100_000_000)?;
    Baton::command(&scene.lab, &first_node, &["move", "--no-wait", GROUP])?;
    wait::until(TIMEOUT, "the second node's call", || Ok(!faults().delayed.is_empty()))?;
    thread::sleep(Duration::from_secs(3));
    for node in &scene.lab.nodes {
        ensure!(group_state(&scene.lab, node)? == "unreachable", "{:#}", status(&scene.lab, node)?);
    }
    ensure!(status(&scene.lab, &first_node)?["groups"][0]["draining_on"] == *first_node.name, "the drain has ended");

    // The first node takes the group back, and then the delayed call arrives.
    Fault::Kill.apply(&mut scene, second)?;
    wait::until(TIMEOUT, "the failover", || {
        Ok(status(&scene.lab, &first_node)?["groups"][0]["owner"] == *first_node.name)
    })?;
    wait_for_state(&scene, first, "serving")?;
    let late = faults().delayed.remove(0);
    ec2.call(&late, "return")?;
    wait::until(TIMEOUT, "the repair", || {
        thread::sleep(Duration::from_millis(200));
        Ok(location()? == targets[first])
    })?;
    wait_for_state(&scene, first, "serving")?;

    // Throttling is a warning, also across a restart in place, and causes no further assignment.
    let changes = faults().changes;
    faults().is_throttling = true;
    let warns =
        || Ok(status(&scene.lab, &first_node)?["health"]["problems"].to_string().contains("RequestLimitExceeded"));
    wait::until(TIMEOUT, "a warning", warns)?;
    Baton::command(&scene.lab, &first_node, &["restart"])?;
    wait::until(TIMEOUT, "a warning after the restart", warns)?;
    ensure!(group_state(&scene.lab, &first_node)? == "serving");
    faults().is_throttling = false;
    wait::until(TIMEOUT, "the warning to end", || Ok(!warns()?))?;
    ensure!(faults().changes == changes, "the address was assigned again");
    Ok(())
}

#[test]
fn aws_elastic_ip_follows_the_owner() -> Result<()> {
    let _lock = Exclusive::take()?;
    let builder = Scene::builder(Spec::standard("aws-eip"))?;
    let ec2 = Ec2::start(&builder.lab)?;
    let ((_, [a, b]), address) = (create_vpc(&ec2)?, ec2.call("Action=AllocateAddress&Domain=vpc", "allocationId")?);
    let names = [("eipalloc-0123", &*address), ("eni-0aaa", &a), ("eni-0bbb", &b)];
    let location = || ec2.call(&format!("Action=DescribeAddresses&AllocationId.1={address}"), "networkInterfaceId");
    follows_a_failover(builder, &example("aws-elastic-ip", &names, &aws_environment())?, location, [&a, &b])
}

/// Serves a mock whose only state is the location of one address.
fn mock(lab: &Lab, respond: fn(&Request, &mut Value) -> Option<Value>) -> Result<impl Fn() -> Result<String> + use<>> {
    let location = Arc::new(Mutex::new(Value::Null));
    let shared = Arc::clone(&location);
    api::serve(lab, move |_, request| match respond(&request, &mut shared.lock().unwrap()) {
        Some(body) => (200, body.to_string()),
        None => (404, json!({ "error": { "code": "not_found", "message": request.path } }).to_string()),
    })?;
    Ok(move || Ok(location.lock().unwrap().to_string().replace('"', "")))
}

/// The floating IP and port resources of the Networking API v2.0.
fn neutron(request: &Request, port: &mut Value) -> Option<Value> {
    match request.path.split('/').collect::<Vec<_>>()[1..] {
        [""] => Some(json!({ "versions": [
            { "id": "v2.0", "status": "CURRENT", "links": [{ "rel": "self", "href": format!("{ENDPOINT}/v2.0/") }] }
        ] })),
        ["v2.0", "ports", id] => Some(json!({ "port": { "id": id } })),
        ["v2.0", "floatingips", id] => {
            if request.method == "PUT" {
                *port = serde_json::from_str::<Value>(&request.body).ok()?["floatingip"]["port_id"].take();
            }
            Some(json!({ "floatingip": { "id": id, "floating_ip_address": "203.0.113.10", "port_id": port } }))
        }
        _ => None,
    }
}

// Support: networks, imitated: OpenStack
// Tested: Failover, with the real CLI against a mock of the API.
#[test]
fn openstack_floating_ip_follows_the_owner() -> Result<()> {
    let _lock = Exclusive::take()?;
    let builder = Scene::builder(Spec::standard("openstack"))?;
    let location = mock(&builder.lab, neutron)?;
    let section =
        example("openstack-floating-ip", &[], &format!("OS_AUTH_TYPE = \"none\", OS_ENDPOINT = \"{ENDPOINT}\""))?;
    follows_a_failover(builder, &section, location, ["PORT-ID-1", "PORT-ID-2"])
}

/// The floating IP, server and action resources of the Hetzner Cloud API v1.
fn hetzner(request: &Request, server: &mut Value) -> Option<Value> {
    let action = json!({ "id": 1, "command": "assign_floating_ip", "status": "success", "progress": 100 });
    let place = json!({ "id": 1, "name": "fsn1" });
    match request.path.split(['/', '?']).collect::<Vec<_>>()[1..] {
        ["v1", "floating_ips", "4711"] => Some(json!({ "floating_ip": {
            "id": 4711, "ip": "192.0.2.10", "type": "ipv4", "server": server, "home_location": place,
        } })),
        ["v1", "floating_ips", "4711", "actions", "assign"] if request.method == "POST" => {
            *server = serde_json::from_str::<Value>(&request.body).ok()?["server"].take();
            Some(json!({ "action": action }))
        }
        ["v1", "servers", id] => Some(json!({ "server": { "id": id.parse::<u64>().ok()?, "name": id } })),
        ["v1", "actions", ..] => Some(json!({ "action": action, "actions": [action] })),
        _ => None,
    }
}

// Support: networks, imitated: Hetzner Cloud
// Tested: Failover, with the real CLI against a mock of the API.
#[test]
fn hetzner_floating_ip_follows_the_owner() -> Result<()> {
    let _lock = Exclusive::take()?;
    let builder = Scene::builder(Spec::standard("hetzner"))?;
    let location = mock(&builder.lab, hetzner)?;
    let environment = format!("HCLOUD_TOKEN = \"testing\", HCLOUD_ENDPOINT = \"{ENDPOINT}/v1\"");
    follows_a_failover(builder, &example("hetzner-floating-ip", &[], &environment)?, location, ["101", "102"])
}

// Support: networks, imitated: Azure and Google Cloud
// Tested: Only the HTTP path for their health probes.
#[test]
fn only_the_owner_with_a_lease_passes_a_load_balancers_probe() -> Result<()> {
    let _lock = Exclusive::take()?;
    let agents = agents().with_group_settings("announce = \"none\"");
    let mut scene =
        Scene::builder(Spec::standard("owner-path"))?.probe_every(PROBE_INTERVAL_NS).start(Box::new(agents))?;
    let owner = scene.wait_until_steady(TIMEOUT)?;
    let code = |machine: &Machine, group: &str| -> Result<String> {
        let mut curl = machine.ns.command("curl");
        curl.args(["--silent", "--noproxy", "*", "--output", "/dev/null", "--write-out", "%{http_code}"]);
        Ok(String::from_utf8(curl.arg(format!("http://127.0.0.1:9420/owner/{group}")).output()?.stdout)?)
    };
    let codes = |scene: &Scene| scene.lab.voters().map(|member| code(member, GROUP)).collect::<Result<Vec<_>>>();
    let only = |owner: usize| (0..3).map(|member| if member == owner { "200" } else { "503" }).collect::<Vec<_>>();
    ensure!(codes(&scene)? == only(owner) && code(&scene.lab.nodes[owner], "nosuch")? == "404");
    Fault::Backplane.apply(&mut scene, owner)?;
    wait::until(TIMEOUT, "only the new owner to respond with 200", || Ok(codes(&scene)? == only(1 - owner)))
}

#[test]
fn an_owner_is_not_serving_while_another_machine_gets_the_confirmed_address() -> Result<()> {
    let _lock = Exclusive::take()?;
    let builder = Scene::builder(Spec::standard("cloud-elsewhere"))?.without_probe();
    let stranger = builder.lab.client()?;
    stranger.ns.sysctl("net/ipv4/conf/all/arp_ignore", "1")?;
    stranger.ns.ip(&format!("address add {VIP4}/32 dev lo"))?;
    let route = format!("{VIP4}/32 via {}", stranger.client_addresses.context("no address")?.0);
    builder.lab.nodes.iter().try_for_each(|node| node.ns.ip(&format!("route add {route}")))?;
    let _location = mock(&builder.lab, hetzner)?;
    let environment = format!("HCLOUD_TOKEN = \"testing\", HCLOUD_ENDPOINT = \"{ENDPOINT}/v1\"");
    let section = example("hetzner-floating-ip", &[], &environment)?;
    let scene = builder.start(Box::new(agents().with_vips(vec![VIP4.into()]).with_resources(&section)))?;
    let (lab, node) = (&scene.lab, &scene.lab.nodes[0]);
    wait::until(TIMEOUT, "the diagnosis", || {
        thread::sleep(Duration::from_millis(200));
        let status = status(lab, node).unwrap_or_default();
        Ok(status["health"]["groups"][0]["state"] == "unreachable"
            && status.to_string().contains("another machine answers for them"))
    })?;
    lab.nodes.iter().try_for_each(|node| node.ns.ip(&format!("route del {route}")))?;
    wait_for_state(&scene, 0, "serving")
}

#[test]
fn a_busy_vip_that_gets_no_packet_after_a_failover_is_not_serving() -> Result<()> {
    let _lock = Exclusive::take()?;
    let builder = Scene::builder(Spec::standard("cloud-left-behind"))?;
    let _location = mock(&builder.lab, hetzner)?;
    let environment = format!("HCLOUD_TOKEN = \"testing\", HCLOUD_ENDPOINT = \"{ENDPOINT}/v1\"");
    let (mut scene, old) = start(builder, &example("hetzner-floating-ip", &[], &environment)?)?;
    // The VIP counts as busy after two seconds.
    thread::sleep(Duration::from_secs(4));
    let client = scene.client()?;
    let mac = baton_netlink::link::Mac(scene.lab.nodes[old].client_mac);
    client.ip(&format!("neighbour replace {VIP4} lladdr {mac} dev front0 nud permanent"))?;
    Fault::CutOff.apply(&mut scene, old)?;
    wait_for_state(&scene, 1 - old, "unreachable")?;
    client.ip(&format!("neighbour del {VIP4} dev front0"))?;
    wait_for_state(&scene, 1 - old, "serving")
}
