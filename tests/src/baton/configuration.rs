//! The configuration of a lab's agents: the files, their text, and how it changes.

use std::{
    fmt::Write as _,
    fs,
    net::IpAddr,
    path::{Path, PathBuf},
};

use anyhow::Result;

use super::{Baton, CLUSTER, GROUP};
use crate::{
    load::proxy,
    power,
    topology::{Lab, Machine, VIP4, VIP6},
};

impl Baton {
    /// Changes the configuration on every machine of the lab. The agents read it when they start.
    pub fn edit(lab: &Lab, change: impl Fn(&Machine, &str) -> String) -> Result<()> {
        for machine in lab.voters() {
            let file = configuration_file(lab, machine);
            let text = fs::read_to_string(&file)?;
            fs::write(&file, change(machine, &text))?;
        }
        Ok(())
    }

    /// Replaces the first of a piece of the configuration on one machine alone.
    pub fn edit_one(lab: &Lab, only: &Machine, before: &str, now: &str) -> Result<()> {
        let change = |text: &str| text.replacen(before, now, 1);
        Self::edit(lab, |machine, text| if machine.name == only.name { change(text) } else { text.to_owned() })
    }

    /// The `[[voter]]` section of a machine.
    pub fn section(lab: &Lab, voter: &Machine) -> String {
        let backplane: Vec<_> = voter.backplane.iter().map(|a| format!("\"{a}\"")).collect();
        let (role, front) = match (lab.is_node(voter), voter.front) {
            (true, _) => ("node", "front = [\"front0\"]\n"),
            (false, Some(_)) => ("arbiter", "asks = \"front0\"\n"),
            (false, None) => ("arbiter", ""),
        };
        format!(
            "\n[[voter]]\nid = {}\nname = \"{}\"\nrole = \"{role}\"\nbackplane = [{}]\n{front}",
            voter.id,
            voter.name,
            backplane.join(", ")
        )
    }

    /// The file of one voter: `[this]` differs, the rest is the same everywhere.
    pub(super) fn configuration(&self, lab: &Lab, me: &Machine, key: &Path) -> String {
        let folder = Self::folder(lab, me);
        let folder = folder.display();
        let mut text = format!(
            "[cluster]\nname = \"{CLUSTER}\"\nkey_file = \"{}\"\n{}port = 7420\n\n[this]\nname = \"{}\"\n\
             data_dir = \"{folder}/data\"\nrun_dir = \"{folder}/run\"\nbpffs = \"{folder}/bpf\"\n\
             metrics = \"127.0.0.1:9420\"\nrealtime = true\n",
            key.display(),
            if self.two_nodes { format!("{}two_nodes = true\n", self.profile.line) } else { self.profile.line.clone() },
            me.name
        );
        if self.bare.contains(&me.name) && lab.is_node(me) {
            text.push_str("unenforced_lease = true\n");
        }
        for voter in lab.voters().filter(|voter| !self.later.contains(&voter.name)) {
            text.push_str(&Self::section(lab, voter));
        }
        if self.power_switch {
            let devices = self.devices.clone().unwrap_or_else(|| power::devices(lab));
            text.push_str(&devices.replace("{lab}", &lab.home().path().display().to_string()));
        }
        write!(text, "\n[[group]]\nname = \"{GROUP}\"\n{}\n", self.placement).unwrap_or_default();
        if let Some(seconds) = self.drain_seconds {
            writeln!(text, "drain_timeout = \"{seconds}s\"").unwrap_or_default();
        }
        if let Some(lines) = &self.haproxy {
            let file = |m: &Machine| format!("{} = \"{}\"", m.name, proxy::file(lab, m).display());
            let files: Vec<_> = lab.nodes.iter().map(file).collect();
            write!(text, "\n[[group.haproxy]]\nconfig = {{ {} }}\n{lines}\n", files.join(", ")).unwrap_or_default();
        }
        let placed = |sections: &str| sections.replace("{lab}", &lab.home().path().display().to_string());
        write!(text, "\n{}\n", placed(&self.resources)).unwrap_or_default();
        for vip in &self.vips {
            write!(text, "\n[[group.vip]]\naddress = \"{vip}/{}\"\ndevice = \"front0\"\n", prefix(*vip))
                .unwrap_or_default();
        }
        write!(text, "\n{}\n", placed(&self.groups)).unwrap_or_default();
        text
    }

    /// Whether a machine's own configuration names it, under whatever number, with whatever fronts.
    pub(super) fn is_named(lab: &Lab, machine: &Machine) -> Result<bool> {
        let section = Self::section(lab, machine);
        let named = section.find("name = ").map_or(&*section, |at| &section[at..]);
        let named = named.split_once("front = ").map_or(named, |(before, _)| before);
        Ok(fs::read_to_string(configuration_file(lab, machine))?.contains(named))
    }
}

/// The prefix length of a VIP: those of the front's own networks carry theirs, all others stand for themselves.
pub(super) fn prefix(vip: IpAddr) -> u8 {
    match vip {
        IpAddr::V4(v4) if v4 == VIP4 => 24,
        IpAddr::V6(v6) if v6 == VIP6 => 64,
        IpAddr::V4(_) => 32,
        IpAddr::V6(_) => 128,
    }
}

/// The configuration of the agent on a voter.
pub(crate) fn configuration_file(lab: &Lab, machine: &Machine) -> PathBuf {
    Baton::folder(lab, machine).join("baton.toml")
}

pub(super) fn key_file(lab: &Lab) -> PathBuf {
    lab.home().path().join("cluster.key")
}
