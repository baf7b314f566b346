//! Stops and starts keepalived so that neither its clients nor its notify scripts notice.
//!
//! An orderly stop would remove the VIPs and notify `STOP`, so keepalived is killed. An ordinary start would
//! notify `BACKUP` and wait for an election, so it starts with a changed configuration, and then reloads.

use std::{
    collections::BTreeSet,
    fs,
    io::Write as _,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use anyhow::{Context as _, Result, bail};
use rustix::{
    mount::{UnmountFlags, mount_bind, unmount},
    process::Signal,
};
use tokio::time::{sleep, timeout};

use super::{network, units};
use baton_config::{Config, Group, Probe};
use baton_host::{files::parent_dir, tasks::spawn_blocking};
use baton_import::keepalived::{
    installed::{Installation, Running},
    resolved::Selection,
    stops_keepalived,
};
use baton_migration::{
    Survey,
    readiness::{Blocker, Code},
};
use baton_netlink::{
    RequestSocket, address,
    inherited::{self, Destination},
    link,
    nftables::{Family, Nftables, Table, Transaction},
};
use baton_resources::check::node_check;

/// Keeps systemd from restarting keepalived, and from stopping the services that its scripts have started.
const DROP_IN: &str = "[Service]\nKillMode=process\nRestart=no\nSuccessExitStatus=SIGKILL\nExecStop=\nExecStopPost=\n";
/// The first line of the configuration that is mounted over the real one.
const MARKER: &str = "# Baton has mounted this file for the duration of a rollback.\n";
/// The resource with which an imported configuration runs keepalived itself.
const IPVS: &str = "ipvs";
/// systemd may consider keepalived started before it has added its addresses.
const START_TIME: Duration = Duration::from_millis(500);
const EXIT_TIMEOUT: Duration = Duration::from_secs(5);

/// Returns the keepalived that the cluster replaces, if it is running.
pub async fn find(config: &Arc<Config>, known: &Installation) -> Result<Option<Running>> {
    let config = Arc::clone(config);
    let file = known.file.clone();
    let search = move || match Running::with_vip_of(config.as_written()) {
        Some((running, _)) => Some(running),
        None => Running::all().into_iter().find(|running| running.runs_vrrp && running.installation.file == file),
    };
    Ok(spawn_blocking(search).await?)
}

pub async fn survey(config: &Arc<Config>, known: &Installation) -> Result<Survey> {
    let running = find(config, known).await?;
    let mut survey = Survey { is_old_daemon_running: running.is_some(), ..Survey::default() };
    if config.is_trial() && running.is_none() {
        return Ok(survey);
    }
    let installation = running.as_ref().map_or(known, |running| &running.installation);
    let unit = unit_of(installation)?;
    units::check_startable(unit).await?;
    survey.blockers = differences(config, installation)?;
    if config.is_trial()
        && let Some(bound) = units::bus().bound_by(unit).await?.first()
    {
        survey
            .blockers
            .push(Blocker::new(Code::BoundUnit, format!("{bound} would stop with keepalived; remove its `BindsTo=`")));
    }
    Ok(survey)
}

/// Returns what one daemon manages, and the other would not.
fn differences(config: &Config, installation: &Installation) -> Result<Vec<Blocker>> {
    let resolved = installation.read()?;
    let file = installation.file.display();
    let theirs = resolved.vips();
    let ours: BTreeSet<_> = network::local_groups(config).flat_map(Group::addresses).collect();
    let mut found = Vec::new();
    if let Some(vip) = theirs.difference(&ours).next() {
        // After a cutover, that VIP would stay on this node without any daemon.
        let text = format!("only {file} has the VIP {vip}; add it with `baton config edit`");
        return Ok(vec![Blocker { code: Code::VipsDiffer, text, can_force: !config.is_trial() }]);
    }
    if let Some(vip) = ours.difference(&theirs).next() {
        let text = format!("{file} does not have the VIP {vip}; add it there, or remove it with `baton config edit`");
        found.push(Blocker::unless_forced(Code::VipsDiffer, text));
    }
    if config.is_trial() {
        if let Some(section) = resolved.static_section() {
            let text = format!(
                "the `{section}` of {file} would be missing after a reboot; move it to the network configuration"
            );
            found.push(Blocker::unless_forced(Code::StaticSection, text));
        }
        if let Some(script) = script_that_stops_keepalived(config, installation) {
            let text = format!("{script} stops keepalived to cause a failover; make it exit with status 1 instead");
            found.push(Blocker::unless_forced(Code::ScriptStopsKeepalived, text));
        }
        let runs_ipvs = network::local_groups(config).flat_map(|group| &group.resources).any(|it| it.name == IPVS);
        if runs_ipvs && installation.file != Installation::default().file && !config.text.0.contains(&file.to_string())
        {
            let text = format!("the resource {IPVS} would not read {file}; add `--use-file` to its `command`");
            found.push(Blocker::unless_forced(Code::IpvsFile, text));
        }
    } else if let Some(group) = network::local_groups(config).find(|group| has_services(group)) {
        let text = format!("keepalived would not supervise or move the resources of {}", group.id);
        found.push(Blocker::unless_forced(Code::UnsupervisedResources, text));
    }
    Ok(found)
}

fn script_that_stops_keepalived<'a>(config: &'a Config, installation: &Installation) -> Option<&'a String> {
    for group in network::local_groups(config) {
        let weighted = group.tracks.iter().map(|track| &track.check);
        for check in group.resources.iter().filter_map(node_check).chain(weighted) {
            if let Probe::Command(words) = &check.probe
                && let Some(script) = words.iter().find(|word| stops_keepalived(word, &installation.file) == Some(true))
            {
                return Some(script);
            }
        }
    }
    None
}

fn has_services(group: &Group) -> bool {
    // systemd keeps running its HAProxy on every node.
    group.haproxies.iter().any(|it| it.managed == baton_config::ManagedBy::Process)
        || group.resources.iter().any(|it| !it.is_health_check() && it.name != IPVS)
}

fn unit_of(installation: &Installation) -> Result<&str> {
    let problem = "keepalived is not a systemd service, so Baton could not restore it; stop it on all nodes first";
    installation.unit.as_deref().context(problem)
}

fn drop_in(unit: &str) -> PathBuf {
    format!("/run/systemd/system/{unit}.d/zz-baton-cutover.conf").into()
}

pub async fn add_drop_in(installation: &Installation) -> Result<()> {
    let file = drop_in(unit_of(installation)?);
    let written = fs::create_dir_all(parent_dir(&file)).and_then(|()| fs::write(&file, DROP_IN));
    written.with_context(|| format!("cannot write {}", file.display()))?;
    Ok(units::bus().reload_unit_files().await?)
}

pub async fn remove_drop_in(installation: &Installation) -> Result<()> {
    let Some(file) = installation.unit.as_deref().map(drop_in).filter(|file| file.exists()) else { return Ok(()) };
    fs::remove_file(&file)?;
    // The directory stays if it has other files.
    fs::remove_dir(parent_dir(&file)).ok();
    Ok(units::bus().reload_unit_files().await?)
}

/// Kills every keepalived that reads the file. Its addresses, routes and virtual servers remain.
pub async fn kill(installation: &Installation) -> Result<()> {
    for running in
        spawn_blocking(Running::all).await?.into_iter().filter(|running| running.installation.file == installation.file)
    {
        // The main process would restart a child, and a child stops in order when the main process exits.
        running.main.signal(Signal::STOP)?;
        let mut processes = running.children();
        processes.push(running.main);
        for process in &processes {
            // A process that has already exited needs no signal.
            process.signal(Signal::KILL).ok();
        }
        for process in &processes {
            timeout(EXIT_TIMEOUT, process.exited()).await.context("keepalived has not exited")??;
            // This reaps the keepalived that the agent has started for IPVS.
            process.exit_status();
            remove_pid_file(process.pid())?;
        }
    }
    Ok(())
}

/// keepalived refuses to start while any process has the ID in one of its files.
fn remove_pid_file(pid: u32) -> Result<()> {
    for dir in ["/run", "/run/keepalived"] {
        for name in ["keepalived.pid", "vrrp.pid", "checkers.pid", "bfd.pid"] {
            let file = Path::new(dir).join(name);
            if fs::read_to_string(&file).is_ok_and(|text| text.trim().parse() == Ok(pid))
                && let Err(error) = fs::remove_file(&file)
                // systemd may have removed it first.
                && file.exists()
            {
                bail!("cannot remove {}: {error}", file.display());
            }
        }
    }
    Ok(())
}

/// Stops keepalived, and turns its routes into those of the groups.
pub async fn stop(config: &Config, installation: &Installation) -> Result<()> {
    kill(installation).await?;
    uncover(&installation.file)?;
    let routes = network::local_groups(config).flat_map(|group| &group.routes);
    let routes: Vec<_> = routes.map(|it| Destination { network: it.to, prefix: it.prefix, table: it.table }).collect();
    if !routes.is_empty() {
        inherited::adopt_routes(&mut RequestSocket::open()?, &routes)?;
    }
    Ok(())
}

/// Removes the rules, the interfaces and the firewall tables that keepalived would have removed at its exit.
pub fn remove_leftovers(config: &Config, installation: &Installation) -> Result<()> {
    let mut socket = RequestSocket::open()?;
    let tables: Vec<u32> =
        network::local_groups(config).flat_map(|group| &group.rules).map(|rule| rule.table).collect();
    if !tables.is_empty() {
        inherited::delete_rules(&mut socket, &tables)?;
    }
    let mut macs: Vec<_> = network::local_groups(config).filter_map(|group| group.virtual_mac).collect();
    // A node that has joined after the cutover has no such file.
    macs.extend(installation.read().map(|resolved| resolved.virtual_macs()).unwrap_or_default());
    let assigned = address::find(&mut socket, 0, &config.shared.vip_addresses().collect())?;
    for link in link::list(&mut socket)? {
        let is_ours = config.me().is_some_and(|me| me.interfaces.iter().any(|name| link.has_name(name)));
        let has_vip = assigned.iter().any(|vip| vip.index == link.index);
        let has_virtual_mac = link.mac.is_some_and(|mac| macs.contains(&mac.0));
        if link.kind == link::Kind::SingleMac && !is_ours && (has_vip || has_virtual_mac) {
            inherited::delete_interface(&mut socket, &link)?;
        }
    }
    if Running::all().iter().all(|other| !other.runs_vrrp) {
        let mut transaction = Transaction::begin();
        for family in [Family::IPv4, Family::IPv6] {
            transaction.delete_table(&Table { family, name: "keepalived".to_owned() });
        }
        // A kernel without nftables has no such tables.
        Nftables::open().and_then(|mut nftables| nftables.commit(transaction)).ok();
    }
    Ok(())
}

/// Returns for how long keepalived would tolerate a silent master of these groups.
pub fn master_down_time(installation: &Installation, groups: &[&Group]) -> Result<Duration> {
    Ok(installation.read()?.master_down_time(&select(groups)))
}

fn select(groups: &[&Group]) -> Selection {
    Selection {
        groups: groups.iter().map(|group| group.id.to_string()).collect(),
        vips: groups.iter().flat_map(|group| network::distinctive_vips(group)).collect(),
    }
}

/// Starts keepalived as the master of the groups that this node serves, and of those whose master is gone.
pub async fn start(config: &Config, installation: &Installation, served: &[&Group], orphans: &[&Group]) -> Result<()> {
    let unit = unit_of(installation)?;
    // Baton may have been running it for IPVS.
    kill(installation).await?;
    uncover(&installation.file)?;
    let resolved = installation.read()?;
    if !served.is_empty() || !orphans.is_empty() {
        let text = resolved.text_for_takeover(&select(served), &select(orphans));
        cover(&installation.file, &text)
            .with_context(|| format!("cannot mount over {}", installation.file.display()))?;
    }
    // After a forced rollback, a VIP that keepalived does not know would never move.
    let known = resolved.vips();
    let mut returned: Vec<Group> = served.iter().copied().cloned().collect();
    returned.iter_mut().for_each(|group| group.vips.retain(|vip| known.contains(&vip.address)));
    network::return_addresses(config, &Vec::from_iter(&returned)).await?;
    if let Err(error) = units::bus().start_now(unit, units::deadline()).await {
        bail!("{error}; see `journalctl -u {unit}`");
    }
    sleep(START_TIME).await;
    Ok(())
}

/// Makes keepalived read its real configuration.
pub async fn resume(config: &Arc<Config>, installation: &Installation) -> Result<()> {
    uncover(&installation.file)?;
    let running = find(config, installation).await?.context("keepalived has exited; see its log")?;
    Ok(running.main.signal(Signal::HUP)?)
}

/// A mount leaves the operator's file untouched, and does not survive a reboot.
fn cover(file: &Path, text: &str) -> Result<()> {
    // In this directory, the file gets a security label that keepalived may read.
    let mut temporary = tempfile::NamedTempFile::new_in(parent_dir(file))?;
    write!(temporary, "{MARKER}{text}")?;
    Ok(mount_bind(temporary.path(), file)?)
}

fn uncover(file: &Path) -> Result<()> {
    if fs::read(file).is_ok_and(|bytes| bytes.starts_with(MARKER.as_bytes())) {
        unmount(file, UnmountFlags::DETACH).with_context(|| format!("cannot unmount {}", file.display()))?;
    }
    Ok(())
}
