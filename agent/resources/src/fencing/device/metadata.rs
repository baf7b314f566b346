//! Reads the `metadata` of a fence agent, and validates the configuration against it.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
    time::{Duration, Instant},
};

use baton_config::{Config, FenceDevice, did_you_mean};
use baton_host::process;

use super::agent::{find, read_secrets};
use super::profile::Profile;
use crate::ocf::{
    metadata::{MetaData, MetaDataError, Parameter},
    parameters::expected_value,
};

/// The timeout is long because some agents load many Python modules first.
const METADATA_TIMEOUT: Duration = Duration::from_secs(30);
/// A start that takes this long is reported. It is the resolver's default timeout.
const SLOW_START: Duration = Duration::from_secs(5);
/// The parameters that Baton sets itself.
const RESERVED_PARAMETERS: [&str; 4] = ["action", "plug", "port", "nodename"];

/// A fence agent, as its metadata describes it.
#[derive(Debug)]
struct Agent {
    meta: MetaData,
}

/// Reads the metadata of a device's agent. Blocks.
pub(super) fn read(device: &FenceDevice) -> Option<MetaData> {
    let program = find(&device.agent).ok()?;
    Agent::query(&program, METADATA_TIMEOUT.min(device.timeout())).ok().map(|agent| agent.meta)
}

/// Returns an error for each device that a two-node cluster cannot use, because it does not cut the
/// power.
pub fn fabric_devices(config: &Config) -> Vec<String> {
    let devices = config.shared.fence_devices.iter();
    devices.filter_map(|device| refuse_fabric(device, read(device).as_ref())).collect()
}

fn refuse_fabric(device: &FenceDevice, meta: Option<&MetaData>) -> Option<String> {
    Profile::new(device, meta)
        .fabric
        .then(|| format!("fence device {}: {}", device.name, super::controller::fabric_agent_error(device)))
}

impl Agent {
    fn query(program: &Path, limit: Duration) -> Result<Self, MetaDataError> {
        // As with the other actions, the fence agent and its children end with this process.
        let (cancelled, _keep_open) = std::io::pipe()?;
        let done =
            process::run_with_input(program, &["-o", "metadata"], &[], limit, std::os::fd::AsFd::as_fd(&cancelled))?;
        if !done.success {
            return Err(MetaDataError::Refused(format!("{}: {}", done.status, crate::output::summarize(&done.output))));
        }
        Self::parse(&done.output)
    }

    fn parse(text: &str) -> Result<Self, MetaDataError> {
        MetaData::parse(text).map(|meta| Self { meta })
    }

    fn parameter(&self, name: &str) -> Option<&Parameter> {
        // Agents accept both "-" and "_" in a name, and list the form with "_".
        self.meta.parameters.iter().find(|p| p.name == name || p.name == name.replace('-', "_"))
    }

    fn new_name(&self, name: &str) -> Option<&str> {
        self.meta.parameters.iter().find(|p| p.obsoletes.as_deref() == Some(name)).map(|p| p.name.as_str())
    }

    /// Returns the errors that make the device unusable, and warnings.
    fn validate(&self, device: &FenceDevice) -> (Vec<String>, Vec<String>) {
        let mut errors = Vec::new();
        let mut warnings = Vec::new();
        let name = device.agent.display();
        let has = |action: &str| self.meta.actions.iter().any(|a| a.name == action);
        if !(has("off") && has("status")) {
            errors.push(format!(
                "{name} cannot both power off a node and report its status, so it cannot confirm fencing; choose \
                 another agent"
            ));
        } else if self.meta.actions.iter().any(|action| action.on_target) {
            errors.push(format!(
                "{name} revokes disk access, which requires unfencing on the node itself; Baton does not support \
                 that, so choose a power fence agent"
            ));
        }
        let given: BTreeSet<&str> = device.parameters.keys().chain(device.secrets.keys()).map(String::as_str).collect();
        for given in &given {
            let Some(parameter) = self.parameter(given) else {
                let known: Vec<&str> = self
                    .meta
                    .parameters
                    .iter()
                    .map(|p| p.name.as_str())
                    .filter(|name| !RESERVED_PARAMETERS.contains(name))
                    .collect();
                let hint = did_you_mean(given, known.iter().copied());
                errors.push(format!(
                    "{name} has no parameter `{given}`{hint}; valid parameters are {}",
                    known.join(", ")
                ));
                continue;
            };
            if let Some(new) = self.new_name(given) {
                warnings.push(format!("warning: {name} has renamed `{given}` to `{new}`, and may drop the old name"));
            }
            // Unlike OCF agents, fence agents ignore the case of a choice.
            let is_choice = |value: &&String| parameter.options.iter().any(|option| option.eq_ignore_ascii_case(value));
            let value = device.parameters.get(*given).filter(|value| !is_choice(value));
            if let Some((value, wanted)) = value.and_then(|v| Some((v, expected_value(parameter, v)?))) {
                errors.push(format!("the parameter `{given}` of {name} is \"{value}\", but must be {wanted}"));
            }
        }
        let is_given = |parameter: &Parameter| {
            let new = self.new_name(&parameter.name).unwrap_or(&parameter.name);
            given.iter().any(|given| self.new_name(given).unwrap_or(given).replace('-', "_") == new)
        };
        let required = self.meta.parameters.iter().filter(|p| p.required && self.new_name(&p.name).is_none());
        for parameter in required.filter(|p| !RESERVED_PARAMETERS.contains(&p.name.as_str()) && !is_given(p)) {
            errors.push(format!("{name} requires the parameter `{}`", parameter.name));
        }
        let needs_plug = self.meta.parameters.iter().any(|p| p.required && matches!(&*p.name, "plug" | "port"));
        let has_plugs = device.nodes.values().all(|plugs| !plugs.is_empty());
        if needs_plug && !has_plugs {
            errors.push(format!("{name} requires a plug for each node; add `plugs = {{ NODE = \"PLUG\" }}`"));
        } else if has_plugs && self.parameter("port_as_ip").is_some() && !device.parameters.contains_key("port_as_ip") {
            // The agent would power off the same machine for every node.
            errors.push(format!(
                "{name} selects nodes by address, not by plug; add `port_as_ip = true` to the parameters, or define \
                 one fence device per node"
            ));
        }
        (errors, warnings)
    }
}

/// Returns the fence devices that this machine may use. An arbiter uses none.
fn local_devices(config: &Config) -> &[FenceDevice] {
    let is_node = config.me().is_some_and(|me| !me.interfaces.is_empty());
    if is_node { &config.shared.fence_devices } else { &[] }
}

/// Describes the fence agents and secret files that are missing on this node.
pub fn missing_requirements(config: &Config) -> Vec<String> {
    let mut found = Vec::new();
    for device in local_devices(config) {
        let causes = [find(&device.agent).err(), read_secrets(device).err()].into_iter().flatten();
        found.extend(causes.map(|cause| {
            format!("fence device {} will fail on this machine: {}; {}", device.name, cause.cause, cause.remedy)
        }));
    }
    found
}

/// Validates the fence devices that this machine may use against their agents' metadata, and
/// returns errors and warnings.
pub fn validate_local(config: &Config) -> (Vec<String>, Vec<String>) {
    let mut errors = Vec::new();
    let mut warnings = Vec::new();
    // Devices usually share one agent, and a reload limits the time of the whole validation.
    let mut agents = BTreeMap::new();
    for device in local_devices(config) {
        let mut add_warning = |text: String| warnings.push(format!("warning: fence device {}: {text}", device.name));
        let queried = find(&device.agent).map(|program| {
            let agent = agents.entry(program.clone()).or_insert_with(|| query_timed(&program, &mut add_warning));
            (&*agent, program)
        });
        if config.shared.two_nodes {
            let meta = queried.as_ref().ok().and_then(|(agent, _)| agent.as_ref().ok()).map(|agent| &agent.meta);
            errors.extend(refuse_fabric(device, meta));
        }
        let Ok((agent, program)) = queried else { continue };
        match agent {
            Ok(agent) => {
                let (wrong, agent_warnings) = agent.validate(device);
                errors.extend(wrong.iter().map(|text| format!("fence device {}: {text}", device.name)));
                warnings.extend(
                    agent_warnings
                        .iter()
                        .map(|text| text.replacen("warning: ", &format!("warning: fence device {}: ", device.name), 1)),
                );
            }
            Err(error) => add_warning(format!("could not check {} ({error})", program.display())),
        }
    }
    (errors, warnings)
}

/// Queries an agent, and warns if it is slow. The query contacts no device, so every call has this delay.
fn query_timed(program: &Path, warn: impl FnOnce(String)) -> Result<Agent, MetaDataError> {
    let began = Instant::now();
    let agent = Agent::query(program, METADATA_TIMEOUT);
    if began.elapsed() >= SLOW_START {
        warn(format!(
            "{} takes {} s to start, which delays every fence. It may be waiting for DNS; check that this \
             machine's host name is in /etc/hosts",
            program.display(),
            began.elapsed().as_secs()
        ));
    }
    agent
}

#[cfg(any(test, fuzzing))]
baton_parsers::parser!("fence_agent", |bytes| drop(Agent::parse(&baton_parsers::text(bytes))));

#[cfg(test)]
mod tests {
    use super::*;
    use baton_types::ids::VoterId;

    const META: &str = r#"a warning
<?xml version="1.0" ?>
<resource-agent name="fence_x"><parameters>
<parameter name="action" required="1"><content type="string"/></parameter>
<parameter name="ip" required="1" obsoletes="ipaddr"><content type="string"/></parameter>
<parameter name="ipaddr" required="1" deprecated="1"><content type="string"/></parameter>
<parameter name="ipport" required="0"><content type="integer"/></parameter>
<parameter name="password" required="0"><content type="string"/></parameter>
<parameter name="plug" required="1" obsoletes="port"><content type="string"/></parameter>
</parameters><actions><action name="off"/><action name="status"/></actions></resource-agent>"#;

    fn device(parameters: &[(&str, &str)], plugs: &[&str]) -> FenceDevice {
        FenceDevice {
            name: "d".into(),
            agent: "fence_x".into(),
            nodes: [(VoterId(1), plugs.iter().map(|p| (*p).to_owned()).collect())].into(),
            parameters: parameters.iter().map(|(n, v)| ((*n).to_owned(), (*v).to_owned())).collect(),
            secrets: BTreeMap::new(),
            level: 1,
            timeout_ns: 1,
            default_timeout: true,
            retries: 0,
        }
    }

    #[test]
    fn unknown_missing_obsolete_and_invalid_parameters_are_reported() {
        let agent = Agent::parse(META).unwrap();
        assert_eq!(agent.validate(&device(&[("ip", "a"), ("ipport", "1")], &["1"])), (vec![], vec![]));
        let (errors, warnings) = agent.validate(&device(&[("ipaddr", "a")], &["1"]));
        assert!(
            errors.is_empty() && warnings.len() == 1 && warnings[0].contains("renamed `ipaddr` to `ip`"),
            "{warnings:?}"
        );
        let (errors, _) = agent.validate(&device(&[("ipprot", "1"), ("ipport", "x")], &[]));
        let expected = [
            "is \"x\", but must be an integer",
            "no parameter `ipprot` (did you mean \"ipport\"?); valid parameters are ip, ",
            "requires the parameter `ip`",
            "requires a plug for each node",
        ];
        assert_eq!(errors.len(), expected.len(), "{errors:?}");
        for (error, expected) in errors.iter().zip(expected) {
            assert!(error.contains(expected), "{error}");
        }
    }

    #[test]
    fn the_profile_follows_the_fence_agent_api() {
        let more = r#"<parameter name="lanplus"><content type="boolean"/></parameter>
<parameter name="method"><content type="select"><option value="onoff"/></content></parameter>
<parameter name="power_timeout"><content type="second" default="150"/></parameter></parameters>"#;
        let agent = Agent::parse(&META.replace("</parameters>", more)).unwrap();
        let mut device = device(&[("ip", "0"), ("lanplus", "No"), ("method", "OnOff")], &["1"]);
        assert_eq!(agent.validate(&device).0, [""; 0], "choices ignore case");
        let profile = Profile::new(&device, Some(&agent.meta));
        assert_eq!(profile.omitted, ["lanplus".to_owned()].into());
        assert!(!profile.fabric && profile.timeout > Duration::from_secs(150));
        device.default_timeout = false;
        assert_eq!(Profile::new(&device, Some(&agent.meta)).timeout, device.timeout());
    }

    #[test]
    fn fabric_agents_are_recognized_by_metadata_name_or_mode() {
        let fabric = META.replace("</actions>", "<action name=\"on\" automatic=\"1\"/></actions>");
        let plain = device(&[], &["1"]);
        assert!(refuse_fabric(&plain, Some(&Agent::parse(&fabric).unwrap().meta)).unwrap().contains("power"));
        assert!(refuse_fabric(&FenceDevice { agent: "/usr/sbin/fence_ifmib".into(), ..plain.clone() }, None).is_some());
        assert!(refuse_fabric(&device(&[("network-fencing", "true")], &["1"]), None).is_some());
        assert_eq!(refuse_fabric(&plain, Some(&Agent::parse(META).unwrap().meta)), None);
    }

    #[test]
    fn agent_that_cannot_confirm_fencing_is_refused() {
        for (from, to, expected) in [
            ("<action name=\"status\"/>", "", "cannot confirm fencing"),
            (
                "<action name=\"off\"/>",
                "<action name=\"off\"/><action name=\"on\" on_target=\"1\"/>",
                "revokes disk access",
            ),
            ("name=\"ipport\"", "name=\"port_as_ip\"", "by address, not by plug"),
        ] {
            let agent = Agent::parse(&META.replace(from, to)).unwrap();
            let (errors, _) = agent.validate(&device(&[("ip", "a")], &["1"]));
            assert!(matches!(&errors[..], [one] if one.contains(expected)), "{errors:?}");
        }
    }
}
