//! `baton drill`: takes a group through a move, a pause and a crash, while another member measures.

mod results;
mod watch;

use std::{
    io::{self, Write as _},
    net::{IpAddr, SocketAddr},
    thread,
    time::{Duration, Instant},
};

use self::results::{Outcome, Part, Promise, Row};
use crate::{
    client::{Client, ClientError},
    configure::{confirm, session::Session},
    exit::{CliError, Exit},
};
use baton_api::{
    drill,
    protocol::{Request, Response},
    status::{GroupStatus, VoterStatus},
};
use baton_config::{Config, Group, duration};
use baton_probe::BREAK_NOTICED_AFTER;
use baton_rollout::{
    drill::{DrillRequest, Fault, Measurement, Target},
    protocol::{MemberReply, MemberRequest},
};
use baton_types::{
    ids::{MILLISECOND, Nanos, VoterId},
    time::nanos,
};

/// This is too long for the lease to adapt to it, and shorter than the default grace period.
const PAUSE: Nanos = 1_000 * MILLISECOND;
/// The time in which the client opens its connections.
const LEAD_TIME: Duration = Duration::from_secs(1);
/// How long the cluster may take to serve again, or to become redundant again, apart from a drain.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(120);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Arguments of `baton drill`.
#[derive(Debug, clap::Args)]
pub(super) struct Args {
    /// Group to rehearse [default: the only group]
    group: Option<String>,
    /// TCP port to probe [default: one on which the owner listens, or else ping]
    #[arg(long)]
    port: Option<u16>,
    /// Rehearse only this (repeatable)
    #[arg(long, value_name = "PART")]
    only: Vec<Part>,
    /// Do not ask for confirmation
    #[arg(short, long)]
    yes: bool,
    /// Print the results as JSON
    #[arg(long)]
    json: bool,
    /// Cause no fault, but print each interruption of this address. This needs no agent and no key
    #[arg(long, value_name = "ADDRESS", conflicts_with_all = ["group", "only", "yes"])]
    watch: Option<IpAddr>,
    /// How long to watch
    #[arg(long = "for", value_name = "TIME", default_value = "5m", requires = "watch", value_parser = duration::parse_positive)]
    length: Nanos,
}

struct Drill<'a> {
    args: &'a Args,
    config: &'a Config,
    group: &'a Group,
    session: Session,
}

pub(super) fn run(args: &Args, connect: impl FnOnce() -> Result<Client, CliError>) -> Result<Exit, CliError> {
    if let Some(address) = args.watch {
        return watch::run(address, args);
    }
    let session = Session::open(connect()?)?;
    let config = session.running()?;
    let mut drill = Drill { args, config: &config, group: choose_group(args, &config)?, session };
    if let Some(reason) = drill.obstacle() {
        return Err(CliError::refused("drill_unsafe", format!("the drill is refused: {reason}")));
    }
    let parts: Vec<Part> =
        Part::ALL.into_iter().filter(|part| args.only.is_empty() || args.only.contains(part)).collect();
    drill.confirm(&parts)?;
    let first_owner = drill.owner()?.name;
    let mut rows = Vec::new();
    let rehearsed = drill.rehearse_all(&parts, &mut rows);
    let returned = drill.return_to(&first_owner);
    if let Err(error) = rehearsed.and(returned) {
        // With `--json`, the error is the only output.
        if !rows.is_empty() && !args.json {
            write!(io::stdout().lock(), "{}", results::table(&rows))?;
        }
        return Err(error);
    }
    let passed =
        rows.iter().all(Row::has_passed) && rows.iter().any(|row| matches!(row.outcome, Outcome::Measured { .. }));
    if args.json {
        let json = serde_json::json!({ "group": drill.group.id, "passed": passed, "results": rows });
        writeln!(io::stdout().lock(), "{json:#}")?;
    } else {
        write!(io::stdout().lock(), "{}", results::table(&rows))?;
    }
    Ok(if passed { Exit::Success } else { Exit::Error })
}

fn choose_group<'a>(args: &Args, config: &'a Config) -> Result<&'a Group, CliError> {
    let groups: Vec<&Group> = config.shared.groups.values().filter(|group| !group.vips.is_empty()).collect();
    let found = match (&args.group, &groups[..]) {
        (Some(name), _) => groups.iter().find(|group| *group.id.0 == **name),
        (None, [only]) => Some(only),
        (None, _) => None,
    };
    found
        .copied()
        .ok_or_else(|| CliError::Usage("specify a group that has a VIP; `baton status` lists them".to_owned()))
}

impl Drill<'_> {
    fn status(&self) -> Option<&GroupStatus> {
        self.session.status.group(&self.group.id.0)
    }

    fn owner(&self) -> Result<VoterStatus, CliError> {
        let owner = self.status().and_then(|group| self.session.member(group.owner.as_ref()?));
        owner.cloned().ok_or_else(|| CliError::Failed(format!("{} has no owner", self.group.id)))
    }

    fn standby(&self) -> Option<String> {
        self.status()?.candidates.first().cloned()
    }

    fn obstacle(&self) -> Option<String> {
        let obstacle = match self.owner() {
            Ok(owner) => drill::obstacle(&self.session.status, &owner.name),
            Err(error) => Some(error.to_string()),
        };
        if obstacle.is_none() && self.standby().is_none() {
            return Some(format!("{0} has no standby; see `baton explain {0}`", self.group.id));
        }
        obstacle
    }

    fn confirm(&self, parts: &[Part]) -> Result<(), CliError> {
        if self.args.yes {
            return Ok(());
        }
        eprintln!("This drill affects the real clients of {}:", self.group.id);
        for part in parts {
            let effect = match part {
                Part::Move => "the group moves to its standby",
                Part::Pause => "the owner and all its groups stop responding for a second",
                Part::Crash => "all groups of the owner fail over, and their open connections break",
            };
            eprintln!("- {}: {effect}", part.name());
        }
        confirm("Begin the drill?")
    }

    fn rehearse_all(&mut self, parts: &[Part], rows: &mut Vec<Row>) -> Result<(), CliError> {
        for &part in parts {
            self.await_redundancy()?;
            let owner = self.owner()?;
            let outcome = match drill::lasting_effect(&self.config.shared, &self.session.status, &owner.name) {
                Some(skipped) if part != Part::Move => Outcome::Skipped { skipped },
                _ => self.rehearse(part, &owner)?,
            };
            let is_harmful = outcome.is_harmful();
            rows.push(Row { part, node: owner.name, outcome });
            if is_harmful {
                break;
            }
        }
        Ok(())
    }

    fn rehearse(&mut self, part: Part, owner: &VoterStatus) -> Result<Outcome, CliError> {
        let standby = self.standby().ok_or(ClientError::Unexpected)?;
        let promised = self.promise(part, &standby)?;
        let (client, target) = self.start_client(owner, &standby)?;
        eprintln!("{} of {}: {} measures {target}", part.name(), owner.name, self.session.name(client));
        let caused =
            self.check_listener(target, &owner.name, &standby).and_then(|()| self.cause(part, owner, &standby));
        let measured = caused.and_then(|length| self.measure(client, length));
        self.ask(client, DrillRequest::Finish)?;
        Ok(Outcome::new(self.session.name(client), target, measured?, promised))
    }

    /// Causes the move or the fault, and returns how long its effect on open connections takes to show.
    fn cause(&mut self, part: Part, owner: &VoterStatus, standby: &str) -> Result<Duration, CliError> {
        thread::sleep(LEAD_TIME);
        let noticed = nanos(BREAK_NOTICED_AFTER);
        let (fault, length_ns) = match part {
            Part::Move => {
                self.move_to(standby)?;
                return Ok(BREAK_NOTICED_AFTER + LEAD_TIME);
            }
            Part::Pause => (Fault::Pause, PAUSE),
            Part::Crash => (Fault::Crash, self.failover_time() + noticed),
        };
        self.ask(owner.id, DrillRequest::Simulate { fault, length_ns, incarnation: owner.incarnation })?;
        Ok(Duration::from_nanos(length_ns.max(noticed)) + LEAD_TIME)
    }

    fn failover_time(&self) -> Nanos {
        let timing = self.session.status.lease.failover.as_ref();
        timing.map_or(0, |timing| timing.delays_ns.get(&*self.group.id.0).copied().unwrap_or(timing.time_ns))
    }

    fn promise(&mut self, part: Part, standby: &str) -> Result<Promise, CliError> {
        let failover = self.failover_time();
        let (time, keeps_connections) = match part {
            Part::Move => {
                let response = self.session.client.repeatable(&self.move_request(standby, true))?;
                (0, matches!(response, Response::Done { breaks_connections: Some(false), .. }))
            }
            Part::Pause if failover > PAUSE => (PAUSE, true),
            // Connections survive a failover in the same way as a move.
            Part::Pause => {
                let has_grace = self.group.connection_grace(&self.config.shared.timing) > PAUSE;
                (failover, has_grace && self.promise(Part::Move, standby)?.keeps_connections)
            }
            Part::Crash => (failover, false),
        };
        // The status does not know how long a service takes to start.
        Ok(Promise { no_response_ns: self.group.stop_limit().is_none().then_some(time), keeps_connections })
    }

    /// Prefers a member that the group does not move to, because its probes always cross the network.
    fn start_client(&self, owner: &VoterStatus, standby: &str) -> Result<(VoterId, Target), CliError> {
        let address = self.group.addresses().next().ok_or(ClientError::Unexpected)?;
        let targets = match self.args.port {
            Some(port) => vec![Target { address, port: Some(port) }],
            None => baton_probe::targets(address, &self.listeners(&owner.name).unwrap_or_default()),
        };
        let mut members: Vec<_> = self.session.status.voters.iter().filter(|member| member.id != owner.id).collect();
        members.sort_by_key(|member| member.name == standby);
        let limit_ns = self.failover_time() + nanos(RECOVERY_TIMEOUT);
        let mut problem = String::new();
        for target in targets {
            for member in &members {
                match self.ask(member.id, DrillRequest::Measure { target, limit_ns }) {
                    Ok(_) => return Ok((member.id, target)),
                    Err(error) => problem = error.to_string(),
                }
            }
        }
        Err(CliError::refused("drill_unsafe", format!("no member can act as a client ({problem}); check `--port`")))
    }

    /// Returns `None` if the node cannot list its sockets.
    fn listeners(&self, node: &str) -> Option<Vec<SocketAddr>> {
        match self.ask(self.session.member(node)?.id, DrillRequest::Listeners) {
            Ok(MemberReply::Listeners(listeners)) => Some(listeners),
            _ => None,
        }
    }

    /// Fails if the service is not running on the standby, and nothing would start it.
    fn check_listener(&self, target: Target, owner: &str, standby: &str) -> Result<(), CliError> {
        let listens = |node| Some(self.listeners(node)?.iter().any(|listener| Some(listener.port()) == target.port));
        let may_start = self.group.stop_limit().is_some() || !self.group.notifies.is_empty();
        if !may_start && listens(owner) == Some(true) && listens(standby) == Some(false) {
            let message =
                format!("the drill is refused: nothing on {standby} listens for {target}; start the service there");
            return Err(CliError::refused("drill_unsafe", message));
        }
        Ok(())
    }

    fn measure(&self, client: VoterId, length: Duration) -> Result<Measurement, CliError> {
        thread::sleep(length);
        let deadline = Instant::now() + RECOVERY_TIMEOUT / 2;
        loop {
            // Real clients are waiting too, so only a service that Baton is starting gets more time.
            let is_final = self.group.stop_limit().is_none() || Instant::now() >= deadline;
            match self.ask(client, DrillRequest::Read) {
                Ok(MemberReply::Measurement(seen)) if seen.responds || is_final => return Ok(seen),
                // The local agent may be the one that restarts.
                other if Instant::now() >= deadline => {
                    return Err(other.err().unwrap_or(ClientError::Unexpected.into()));
                }
                _ => thread::sleep(POLL_INTERVAL),
            }
        }
    }

    fn await_redundancy(&mut self) -> Result<(), CliError> {
        let began = Instant::now();
        let limit = RECOVERY_TIMEOUT + Duration::from_nanos(self.group.drain_timeout_ns);
        let mut has_reported = false;
        loop {
            let obstacle = match self.session.refresh() {
                Ok(()) => self.obstacle(),
                Err(error) => Some(error.to_string()),
            };
            let Some(reason) = obstacle else { return Ok(()) };
            if began.elapsed() >= limit {
                return Err(CliError::Timeout(format!("the drill has ended early: {reason}")));
            }
            if began.elapsed() >= BREAK_NOTICED_AFTER && !has_reported {
                has_reported = true;
                eprintln!("waiting: {reason}");
            }
            thread::sleep(POLL_INTERVAL);
        }
    }

    /// This also ends the outage if the service does not work on the standby.
    fn return_to(&mut self, node: &str) -> Result<(), CliError> {
        let name = &*self.group.id.0;
        self.session.watch(
            RECOVERY_TIMEOUT,
            &format!("{name} cannot return to {node}; see `baton explain {name}`"),
            |session| {
                let Some(group) = session.status.group(name) else { return false };
                group.moving_to.is_none() && group.owner.iter().chain(&group.candidates).any(|it| it == node)
            },
        )?;
        self.move_to(node)
    }

    fn move_request(&self, node: &str, dry_run: bool) -> Request {
        Request::Move { group: self.group.id.to_string(), node: node.to_owned(), force: true, dry_run }
    }

    fn move_to(&mut self, node: &str) -> Result<(), CliError> {
        self.session.client.command(&self.move_request(node, false))?;
        let name = &*self.group.id.0;
        self.session.watch(
            RECOVERY_TIMEOUT / 2,
            &format!("{name} has not moved to {node}; see `baton events`"),
            |session| session.status.group(name).is_some_and(|group| group.owner.as_deref() == Some(node)),
        )
    }

    fn ask(&self, member: VoterId, request: DrillRequest) -> Result<MemberReply, CliError> {
        self.session.request(member, MemberRequest::Drill(request))
    }
}
