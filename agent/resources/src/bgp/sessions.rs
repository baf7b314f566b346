//! Asks BIRD or FRR for the state of its BGP sessions.

use std::{collections::BTreeMap, io, path::PathBuf, time::Duration};

use serde::Deserialize;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::UnixStream,
    sync::Mutex,
    time::{Instant, timeout},
};

use baton_config::{BgpSettings, RoutingDaemon};
use baton_host::sanitize::strip_controls;
use baton_types::announcement::BgpSession;

const TIMEOUT: Duration = Duration::from_secs(2);
/// All groups share a result for this long, so that their number does not matter to the daemon.
const CACHE_TIME: Duration = Duration::from_millis(200);
const RESPONSE_BYTES_MAX: usize = 4 << 20;
const ESTABLISHED: &str = "Established";

type Sessions = Result<Vec<BgpSession>, String>;

/// Returns the sessions that count for this node.
///
/// # Errors
/// Describes why the daemon could not be asked.
pub async fn sessions(settings: &BgpSettings) -> Sessions {
    static CACHE: Mutex<Option<(Instant, PathBuf, Sessions)>> = Mutex::const_new(None);
    let mut cache = CACHE.lock().await;
    let cached = cache.take().filter(|(at, socket, _)| at.elapsed() < CACHE_TIME && *socket == settings.socket);
    let (.., result) = cache.insert(match cached {
        Some(cached) => cached,
        None => {
            let result =
                timeout(TIMEOUT, query(settings)).await.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()));
            let result =
                result.map_err(|e| format!("cannot query the routing daemon at {}: {e}", settings.socket.display()));
            (Instant::now(), settings.socket.clone(), result)
        }
    });
    let counts = |session: &BgpSession| settings.sessions.is_empty() || settings.sessions.contains(&session.name);
    Ok(result.clone()?.into_iter().filter(counts).collect())
}

/// Checks that a session is established for each address family that is needed.
///
/// # Errors
/// Names the family that has no session, and the states of all sessions.
pub async fn check_sessions(settings: &BgpSettings, ipv4: bool, ipv6: bool) -> Result<(), String> {
    check_exports(&sessions(settings).await?, [ipv4, ipv6], false)
}

/// Checks that some session can export routes of each family that is needed. With `has_routes`, it
/// must have done so.
pub fn check_exports(sessions: &[BgpSession], needed: [bool; 2], has_routes: bool) -> Result<(), String> {
    check_established(sessions, needed)?;
    for (at, family) in ["IPv4", "IPv6"].into_iter().enumerate().filter(|(at, _)| needed[*at]) {
        let mut established = sessions.iter().filter(|session| [session.ipv4, session.ipv6][at]);
        if established.all(|session| session.cannot_export[at] || (has_routes && session.exports_nothing[at])) {
            return Err(format!("the routing daemon exports no {family} route from the kernel; check its filters"));
        }
    }
    Ok(())
}

fn check_established(sessions: &[BgpSession], [ipv4, ipv6]: [bool; 2]) -> Result<(), String> {
    let family = match (ipv4 && !sessions.iter().any(|s| s.ipv4), ipv6 && !sessions.iter().any(|s| s.ipv6)) {
        (true, _) => "IPv4",
        (_, true) => "IPv6",
        _ => return Ok(()),
    };
    let states = sessions.iter().take(8).map(|session| format!("{} is {}", session.name, session.state));
    let states = states.reduce(|all, next| format!("{all}, {next}"));
    let states = states.unwrap_or_else(|| "the routing daemon has none that `sessions` allows".to_owned());
    Err(format!("no BGP session is established for {family} ({states})"))
}

async fn query(settings: &BgpSettings) -> io::Result<Vec<BgpSession>> {
    let mut stream = UnixStream::connect(&settings.socket).await?;
    let is_bird = settings.daemon == RoutingDaemon::Bird;
    if is_bird {
        // BIRD greets first.
        read_response(&mut stream, is_bird_response_complete).await?;
        stream.write_all(b"show protocols all\n").await?;
        return Ok(parse_bird(&read_response(&mut stream, is_bird_response_complete).await?));
    }
    let mut sessions = parse_frr(&ask_frr(&mut stream, "show bgp summary json").await?)?;
    ask_frr(&mut stream, "enable").await?;
    // The text may contain passwords, so it is only searched.
    let configuration = ask_frr(&mut stream, "show running-config").await?;
    for (at, family) in ["address-family ipv4 unicast", "address-family ipv6 unicast"].into_iter().enumerate() {
        let mut sections =
            configuration.split(family).skip(1).filter_map(|rest| rest.split("exit-address-family").next());
        let has_source = sections.any(|section| section.contains("redistribute ") || section.contains("network "));
        sessions
            .iter_mut()
            .for_each(|session| session.cannot_export[at] |= !has_source && configuration.contains("router bgp"));
    }
    Ok(sessions)
}

async fn ask_frr(stream: &mut UnixStream, command: &str) -> io::Result<String> {
    stream.write_all(format!("{command}\0").as_bytes()).await?;
    // Three zero bytes and a status byte end the response.
    let response = read_response(stream, |bytes| matches!(bytes, [.., 0, 0, 0, _])).await?;
    Ok(response.split('\0').next().unwrap_or_default().to_owned())
}

async fn read_response(stream: &mut UnixStream, is_complete: fn(&[u8]) -> bool) -> io::Result<String> {
    let mut bytes = Vec::with_capacity(8 << 10);
    while !is_complete(&bytes) {
        if stream.read_buf(&mut bytes).await? == 0 || bytes.len() > RESPONSE_BYTES_MAX {
            return Err(io::Error::other("the response is incomplete or too long"));
        }
    }
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}

/// The last line of a response has a four-digit code followed by a space.
fn is_bird_response_complete(bytes: &[u8]) -> bool {
    let last = bytes.strip_suffix(b"\n").and_then(|lines| lines.rsplit(|byte| *byte == b'\n').next());
    last.is_some_and(|line| line.get(4) == Some(&b' ') && line[..4].iter().all(u8::is_ascii_digit))
}

fn parse_bird(response: &str) -> Vec<BgpSession> {
    let mut sessions = Vec::<BgpSession>::new();
    let mut code = "";
    let mut is_bgp = false;
    let mut channel = "";
    let mut is_kernel = false;
    let mut learns = [false; 2];
    for line in response.lines() {
        // A line that begins with a space has the code of the line before it.
        let text = line.strip_prefix(' ').unwrap_or_else(|| {
            code = line.get(..4).unwrap_or_default();
            line.get(5..).unwrap_or_default()
        });
        let words: Vec<&str> = text.split_whitespace().collect();
        let family = ["ipv4", "ipv6"].into_iter().position(|name| name == channel);
        let session = if is_bgp { sessions.last_mut() } else { None };
        match (code, words.as_slice(), session) {
            ("1002", [name, protocol, ..], _) => {
                is_bgp = *protocol == "BGP";
                channel = "";
                is_kernel = *protocol == "Kernel" && words.get(3) != Some(&"down");
                if is_bgp {
                    sessions.push(BgpSession { name: strip_controls(name), ..BgpSession::default() });
                }
            }
            (_, ["BGP", "state:", state, ..], Some(session)) => session.state = strip_controls(state),
            (_, ["Neighbor", "address:", address], Some(session)) => session.neighbor = strip_controls(address),
            (_, ["Channel", name], _) => channel = name,
            (_, ["State:", "UP"], Some(session)) if session.state == ESTABLISHED => {
                session.ipv4 |= channel == "ipv4";
                session.ipv6 |= channel == "ipv6";
            }
            (_, ["Input", "filter:", filter], _) if is_kernel => {
                family.into_iter().for_each(|at| learns[at] |= *filter != "REJECT")
            }
            (_, ["Output", "filter:", "REJECT"], Some(session)) => {
                family.into_iter().for_each(|at| session.cannot_export[at] = true)
            }
            (_, ["Routes:", ..], Some(session)) => {
                family.into_iter().for_each(|at| session.exports_nothing[at] = text.contains(" 0 exported"))
            }
            _ => {}
        }
    }
    for session in &mut sessions {
        session.cannot_export = [0, 1].map(|at| session.cannot_export[at] || !learns[at]);
    }
    sessions
}

fn parse_frr(response: &str) -> io::Result<Vec<BgpSession>> {
    #[derive(Default, Deserialize)]
    #[serde(default, rename_all = "camelCase")]
    struct Summary {
        ipv4_unicast: Family,
        ipv6_unicast: Family,
    }
    #[derive(Default, Deserialize)]
    #[serde(default)]
    struct Family {
        peers: BTreeMap<String, Peer>,
    }
    #[derive(Deserialize)]
    #[serde(rename_all = "camelCase")]
    struct Peer {
        state: String,
        /// This is missing if the neighbor has not negotiated the family.
        pfx_snt: Option<u64>,
    }
    let summary: Summary = serde_json::from_str(response).map_err(io::Error::other)?;
    let mut sessions = BTreeMap::new();
    for (is_ipv4, family) in [(true, summary.ipv4_unicast), (false, summary.ipv6_unicast)] {
        for (name, peer) in family.peers {
            let name = strip_controls(&name);
            let state = strip_controls(&peer.state);
            let new = BgpSession { name: name.clone(), neighbor: name.clone(), state, ..BgpSession::default() };
            let session = sessions.entry(name).or_insert(new);
            *if is_ipv4 { &mut session.ipv4 } else { &mut session.ipv6 } =
                peer.state == ESTABLISHED && peer.pfx_snt.is_some();
            session.exports_nothing[usize::from(!is_ipv4)] = peer.pfx_snt == Some(0);
        }
    }
    Ok(sessions.into_values().collect())
}

#[cfg(any(test, fuzzing))]
baton_parsers::parser!("bgp_sessions", |bytes| {
    is_bird_response_complete(bytes);
    let text = baton_parsers::text(bytes);
    for sessions in [parse_bird(&text), parse_frr(&text).unwrap_or_default()] {
        check_exports(&sessions, [true, true], true).ok();
    }
});

#[cfg(test)]
mod tests {
    use super::*;

    fn summary(sessions: &[BgpSession]) -> Vec<(&str, &str, bool, bool)> {
        sessions.iter().map(|s| (&*s.name, &*s.state, s.ipv4, s.ipv6)).collect()
    }

    #[test]
    fn bird_counts_only_the_channels_of_established_bgp_sessions() {
        let response = "2002-Name Proto Table State Since Info\n\
            1002-kernel1 Kernel master6 up 10:00:00\n1006-  Channel ipv6\n     State: UP\n \n\
            1002-up1 BGP --- up 10:00:01 Established\n1006-  BGP state: Established\n     Neighbor address: 192.0.2.1\n\
            \x20  Channel ipv4\n     State: UP\n   Channel ipv6\n     State: DOWN\n \n\
            1002-up2 BGP --- start 10:00:01 Active\n1006-  BGP state: Active\n   Channel ipv6\n     State: UP\n \n0000 \n";
        assert!(is_bird_response_complete(response.as_bytes()) && !is_bird_response_complete(b"1002-up1\n   BGP \n"));
        let sessions = parse_bird(response);
        assert_eq!(summary(&sessions), [("up1", ESTABLISHED, true, false), ("up2", "Active", false, false)]);
        assert_eq!(sessions[0].neighbor, "192.0.2.1");
    }

    #[test]
    fn frr_merges_the_families_of_a_neighbor() {
        let response = r#"{"ipv4Unicast": {"peers": {"a": {"state": "Established", "pfxSnt": 0}, "b": {"state": "Idle"}}},
            "ipv6Unicast": {"peers": {"a": {"state": "Established"}}}}"#;
        assert_eq!(
            summary(&parse_frr(response).unwrap()),
            [("a", ESTABLISHED, true, false), ("b", "Idle", false, false)]
        );
        assert!(parse_frr("{}").unwrap().is_empty() && parse_frr("% Unknown command").is_err());
    }
}
