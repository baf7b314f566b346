//! One machine's keepalived.conf after its includes, macros and conditions have been resolved.

use std::{collections::BTreeSet, net::IpAddr, path::Path, time::Duration};

use super::{
    blocks::Statement,
    reader::SourceFile,
    settings::{self, Instance, Settings},
};
use crate::{
    names,
    report::{Report, SourceLine},
    source::{self, ImportError},
};

/// The keywords that would delay a master.
const ELECTION_KEYWORDS: [&str; 4] = ["state", "priority", "nopreempt", "preempt_delay"];

pub struct Resolved {
    statements: Vec<Statement>,
    settings: Settings,
}

/// Some of Baton's groups, by which the instances of keepalived are found.
#[derive(Debug, Default)]
pub struct Selection {
    pub groups: BTreeSet<String>,
    pub vips: BTreeSet<IpAddr>,
}

impl Resolved {
    pub fn read(file: &Path, config_id: &str) -> Result<Self, ImportError> {
        let mut report = Report::default();
        let source = SourceFile::new(file, source::read_included(file)?, &[]);
        let statements = source.blocks(Some(config_id), &mut report)?.blocks;
        Ok(Self { settings: settings::read(&statements, &mut report), statements })
    }

    pub fn vips(&self) -> BTreeSet<IpAddr> {
        self.settings.instances.iter().flat_map(vips_of).collect()
    }

    /// Returns the standard virtual MAC addresses of all instances (RFC 5798, section 7.3).
    pub fn virtual_macs(&self) -> Vec<[u8; 6]> {
        let ids = self.settings.instances.iter().filter_map(|instance| instance.router_id);
        ids.flat_map(|id| [[0, 0, 0x5e, 0, 1, id], [0, 0, 0x5e, 0, 2, id]]).collect()
    }

    /// Returns a keyword with which keepalived configures the network regardless of its state.
    pub fn static_section(&self) -> Option<&str> {
        let filled = self.statements.iter().filter(|statement| !statement.children().is_empty());
        filled.map(Statement::keyword).find(|keyword| keyword.starts_with("static_"))
    }

    /// Returns the configuration as one file. Lines keep their numbers as far as included files allow.
    pub fn text(&self) -> String {
        render(&self.statements)
    }

    /// Returns the longest time for which a backup of these instances tolerates a silent master.
    pub fn master_down_time(&self, selection: &Selection) -> Duration {
        let blocks = self.blocks_of(selection);
        let instances = self.settings.instances.iter().filter(|it| blocks.contains(&("vrrp_instance", &it.name)));
        let longest_ms = instances.map(|it| it.tolerance.silence_ms(&self.settings.tolerance)).max();
        Duration::from_millis(longest_ms.unwrap_or(0))
    }

    /// Returns a configuration with which keepalived becomes the master of some instances without an election. No
    /// script runs for those that the machine already serves. A reload of the real file then changes no state.
    pub fn text_for_takeover(&self, served: &Selection, orphaned: &Selection) -> String {
        let served = self.blocks_of(served);
        let orphaned = self.blocks_of(orphaned);
        // A check that a reload adds counts as passed until it has run, unless it has `init_fail`.
        let keeps_checks = self.statements.iter().flat_map(Statement::children).any(|it| it.keyword() == "init_fail");
        let mut statements = self.statements.clone();
        for block in &mut statements {
            let is_served = served.contains(&(block.keyword(), block.word(1)));
            let is_master = is_served || orphaned.contains(&(block.keyword(), block.word(1)));
            let is_instance = block.keyword() == "vrrp_instance";
            let Some(body) = &mut block.body else { continue };
            body.retain(|line| line.keyword() != "vrrp_startup_delay");
            if !is_master {
                continue;
            }
            body.retain(|line| !ELECTION_KEYWORDS.contains(&line.keyword()));
            if is_served {
                body.retain(|line| line.keyword() != "smtp_alert" && !line.keyword().starts_with("notify"));
                body.retain(|line| keeps_checks || line.keyword() != "track_script");
            }
            if is_instance {
                // The owner of an address becomes the master without an election (RFC 5798, section 6.4.1).
                body.splice(0..0, [Statement::of(&["state", "MASTER"]), Statement::of(&["priority", "255"])]);
            }
        }
        render(&statements)
    }

    /// Returns the keyword and the name of each block that belongs to the groups.
    fn blocks_of(&self, selection: &Selection) -> BTreeSet<(&str, &str)> {
        let is_group = |name: &str| selection.groups.contains(&names::sanitize(name));
        let mut blocks = BTreeSet::new();
        for instance in &self.settings.instances {
            let is_selected = if instance.addresses.is_empty() {
                is_group(&instance.name)
            } else {
                vips_of(instance).any(|vip| selection.vips.contains(&vip))
            };
            if is_selected {
                blocks.insert(("vrrp_instance", instance.name.as_str()));
            }
        }
        for group in &self.settings.sync_groups {
            let members = group.members.iter().map(|member| ("vrrp_instance", member.as_str()));
            if is_group(&group.name) || members.clone().any(|member| blocks.contains(&member)) {
                blocks.extend(members);
                blocks.insert(("vrrp_sync_group", &group.name));
            }
        }
        blocks
    }
}

fn vips_of(instance: &Instance) -> impl Iterator<Item = IpAddr> {
    instance.addresses.iter().filter_map(|address| address.ip.known())
}

fn render(statements: &[Statement]) -> String {
    let mut lines = Vec::new();
    append(statements, &mut lines);
    lines.join("\n") + "\n"
}

fn append(statements: &[Statement], lines: &mut Vec<String>) {
    for statement in statements {
        if let SourceLine { file: 0, line } = statement.origin
            && line > lines.len()
        {
            lines.resize(line - 1, String::new());
        }
        let Some(body) = &statement.body else {
            lines.push(statement.head());
            continue;
        };
        lines.push(statement.head() + " {");
        append(body, lines);
        lines.push("}".to_owned());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn instance(name: &str, host: u8) -> String {
        format!(
            "vrrp_instance {name} {{\npriority 9\nnotify \"/bin/n 'a b'\"\nvirtual_ipaddress {{\n192.0.2.{host}\n}}\n}}\n"
        )
    }

    #[test]
    fn only_what_is_served_starts_as_a_silent_master() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("keepalived.conf");
        let group = "vrrp_sync_group G {\ngroup {\nA\nB\n}\nnotify_master /bin/m\n}\n";
        let main = format!("{group}{}{}", instance("A", 1), instance("B", 2));
        std::fs::write(dir.path().join("more"), instance("C", 3)).unwrap();
        std::fs::write(&file, format!("# Comment\n{main}@lb1 include more\n@lb2 static_routes\n")).unwrap();
        let resolved = Resolved::read(&file, "lb1").unwrap();
        assert_eq!(resolved.text(), format!("\n{main}{}", instance("C", 3)));

        let select = |host| Selection { vips: [[192, 0, 2, host].into()].into(), ..Selection::default() };
        let text = resolved.text_for_takeover(&select(1), &Selection::default());
        assert_eq!((text.matches("priority 255").count(), text.matches("notify").count()), (2, 1), "{text}");
        assert!(text.ends_with(&instance("C", 3)), "{text}");

        let text = resolved.text_for_takeover(&select(1), &select(3));
        assert_eq!((text.matches("priority 255").count(), text.matches("notify").count()), (3, 1), "{text}");
        assert_eq!(resolved.master_down_time(&select(3)), Duration::from_secs(3));
    }
}
