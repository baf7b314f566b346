//! Calls the tools of LVM, each with a time limit, and reads what they report.

use std::{
    fs, io,
    path::Path,
    time::{Duration, Instant},
};

use serde::Deserialize;

use super::active::{Active, active};
use crate::output::{last_lines, said};
use baton_config::kinds::{Lvm, Mark};
use baton_host::process::{Finished, run};

/// One program does it all; `vgchange` and the like are links to it.
pub(crate) const LVM: &str = "/sbin/lvm";
/// Takes a device out of the kernel's mapper; LVM's package needs it.
const DMSETUP: &str = "/sbin/dmsetup";
/// What is asked of a volume group and each of its volumes (`lvs -o help`).
const FIELDS: &str =
    "vg_systemid,vg_tags,lv_name,lv_layout,pool_lv,lv_skip_activation,lv_health_status,data_percent,metadata_percent";
/// Layouts that have all data without one of their disks (`lv_layout`).
const REDUNDANT: [&str; 6] = ["mirror", "raid1", "raid4", "raid5", "raid6", "raid10"];
/// What a volume cannot be used with (`lv_health_status`).
const FATAL: [&str; 4] = [PARTIAL, "out_of_data", "metadata_read_only", "failed"];
/// A disk is missing.
const PARTIAL: &str = "partial";
/// What the tags of owners begin with.
pub const TAG: &str = "baton_";

/// Why a tool did not do what it should.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Refused {
    /// The command, without its options.
    pub command: String,
    /// What happened, and what it said last.
    pub cause: String,
}

/// A volume group as its own data describe it.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Report {
    /// The system ID; empty without one.
    pub system_id: String,
    /// The tags.
    pub tags: Vec<String>,
    /// The volumes, those hidden within others left out.
    pub volumes: Vec<Volume>,
}

/// A volume.
#[derive(Clone, Debug, PartialEq)]
pub struct Volume {
    /// Its name.
    pub name: String,
    /// The pool that it is in, if it is a thin volume.
    pub pool: Option<String>,
    /// Whether it is left out when its whole group is activated, as snapshots of thin volumes are.
    pub skipped: bool,
    /// Whether it has all data without one of its disks.
    pub redundant: bool,
    /// What is wrong with it; empty if nothing is (`lv_health_status`).
    pub health: String,
    /// How full it is, or its pool, in percent; the fuller one of data and metadata.
    pub full: Option<f64>,
}

impl Volume {
    /// Whether it lacks a disk, and may do without.
    pub fn is_degraded(&self) -> bool {
        self.redundant && self.health == PARTIAL
    }

    /// Whether it cannot be used.
    pub fn is_ill(&self) -> bool {
        FATAL.contains(&self.health.as_str()) && !self.is_degraded()
    }
}

impl Report {
    /// Who has marked the group as its own, by either way.
    pub fn owners(&self, mark: Mark) -> Vec<&str> {
        match mark {
            Mark::SystemId => Some(self.system_id.as_str()).filter(|id| !id.is_empty()).into_iter().collect(),
            Mark::Tag => self.tags.iter().filter_map(|tag| tag.strip_prefix(TAG)).collect(),
        }
    }
}

/// The tools, for one machine and one resource.
#[derive(Clone, Debug)]
pub struct Tools {
    spec: Lvm,
    /// This machine's name.
    node: String,
}

impl Tools {
    /// Nothing is called yet.
    pub fn new(spec: &Lvm, node: &str) -> Self {
        Self { spec: spec.clone(), node: node.to_owned() }
    }

    /// Reads the group, whoever owns it.
    ///
    /// # Errors
    /// [`Refused`], also when there is no such group.
    pub fn report(&self, limit: Duration) -> Result<Report, Refused> {
        let vg = self.spec.vg.as_str();
        let done =
            self.call("lvs", &["--foreign", "--reportformat", "json", "--nosuffix", "-o", FIELDS, vg], "", limit)?;
        read(&done.output).ok_or_else(|| Refused {
            command: format!("lvs {vg}"),
            cause: format!("cannot parse the report ({})", last_lines(done.output.as_bytes()).unwrap_or_default()),
        })
    }

    /// Marks the group as this machine's, instead of `before`'s.
    ///
    /// # Errors
    /// [`Refused`].
    pub fn take(&self, before: &[&str], limit: Duration) -> Result<(), Refused> {
        let vg = self.spec.vg.as_str();
        match self.spec.mark {
            Mark::SystemId => {
                // A group of another machine may be changed by who says that it has that machine's ID, too.
                let known: Vec<String> = before.iter().map(|id| format!("\"{id}\"")).collect();
                let also = format!("local/extra_system_ids=[{}]", known.join(","));
                self.call("vgchange", &["--yes", "--systemid", &self.node, vg], &also, limit)
            }
            Mark::Tag => {
                let tags: Vec<String> = before.iter().map(|id| format!("{TAG}{id}")).collect();
                let mine = format!("{TAG}{}", self.node);
                let mut words: Vec<&str> = tags.iter().flat_map(|tag| ["--deltag", tag]).collect();
                words.extend(["--addtag", &mine, vg]);
                self.call("vgchange", &words, "", limit)
            }
        }
        .map(drop)
    }

    /// Activates the resource's volumes, or deactivates them.
    ///
    /// # Errors
    /// [`Refused`]; some may be active then.
    pub fn activate(&self, on: bool, limit: Duration) -> Result<(), Refused> {
        let change = if on { "-ay" } else { "-an" };
        let vg = self.spec.vg.as_str();
        let done = if self.spec.volumes.is_empty() {
            self.call("vgchange", &[change, vg], "", limit)
        } else {
            let volumes: Vec<String> = self.spec.volumes.iter().map(|volume| format!("{vg}/{volume}")).collect();
            // Whoever names a volume means it, also if it is left out otherwise.
            let words = [change, "--ignoreactivationskip"].into_iter().chain(volumes.iter().map(String::as_str));
            self.call("lvchange", &words.collect::<Vec<_>>(), "", limit)
        };
        done.map(drop)
    }

    /// Takes volumes out of the device mapper, and what is below them and has no other use. This is what deactivating does to the
    /// kernel; it needs nothing from the disks, which LVM has to read first.
    ///
    /// # Errors
    /// [`Refused`]; some may be active then.
    pub fn remove(&self, mut devices: Vec<Active>, limit: Duration) -> Result<(), Refused> {
        let until = Instant::now() + limit;
        while let Some(top) = devices.iter().position(|device| !device.is_held()) {
            let device = devices.swap_remove(top);
            let below = device.below(active(&self.spec.vg).unwrap_or_default());
            let (major, minor) = device.dev;
            let (major, minor) = (major.to_string(), minor.to_string());
            let words = ["remove", "--noudevsync", "--major", &major, "--minor", &minor];
            let left = until.saturating_duration_since(Instant::now());
            let done = run(Path::new(DMSETUP), &words, left);
            finished(done, DMSETUP, left, || format!("dmsetup remove {}/{}", self.spec.vg, device.volume))?;
            let new: Vec<Active> = below.into_iter().filter(|device| !devices.contains(device)).collect();
            devices.extend(new);
        }
        Ok(())
    }

    fn call(&self, command: &str, words: &[&str], also: &str, limit: Duration) -> Result<Finished, Refused> {
        let all = self.words(command, words, also);
        finished(run(Path::new(LVM), &all, limit), LVM, limit, || format!("{command} {}", words.join(" ")))
    }

    /// A whole command.
    fn words(&self, command: &str, words: &[&str], also: &str) -> Vec<String> {
        let node = &self.node;
        let identity = match self.spec.mark {
            Mark::SystemId => format!("global/system_id_source=\"lvmlocal\" local/system_id=\"{node}\" {also}"),
            Mark::Tag => format!("activation/volume_list=[\"@{TAG}{node}\"]"),
        };
        // LVM may not know a device by a link that udev did not make.
        let real = |path: &String| fs::canonicalize(path).map_or_else(|_| path.clone(), |p| p.display().to_string());
        let devices = self.spec.devices.iter().map(real).collect::<Vec<_>>().join(",");
        // LVM's file `system.devices` has the disks that were set up on this machine, and a shared one may have been on another.
        let settings = format!("devices/use_devicesfile=0 {identity}");
        let mut all = vec![command, "--config", settings.trim_end()];
        if !devices.is_empty() {
            all.extend(["--devices", &devices]);
        }
        all.iter().chain(words).map(|word| (*word).to_owned()).collect()
    }
}

/// What a tool did, if it did what it should.
fn finished(
    done: io::Result<Finished>,
    program: &str,
    limit: Duration,
    command: impl Fn() -> String,
) -> Result<Finished, Refused> {
    let cause = match done {
        Ok(done) if done.success => return Ok(done),
        Ok(done) => format!("{}: {}", done.status, said(&done.output)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            format!("{program} not found; install the lvm2 package")
        }
        Err(error) if error.kind() == io::ErrorKind::TimedOut => {
            let seconds = limit.as_secs_f64();
            format!("killed after {seconds:.1} s, probably because a disk is not responding")
        }
        Err(error) => error.to_string(),
    };
    Err(Refused { command: command(), cause })
}

/// Reads the report in an output, which may have warnings around it.
fn read(output: &str) -> Option<Report> {
    #[derive(Deserialize)]
    struct Whole {
        report: Vec<Part>,
    }
    #[derive(Deserialize)]
    struct Part {
        lv: Vec<Row>,
    }
    #[derive(Deserialize)]
    struct Row {
        vg_systemid: String,
        vg_tags: String,
        lv_name: String,
        lv_layout: String,
        pool_lv: String,
        lv_skip_activation: String,
        lv_health_status: String,
        data_percent: String,
        metadata_percent: String,
    }
    let begin = output.find("{\n").or_else(|| output.find('{'))?;
    let whole = serde_json::Deserializer::from_str(&output[begin..]).into_iter::<Whole>().next()?.ok()?;
    let rows: Vec<Row> = whole.report.into_iter().flat_map(|part| part.lv).collect();
    // Of a group without volumes nothing is told.
    let first = rows.first().map(|row| (row.vg_systemid.clone(), row.vg_tags.clone()));
    let (system_id, tags) = first.unwrap_or_default();
    let tags = tags.split(',').filter(|tag| !tag.is_empty()).map(str::to_owned).collect();
    let volumes = rows.into_iter().map(|row| Volume {
        skipped: !row.lv_skip_activation.is_empty(),
        redundant: row.lv_layout.split(',').any(|layout| REDUNDANT.contains(&layout)),
        health: row.lv_health_status,
        full: [row.data_percent, row.metadata_percent].iter().filter_map(|p| p.parse().ok()).reduce(f64::max),
        name: row.lv_name,
        pool: Some(row.pool_lv).filter(|pool| !pool.is_empty()),
    });
    Some(Report { system_id, tags, volumes: volumes.collect() })
}

#[cfg(any(test, fuzzing))]
baton_parsers::parser!("lvm", |bytes| drop(read(&baton_parsers::text(bytes))));

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn disks_that_another_machine_has_set_up_are_seen() {
        for mark in [Mark::SystemId, Mark::Tag] {
            let (vg, devices) = ("data".to_owned(), vec!["/dev/no-such-disk".to_owned()]);
            let spec = Lvm { vg, volumes: Vec::new(), mark, devices, beside: Vec::new() };
            let words = Tools::new(&spec, "lb1").words("lvs", &["data"], "");
            assert!(words[2].starts_with("devices/use_devicesfile=0 ") && words[2].contains("lb1"), "{words:?}");
            assert_eq!(words[3..], ["--devices", "/dev/no-such-disk", "data"]);
        }
    }

    #[test]
    fn a_report_is_found_among_warnings() {
        let output = r#"  WARNING: something about {a device}
  {
      "report": [
          {
              "lv": [
                  {"vg_systemid":"lb1", "vg_tags":"x,baton_lb1", "lv_name":"pool", "lv_layout":"thin,pool", "pool_lv":"", "lv_skip_activation":"", "lv_health_status":"", "data_percent":"99.50", "metadata_percent":"12.00"},
                  {"vg_systemid":"lb1", "vg_tags":"x,baton_lb1", "lv_name":"old", "lv_layout":"thin,sparse", "pool_lv":"pool", "lv_skip_activation":"skip activation", "lv_health_status":"failed", "data_percent":"", "metadata_percent":""}
              ]
          }
      ]
  }
  another warning
"#;
        let report = read(output).unwrap();
        assert_eq!((report.owners(Mark::SystemId), report.owners(Mark::Tag)), (vec!["lb1"], vec!["lb1"]));
        let seen: Vec<_> =
            report.volumes.iter().map(|v| (v.name.as_str(), v.skipped, v.health.as_str(), v.full)).collect();
        assert_eq!(seen, [("pool", false, "", Some(99.5)), ("old", true, "failed", None)]);
        assert_eq!(report.volumes.iter().map(|v| v.pool.as_deref()).collect::<Vec<_>>(), [None, Some("pool")]);
        let mirror = |health: &str| {
            let output = output.replace("thin,sparse", "raid,raid1").replace("\"failed\"", &format!("\"{health}\""));
            read(&output).unwrap().volumes.remove(1)
        };
        assert!(mirror("partial").is_degraded() && !mirror("partial").is_ill(), "it has another disk");
        assert!(mirror("failed").is_ill() && !mirror("").is_ill());
        assert_eq!(read("  Volume group \"x\" not found\n"), None);
    }
}
