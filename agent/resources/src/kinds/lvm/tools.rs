//! Runs LVM commands with a timeout, and parses their reports.

use std::{
    fs, io,
    path::Path,
    time::{Duration, Instant},
};

use serde::Deserialize;

use super::active::{ActiveVolume, active};
use super::config::{Lvm, Mark};
use crate::output::{last_lines, summarize};
use baton_host::process::{CommandOutput, run};

/// The LVM binary. `vgchange` and the other commands are links to it.
pub(crate) const LVM: &str = "/sbin/lvm";
/// The device-mapper tool, which the LVM package depends on.
const DMSETUP: &str = "/sbin/dmsetup";
/// The report fields of the volume group and of each volume (see `lvs -o help`).
const FIELDS: &str =
    "vg_systemid,vg_tags,lv_name,lv_layout,pool_lv,lv_skip_activation,lv_health_status,data_percent,metadata_percent";
/// The values of `lv_layout` that survive the loss of a disk.
const REDUNDANT: [&str; 6] = ["mirror", "raid1", "raid4", "raid5", "raid6", "raid10"];
/// The values of `lv_health_status` that make a volume unusable.
const FATAL: [&str; 4] = [PARTIAL, "out_of_data", "metadata_read_only", "failed"];
/// The health status of a volume with a missing disk.
const PARTIAL: &str = "partial";
/// The prefix of the tag that names the owner.
pub const TAG_PREFIX: &str = "baton_";

/// A failed LVM command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CommandError {
    /// The command, without its options.
    pub command: String,
    /// The exit status and the last lines of output.
    pub cause: String,
}

/// A volume group, as its metadata describes it.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct VgReport {
    /// The system ID, or an empty string if there is none.
    pub system_id: String,
    pub tags: Vec<String>,
    /// The volumes, excluding hidden ones.
    pub volumes: Vec<Volume>,
}

/// A logical volume.
#[derive(Clone, Debug, PartialEq)]
pub struct Volume {
    pub name: String,
    /// The pool of a thin volume.
    pub pool: Option<String>,
    /// Whether activating the whole volume group skips this volume, as it does for thin snapshots.
    pub skipped: bool,
    /// Whether the volume survives the loss of a disk.
    pub redundant: bool,
    /// The value of `lv_health_status`, which is empty for a healthy volume.
    pub health: String,
    /// The usage of the volume or its pool in percent: the higher of data and metadata.
    pub full: Option<f64>,
}

impl Volume {
    /// Returns whether the volume is missing a disk but has redundancy.
    pub fn is_degraded(&self) -> bool {
        self.redundant && self.health == PARTIAL
    }

    /// Returns whether the volume is unusable.
    pub fn is_unhealthy(&self) -> bool {
        FATAL.contains(&self.health.as_str()) && !self.is_degraded()
    }
}

impl VgReport {
    /// Returns the machines that have marked the volume group as their own.
    pub fn owners(&self, mark: Mark) -> Vec<&str> {
        match mark {
            Mark::SystemId => Some(self.system_id.as_str()).filter(|id| !id.is_empty()).into_iter().collect(),
            Mark::Tag => self.tags.iter().filter_map(|tag| tag.strip_prefix(TAG_PREFIX)).collect(),
        }
    }
}

/// Runs the LVM commands of one resource.
#[derive(Clone, Debug)]
pub struct Tools {
    spec: Lvm,
    /// This machine's name.
    node: String,
}

impl Tools {
    pub fn new(spec: &Lvm, node: &str) -> Self {
        Self { spec: spec.clone(), node: node.to_owned() }
    }

    /// Queries the volume group, even if another machine owns it.
    ///
    /// # Errors
    /// The command fails, for example because the volume group does not exist.
    pub fn report(&self, limit: Duration) -> Result<VgReport, CommandError> {
        let vg = self.spec.vg.as_str();
        let done =
            self.call("lvs", &["--foreign", "--reportformat", "json", "--nosuffix", "-o", FIELDS, vg], "", limit)?;
        parse_report(&done.output).ok_or_else(|| CommandError {
            command: format!("lvs {vg}"),
            cause: format!("cannot parse the report ({})", last_lines(done.output.as_bytes()).unwrap_or_default()),
        })
    }

    /// Marks the volume group as this machine's, replacing the marks of `previous_owners`.
    ///
    /// # Errors
    /// `vgchange` fails.
    pub fn take_ownership(&self, previous_owners: &[&str], limit: Duration) -> Result<(), CommandError> {
        let vg = self.spec.vg.as_str();
        match self.spec.mark {
            Mark::SystemId => {
                // `extra_system_ids` permits changes to a volume group that has another machine's
                // system ID.
                let known: Vec<String> = previous_owners.iter().map(|id| format!("\"{id}\"")).collect();
                let extra_config = format!("local/extra_system_ids=[{}]", known.join(","));
                self.call("vgchange", &["--yes", "--systemid", &self.node, vg], &extra_config, limit)
            }
            Mark::Tag => {
                let tags: Vec<String> = previous_owners.iter().map(|id| format!("{TAG_PREFIX}{id}")).collect();
                let own_tag = format!("{TAG_PREFIX}{}", self.node);
                let mut args: Vec<&str> = tags.iter().flat_map(|tag| ["--deltag", tag]).collect();
                args.extend(["--addtag", &own_tag, vg]);
                self.call("vgchange", &args, "", limit)
            }
        }
        .map(drop)
    }

    /// Activates or deactivates the resource's volumes.
    ///
    /// # Errors
    /// The command fails. Some volumes may then be active.
    pub fn activate(&self, on: bool, limit: Duration) -> Result<(), CommandError> {
        let change = if on { "-ay" } else { "-an" };
        let vg = self.spec.vg.as_str();
        let done = if self.spec.volumes.is_empty() {
            self.call("vgchange", &[change, vg], "", limit)
        } else {
            let volumes: Vec<String> = self.spec.volumes.iter().map(|volume| format!("{vg}/{volume}")).collect();
            // A volume that is configured by name is activated even if it has the activation skip
            // flag.
            let args = [change, "--ignoreactivationskip"].into_iter().chain(volumes.iter().map(String::as_str));
            self.call("lvchange", &args.collect::<Vec<_>>(), "", limit)
        };
        done.map(drop)
    }

    /// Removes volumes from the device mapper, along with the devices below them that become
    /// unused. This has the same effect in the kernel as a deactivation, but does not read the
    /// disks.
    ///
    /// # Errors
    /// `dmsetup` fails. Some volumes may then still be active.
    pub fn remove(&self, mut devices: Vec<ActiveVolume>, limit: Duration) -> Result<(), CommandError> {
        let until = Instant::now() + limit;
        while let Some(top) = devices.iter().position(|device| !device.is_held()) {
            let device = devices.swap_remove(top);
            let below = device.below(active(&self.spec.vg).unwrap_or_default());
            let (major, minor) = device.dev;
            let major = major.to_string();
            let minor = minor.to_string();
            let args = ["remove", "--noudevsync", "--major", &major, "--minor", &minor];
            let left = until.saturating_duration_since(Instant::now());
            let done = run(Path::new(DMSETUP), &args, left);
            require_success(done, DMSETUP, left, || format!("dmsetup remove {}/{}", self.spec.vg, device.volume))?;
            let new: Vec<ActiveVolume> = below.into_iter().filter(|device| !devices.contains(device)).collect();
            devices.extend(new);
        }
        Ok(())
    }

    fn call(
        &self,
        command: &str,
        args: &[&str],
        extra_config: &str,
        limit: Duration,
    ) -> Result<CommandOutput, CommandError> {
        let all = self.command_line(command, args, extra_config);
        require_success(run(Path::new(LVM), &all, limit), LVM, limit, || format!("{command} {}", args.join(" ")))
    }

    /// Builds the arguments of an LVM command.
    fn command_line(&self, command: &str, args: &[&str], extra_config: &str) -> Vec<String> {
        let node = &self.node;
        let identity = match self.spec.mark {
            Mark::SystemId => format!("global/system_id_source=\"lvmlocal\" local/system_id=\"{node}\" {extra_config}"),
            Mark::Tag => format!("activation/volume_list=[\"@{TAG_PREFIX}{node}\"]"),
        };
        // LVM may not recognize a device through a link that udev did not create.
        let real = |path: &String| fs::canonicalize(path).map_or_else(|_| path.clone(), |p| p.display().to_string());
        let devices = self.spec.devices.iter().map(real).collect::<Vec<_>>().join(",");
        // Ignore `system.devices`, which lists only the disks that were set up on this machine. A
        // shared disk may have been set up on another.
        let settings = format!("devices/use_devicesfile=0 {identity}");
        let mut all = vec![command, "--config", settings.trim_end()];
        if !devices.is_empty() {
            all.extend(["--devices", &devices]);
        }
        all.iter().chain(args).map(|arg| (*arg).to_owned()).collect()
    }
}

/// Returns the result of a successful command, or otherwise an error that describes the failure.
fn require_success(
    done: io::Result<CommandOutput>,
    program: &str,
    limit: Duration,
    command: impl Fn() -> String,
) -> Result<CommandOutput, CommandError> {
    let cause = match done {
        Ok(done) if done.success => return Ok(done),
        Ok(done) => format!("{}: {}", done.status, summarize(&done.output)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            format!("{program} not found; install the lvm2 package")
        }
        Err(error) if error.kind() == io::ErrorKind::TimedOut => {
            let seconds = limit.as_secs_f64();
            format!("killed after {seconds:.1} s, probably because a disk is not responding")
        }
        Err(error) => error.to_string(),
    };
    Err(CommandError { command: command(), cause })
}

/// Parses the JSON report in the output of `lvs`, which may also contain warnings.
fn parse_report(output: &str) -> Option<VgReport> {
    #[derive(Deserialize)]
    struct JsonReport {
        report: Vec<JsonSection>,
    }
    #[derive(Deserialize)]
    struct JsonSection {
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
    let whole = serde_json::Deserializer::from_str(&output[begin..]).into_iter::<JsonReport>().next()?.ok()?;
    let rows: Vec<Row> = whole.report.into_iter().flat_map(|part| part.lv).collect();
    // A volume group without volumes produces no rows.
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
    Some(VgReport { system_id, tags, volumes: volumes.collect() })
}

#[cfg(any(test, fuzzing))]
baton_parsers::parser!("lvm", |bytes| drop(parse_report(&baton_parsers::text(bytes))));

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn devices_file_is_ignored_so_foreign_disks_are_visible() {
        for mark in [Mark::SystemId, Mark::Tag] {
            let (vg, devices) = ("data".to_owned(), vec!["/dev/no-such-disk".to_owned()]);
            let spec = Lvm { vg, volumes: Vec::new(), mark, devices, sibling_volumes: Vec::new() };
            let args = Tools::new(&spec, "lb1").command_line("lvs", &["data"], "");
            assert!(args[2].starts_with("devices/use_devicesfile=0 ") && args[2].contains("lb1"), "{args:?}");
            assert_eq!(args[3..], ["--devices", "/dev/no-such-disk", "data"]);
        }
    }

    #[test]
    fn report_is_parsed_despite_warnings() {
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
        let report = parse_report(output).unwrap();
        assert_eq!((report.owners(Mark::SystemId), report.owners(Mark::Tag)), (vec!["lb1"], vec!["lb1"]));
        let seen: Vec<_> =
            report.volumes.iter().map(|v| (v.name.as_str(), v.skipped, v.health.as_str(), v.full)).collect();
        assert_eq!(seen, [("pool", false, "", Some(99.5)), ("old", true, "failed", None)]);
        assert_eq!(report.volumes.iter().map(|v| v.pool.as_deref()).collect::<Vec<_>>(), [None, Some("pool")]);
        let mirror = |health: &str| {
            let output = output.replace("thin,sparse", "raid,raid1").replace("\"failed\"", &format!("\"{health}\""));
            parse_report(&output).unwrap().volumes.remove(1)
        };
        assert!(
            mirror("partial").is_degraded() && !mirror("partial").is_unhealthy(),
            "a mirror survives one missing disk"
        );
        assert!(mirror("failed").is_unhealthy() && !mirror("").is_unhealthy());
        assert_eq!(parse_report("  Volume group \"x\" not found\n"), None);
    }
}
