//! Reads the agents' flight records from their control sockets.

use std::{
    io::{BufRead, BufReader, Write},
    os::unix::net::UnixStream,
};

use anyhow::{Context, Result, bail};
use baton_api::protocol::{RESPONSE_BYTES_MAX, Response};
use baton_telemetry::record::FailoverRecord;

use crate::{
    baton::{self as agents, RESPONSE_TIMEOUT},
    topology::{Lab, Machine},
};

/// More events than an agent keeps.
const RECORDS_MAX: usize = 4_096;

/// Returns all records that a voter's agent still has, oldest first.
///
/// # Errors
/// The agent does not respond, or its response violates the protocol.
pub fn of(lab: &Lab, machine: &Machine) -> Result<Vec<FailoverRecord>> {
    request_records(lab, machine).with_context(|| format!("the records of {} cannot be read", machine.name))
}

/// Returns the records of all agents that respond.
pub fn of_all(lab: &Lab) -> Vec<FailoverRecord> {
    lab.voters().filter_map(|machine| of(lab, machine).ok()).flatten().collect()
}

fn request_records(lab: &Lab, machine: &Machine) -> Result<Vec<FailoverRecord>> {
    let mut stream = UnixStream::connect(agents::socket(lab, machine))?;
    stream.set_read_timeout(Some(RESPONSE_TIMEOUT))?;
    stream.set_write_timeout(Some(RESPONSE_TIMEOUT))?;
    writeln!(stream, r#"{{"request":"events","follow":false,"since":0}}"#)?;
    read(BufReader::new(stream))
}

/// Reads responses up to the end marker.
fn read(mut responses: impl BufRead) -> Result<Vec<FailoverRecord>> {
    let mut records = Vec::new();
    let mut line = String::new();
    for _ in 0..RECORDS_MAX {
        line.clear();
        if responses.read_line(&mut line)? == 0 {
            bail!("the agent closed the connection before the last record");
        }
        if line.len() > RESPONSE_BYTES_MAX {
            bail!("a response of {} bytes is longer than the protocol allows", line.len());
        }
        match serde_json::from_str(&line).with_context(|| format!("invalid response: {}", line.trim_end()))? {
            Response::Event { event } => records.extend(event.failover().cloned()),
            Response::Skipped { .. } => {}
            Response::End {} => return Ok(records),
            other => bail!("unexpected response to an events request: {other:?}"),
        }
    }
    bail!("the agent sent more than {RECORDS_MAX} events")
}

#[cfg(test)]
mod tests {
    use super::*;

    const EVENT: &str = r#"{"response":"event","event":{"seq":3,"recorded_by":"lb2","group":"web","epoch":8,
        "cause":"order","from":"lb1","to":"lb2","wall_ns":1,"total_ns":5,
        "phases":[{"phase":"committed","at_ns":10,"took_ns":0}]}}"#;

    #[test]
    fn records_are_read_until_the_end_marker() {
        let text = format!("{}\n{{\"response\":\"skipped\",\"records\":2}}\n{{\"response\":\"end\"}}\nrest", {
            EVENT.replace('\n', "")
        });
        let records = read(text.as_bytes()).unwrap();
        assert_eq!((records.len(), records[0].epoch, records[0].seq), (1, 8, 3));
    }

    #[test]
    fn truncated_or_refused_response_is_an_error() {
        assert!(read("".as_bytes()).is_err());
        assert!(read(EVENT.replace('\n', "").as_bytes()).is_err());
        assert!(read("nonsense\n".as_bytes()).is_err());
        assert!(read("{\"response\":\"error\",\"kind\":\"busy\",\"message\":\"no\"}\n".as_bytes()).is_err());
    }
}
