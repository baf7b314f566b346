//! Generates and edits the configuration files of a lab's agents.

use std::{
    fmt::Write as _,
    fs,
    path::{Path, PathBuf},
};

use anyhow::Result;

use super::{Baton, CLUSTER, GROUP};
use crate::{
    load::proxy,
    power,
    routed::Sessions,
    topology::{Lab, Machine},
};

impl Baton {
    /// Edits the configuration on every voter. The agents read it the next time they start.
    pub fn edit(lab: &Lab, change: impl Fn(&Machine, &str) -> String) -> Result<()> {
        for machine in lab.voters() {
            let file = configuration_file(lab, machine);
            let text = fs::read_to_string(&file)?;
            fs::write(&file, change(machine, &text))?;
        }
        Ok(())
    }

    /// Replaces the first occurrence of a string in the configuration of one machine.
    pub fn edit_one(lab: &Lab, only: &Machine, before: &str, after: &str) -> Result<()> {
        let change = |text: &str| text.replacen(before, after, 1);
        Self::edit(lab, |machine, text| if machine.name == only.name { change(text) } else { text.to_owned() })
    }

    /// Returns the `[[voter]]` section of a machine.
    pub fn section(lab: &Lab, voter: &Machine) -> String {
        let backplane: Vec<_> = voter.backplane.iter().map(|a| format!("\"{a}\"")).collect();
        let (role, interface_line) = match (lab.is_node(voter), voter.client_addresses) {
            (true, _) if lab.spec.routing.is_some_and(|routing| routing.sessions == Sessions::SecondUplink) => {
                ("node", "front = [\"front0\", \"up1\"]\n")
            }
            (true, _) => ("node", "front = [\"front0\"]\n"),
            (false, Some(_)) => ("arbiter", "asks = \"front0\"\n"),
            (false, None) => ("arbiter", ""),
        };
        format!(
            "\n[[voter]]\nid = {}\nname = \"{}\"\nrole = \"{role}\"\nbackplane = [{}]\n{interface_line}",
            voter.id,
            voter.name,
            backplane.join(", ")
        )
    }

    /// Returns the configuration of one voter. Only `[this]` differs between voters.
    pub(super) fn configuration(&self, lab: &Lab, me: &Machine, key: &Path) -> String {
        let dir = Self::dir(lab, me);
        let dir = dir.display();
        let mut text = format!(
            "[cluster]\nname = \"{CLUSTER}\"\nkey_file = \"{}\"\n{}port = 7420\n\n[this]\nname = \"{}\"\n\
             data_dir = \"{dir}/data\"\nrun_dir = \"{dir}/run\"\nbpffs = \"{dir}/bpf\"\n\
             metrics = \"127.0.0.1:9420\"\nrealtime = true\n",
            key.display(),
            if self.two_nodes { format!("{}two_nodes = true\n", self.profile.line) } else { self.profile.line.clone() },
            me.name
        );
        if self.accepts_changes {
            text.push_str("accept_changes = true\n");
        }
        if self.no_bpffs.contains(&me.name) && lab.is_node(me) && !self.uses_nftables {
            text.push_str("unenforced_lease = true\n");
        }
        if let Some(routing) = lab.spec.routing.filter(|_| lab.is_node(me)) {
            text.push_str(&routing.section(lab, me));
        }
        for voter in lab.voters().filter(|voter| !self.unconfigured.contains(&voter.name)) {
            text.push_str(&Self::section(lab, voter));
        }
        if self.power_switch {
            let devices = self.fence_devices.clone().unwrap_or_else(|| power::devices(lab));
            text.push_str(&devices.replace("{lab}", &lab.dir().path().display().to_string()));
        }
        write!(text, "\n[[group]]\nname = \"{GROUP}\"\n{}\n", self.group_settings).unwrap_or_default();
        if lab.spec.routing.is_some() {
            text.push_str("announce = \"bgp\"\n");
        }
        if let Some(seconds) = self.drain_seconds {
            writeln!(text, "drain_timeout = \"{seconds}s\"").unwrap_or_default();
        }
        if let Some(lines) = &self.haproxy {
            let file = |m: &Machine| format!("{} = \"{}\"", m.name, proxy::file(lab, m).display());
            let files: Vec<_> = lab.nodes.iter().map(file).collect();
            write!(text, "\n[[group.haproxy]]\nconfig = {{ {} }}\n{lines}\n", files.join(", ")).unwrap_or_default();
        }
        let expand = |sections: &str| sections.replace("{lab}", &lab.dir().path().display().to_string());
        write!(text, "\n{}\n", expand(&self.resources)).unwrap_or_default();
        for vip in &self.vips {
            write!(text, "\n[[group.vip]]\naddress = \"{vip}/{}\"\ndevice = \"front0\"\n", lab.prefix_length(*vip))
                .unwrap_or_default();
        }
        write!(text, "\n{}\n", expand(&self.groups)).unwrap_or_default();
        text
    }

    /// Returns whether a machine is listed in its own configuration, with any ID and any
    /// client-facing interfaces.
    pub(super) fn is_configured(lab: &Lab, machine: &Machine) -> Result<bool> {
        if !lab.spec.traits.is_empty() {
            // A site keeps its members, but not their addresses.
            return Ok(true);
        }
        let section = Self::section(lab, machine);
        let named = section.find("name = ").map_or(&*section, |at| &section[at..]);
        // `baton cluster init` and `baton member add` may have appended a link.
        let named = named.split_once("]\n").map_or(named, |(before, _)| before);
        Ok(fs::read_to_string(configuration_file(lab, machine))?.contains(named))
    }
}

/// Returns the path of a voter's configuration file.
pub(crate) fn configuration_file(lab: &Lab, machine: &Machine) -> PathBuf {
    Baton::dir(lab, machine).join("baton.toml")
}

pub(super) fn key_file(lab: &Lab) -> PathBuf {
    lab.dir().path().join("cluster.key")
}
