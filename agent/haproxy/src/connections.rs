//! Parses `show fd`, which is the only command that lists idle HTTP connections.

use std::time::Duration;

use crate::response::value;

pub const COMMAND: &str = "show fd";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Protocol {
    /// This includes WebSocket, which is never idle.
    Http1,
    Http2,
}

/// A client's connection to an HTTP frontend.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Connection {
    /// The file descriptor in the worker.
    pub descriptor: i32,
    pub client_port: Option<u16>,
    pub frontend: String,
    pub protocol: Protocol,
    /// Whether no request is in progress.
    pub is_idle: bool,
}

/// HAProxy does not promise this format. What is not recognized is left out or counts as busy.
pub fn parse(text: &str) -> Vec<Connection> {
    text.lines().filter_map(connection).collect()
}

fn connection(line: &str) -> Option<Connection> {
    let frontend = value(line, "fe")?.to_owned();
    let is_empty = |buffer| value(line, buffer).is_some_and(|it| it.starts_with("0@"));
    let (protocol, is_idle) = match value(line, "mux")? {
        "H1" => (Protocol::Http1, value(line, "h1s").is_none() && is_empty(".ibuf") && is_empty(".obuf")),
        "H2" => (Protocol::Http2, value(line, ".nbst") == Some("0") && is_empty(".dbuf") && line.contains(",h=[0@")),
        _ => return None,
    };
    let descriptor = line.split_ascii_whitespace().next()?.parse().ok()?;
    let client_port = value(line, "rport").and_then(|port| port.parse().ok());
    Some(Connection { descriptor, client_port, frontend, protocol, is_idle })
}

/// Returns whether a client that has sent nothing for this long is unlikely to be sending a request now. It has
/// either just been served or gone quiet, and it has sent nothing since it was listed as idle.
pub fn is_good_time_to_close(quiet_for: Duration, listed_ago: Duration) -> bool {
    const JUST_SERVED: Duration = Duration::from_millis(50);
    const GONE_QUIET: Duration = Duration::from_millis(1_500);
    quiet_for > listed_ago && (quiet_for < JUST_SERVED || quiet_for > GONE_QUIET)
}
#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_connection_without_a_request_or_buffered_data_is_idle() {
        let text = "12 : back=0 rport=4 fe=f mux=H1 .ibuf=0@(nil)+0/0 .obuf=0@(nil)+0/0\n\
                    13 : back=0 rport=5 fe=f mux=H1 .ibuf=0@(nil)+0/0 .obuf=0@(nil)+0/0 h1s=0x7f5b\n\
                    14 : back=0 rport=6 fe=f mux=H1 .ibuf=0@(nil)+0/0 .obuf=90@0x7f+0/16384\n\
                    15 : back=1 rport=7 sv=b/s mux=H1 .ibuf=0@(nil)+0/0 .obuf=0@(nil)+0/0\n\
                    16 : back=0 rport=8 fe=f mux=H2 .nbst=0 .dbuf=0@(nil)+0/0 .mbuf=[1..1|32],h=[0@(nil)+0/0]\n\
                    17 : back=0 rport=9 fe=f mux=H2 .nbst=1 .dbuf=0@(nil)+0/0 .mbuf=[1..1|32],h=[0@(nil)+0/0]\n\
                    18 : back=0 fe=GLOBAL mux=PASS\n\
                    19 : back=0 fe=f mux=H1 .unknown=1\n";
        let found: Vec<_> = parse(text).iter().map(|it| (it.descriptor, it.is_idle)).collect();
        assert_eq!(found, [(12, true), (13, false), (14, false), (16, true), (17, false), (19, false)]);
    }

    #[test]
    fn a_client_is_not_closed_while_its_next_request_is_due() {
        let is_good = |quiet| is_good_time_to_close(Duration::from_millis(quiet), Duration::from_millis(5));
        assert_eq!([2, 20, 200, 1_000, 9_000].map(is_good), [false, true, false, false, true]);
    }
}
