//! The TCP counters of a namespace. `/proc/net/netstat` and `/proc/net/snmp` consist of pairs of
//! lines, with names in the first and values in the second.

use std::{collections::BTreeMap, fs};

use anyhow::{Context, Result};

use crate::netns::NetNs;

/// The `TcpExt` counters that can explain a lost SYN or SYN-ACK.
const REASONS: [&str; 18] = [
    "EmbryonicRsts",
    "ListenDrops",
    "ListenOverflows",
    "PAWSActive",
    "PAWSEstab",
    "SyncookiesFailed",
    "SyncookiesRecv",
    "SyncookiesSent",
    "TCPACKSkippedChallenge",
    "TCPACKSkippedSynRecv",
    "TCPACKSkippedTimeWait",
    "TCPBacklogDrop",
    "TCPChallengeACK",
    "TCPReqQFullDrop",
    "TCPSYNChallenge",
    "TCPSynRetrans",
    "TCPTimeWaitOverflow",
    "TCPTimeouts",
];

/// The TCP counters that indicate packet loss or resets.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TcpCounters {
    /// Retransmitted SYNs and SYN-ACKs (`TcpExt TCPSynRetrans`).
    pub syn_retransmits: u64,
    /// All retransmitted segments, including SYNs (`Tcp RetransSegs`).
    pub retransmits: u64,
    /// Resets sent (`Tcp OutRsts`).
    pub resets_sent: u64,
}

impl TcpCounters {
    /// Reads the counters of the calling thread's namespace.
    pub fn current() -> Result<Self> {
        let extended = fs::read_to_string("/proc/thread-self/net/netstat").context("cannot read the TCP counters")?;
        let plain = fs::read_to_string("/proc/thread-self/net/snmp").context("cannot read the TCP counters")?;
        let counter = |text: &str, part: &str, name: &str| {
            value(text, part, name).with_context(|| format!("this kernel has no counter {part} {name}"))
        };
        Ok(Self {
            syn_retransmits: counter(&extended, "TcpExt:", "TCPSynRetrans")?,
            retransmits: counter(&plain, "Tcp:", "RetransSegs")?,
            resets_sent: counter(&plain, "Tcp:", "OutRsts")?,
        })
    }

    /// Reads the counters of `ns`.
    pub fn of(ns: &NetNs) -> Result<Self> {
        ns.run(Self::current)?
    }

    /// Returns the increase since `earlier`.
    pub fn since(&self, earlier: &Self) -> Self {
        Self {
            syn_retransmits: self.syn_retransmits.saturating_sub(earlier.syn_retransmits),
            retransmits: self.retransmits.saturating_sub(earlier.retransmits),
            resets_sent: self.resets_sent.saturating_sub(earlier.resets_sent),
        }
    }
}

/// Reads the counters in [`REASONS`] that the kernel provides for `ns`.
pub fn reasons(ns: &NetNs) -> Result<BTreeMap<&'static str, u64>> {
    let text = ns.run(|| fs::read_to_string("/proc/thread-self/net/netstat"))??;
    Ok(REASONS.iter().filter_map(|name| Some((*name, value(&text, "TcpExt:", name)?))).collect())
}

fn value(text: &str, part: &str, name: &str) -> Option<u64> {
    let mut lines = text.lines().filter(|line| line.split(' ').next() == Some(part));
    let (names, values) = (lines.next()?, lines.next()?);
    let (_, value) = names.split(' ').zip(values.split(' ')).find(|(n, _)| *n == name)?;
    value.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counter_is_found_by_name() {
        let text = "TcpExt: A B\nTcpExt: 1 22\nIpExt: B\nIpExt: 3\n";
        assert_eq!((value(text, "TcpExt:", "B"), value(text, "IpExt:", "B")), (Some(22), Some(3)));
        assert_eq!(value(text, "TcpExt:", "C"), None);
    }

    #[test]
    fn kernel_provides_the_counters() {
        assert!(TcpCounters::current().is_ok());
    }
}
