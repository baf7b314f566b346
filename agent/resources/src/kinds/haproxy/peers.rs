//! Parses `show peers` to determine whether stick tables are synchronized, and whether the other
//! nodes have acknowledged this node's updates.

use std::collections::{BTreeMap, BTreeSet};

use super::{
    response::value,
    runtime::{Client, RuntimeError},
};

/// The two bits in a section's `flags` that are set once the resync from the old process and from
/// the remote peers has finished.
const RESYNC_FINISHED: u64 = 0x3;

/// The response to `show peers`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Peers {
    pub sections: Vec<Section>,
}

/// One `peers` section.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Section {
    pub name: String,
    /// The section's flags, if HAProxy reported them.
    pub flags: Option<u64>,
    pub remotes: Vec<Remote>,
}

/// A remote peer.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Remote {
    pub name: String,
    /// The session status, which is "ESTA" if a session is established.
    pub status: String,
    pub tables: Vec<Table>,
}

/// A stick table that is shared with a remote peer. The counters number this node's updates and
/// wrap around.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Table {
    pub name: String,
    /// The last update that the peer has acknowledged.
    pub confirmed: u32,
    /// The last local update.
    pub local: u32,
}

/// The last local update per (section, table). A peer that has acknowledged these is in sync.
pub type Watermarks = BTreeMap<(String, String), u32>;

impl Peers {
    pub fn query(client: &Client) -> Result<Self, RuntimeError> {
        Ok(Self::parse(&client.query("show peers")?))
    }

    pub fn parse(text: &str) -> Self {
        let mut peers = Self::default();
        let mut local = false;
        let mut confirmed = 0;
        for line in text.lines() {
            if !line.starts_with(' ') {
                if let Some(name) = value(line, "id") {
                    let flags = value(line, "flags").and_then(|f| u64::from_str_radix(f.strip_prefix("0x")?, 16).ok());
                    peers.sections.push(Section { name: name.to_owned(), flags, remotes: Vec::new() });
                    // Ignore the following lines until a remote peer appears.
                    local = true;
                }
                continue;
            }
            let Some(section) = peers.sections.last_mut() else { continue };
            let peer = value(line, "id").and_then(|id| id.split_once('('));
            if let Some((name, role)) = peer
                && let Some(status) = value(line, "last_status")
            {
                local = !role.starts_with("remote");
                if !local {
                    let status = status.to_owned();
                    section.remotes.push(Remote { name: name.to_owned(), status, tables: Vec::new() });
                }
            }
            if local {
                continue;
            }
            let Some(remote) = section.remotes.last_mut() else { continue };
            if value(line, "last_acked").is_some() {
                confirmed = number(line, "update");
            } else if let Some(name) = value(line, "id")
                && value(line, "localupdate").is_some()
            {
                remote.tables.push(Table { name: name.to_owned(), confirmed, local: number(line, "localupdate") });
            }
        }
        peers
    }

    /// Returns the section named by `only`, or all sections.
    fn relevant_sections(&self, only: Option<&str>) -> Result<impl Iterator<Item = &Section>, String> {
        if let Some(name) = only.filter(|name| !self.sections.iter().any(|s| s.name == *name)) {
            return Err(format!("HAProxy has no section \"peers {name}\""));
        }
        Ok(self.sections.iter().filter(move |s| only.is_none_or(|name| s.name == name)))
    }

    /// Checks that this node has learned the tables: each section has a session and has finished
    /// its initial resync.
    pub fn check_synchronized(&self, only: Option<&str>) -> Result<(), String> {
        for section in self.relevant_sections(only)? {
            section.connected().map(drop)?;
            if section.flags.is_some_and(|f| f & RESYNC_FINISHED != RESYNC_FINISHED) {
                return Err(format!("peers {}: stick tables are still synchronizing", section.name));
            }
        }
        Ok(())
    }

    /// Returns the current local position of each table.
    pub fn watermarks(&self) -> Watermarks {
        let all = self.sections.iter().flat_map(|s| s.remotes.iter().map(move |r| (s, r)));
        all.flat_map(|(s, r)| r.tables.iter().map(move |t| ((s.name.clone(), t.name.clone()), t.local))).collect()
    }

    /// Checks that every connected peer in each section has acknowledged all updates up to `marks`.
    pub fn check_acknowledged(&self, only: Option<&str>, marks: &Watermarks) -> Result<(), String> {
        for section in self.relevant_sections(only)? {
            for remote in section.connected()? {
                for table in &remote.tables {
                    let Some(mark) = marks.get(&(section.name.clone(), table.name.clone())) else { continue };
                    let behind = mark.wrapping_sub(table.confirmed);
                    // If the peer is ahead of the mark, the wrapped difference is in the upper
                    // half.
                    if behind != 0 && behind <= u32::MAX / 2 {
                        return Err(format!(
                            "peers {}: {} is {behind} updates behind on table {}",
                            section.name, remote.name, table.name
                        ));
                    }
                }
            }
        }
        Ok(())
    }
}

/// Removes the watermarks of tables that are empty according to `show table`.
///
/// Updates of entries that expired while the peer was away are never sent, and therefore never
/// acknowledged. The newest update belongs to the entry that expires last, so a table that is not
/// empty still has it.
pub fn forget_empty(marks: &mut Watermarks, tables: &str) {
    let empty: BTreeSet<&str> = tables.lines().filter_map(empty_table).collect();
    marks.retain(|(_, table), _| !empty.contains(table.as_str()));
}

/// Returns the table name from a line such as "# table: t, type: ip, size:1024, used:0".
fn empty_table(line: &str) -> Option<&str> {
    Some(line.trim_end().strip_suffix(", used:0")?.strip_prefix("# table: ")?.split_once(',')?.0)
}

impl Section {
    /// Returns the peers with a session. Fails if the section has remote peers and none of them is
    /// connected.
    fn connected(&self) -> Result<impl Iterator<Item = &Remote>, String> {
        let with_session = |r: &&Remote| r.status == "ESTA";
        if !self.remotes.is_empty() && !self.remotes.iter().any(|r| with_session(&r)) {
            let states: Vec<_> = self.remotes.iter().map(|r| format!("{} is {}", r.name, r.status)).collect();
            return Err(format!("peers {}: no session with another node ({})", self.name, states.join(", ")));
        }
        Ok(self.remotes.iter().filter(with_session))
    }
}

fn number(line: &str, key: &str) -> u32 {
    value(line, key).and_then(|v| v.parse().ok()).unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    const ANSWER: &str =
        "0x1: [24/Nov/2026:13:22:39] id=mesh disabled=0 flags=0x6833 resync_timeout=<PAST> task_calls=10
  0x2: id=lb2(remote,active) addr=127.0.0.1:29102 last_status=ESTA last_hdshk=6s
        remote_table:0x3 id=t local_id=1 remote_id=1
        last_local_table:0x3 id=t local_id=1 remote_id=1
        shared tables:
          0x3 local_id=1 remote_id=1 flags=0x0 remote_data=0x210
              last_acked=0 last_pushed=4 last_get=0 teaching_origin=0 update=4
              table:0x4 id=t update=4 localupdate=4 commitupdate=4 refcnt=1
  0x5: id=lb1(local,inactive) addr=127.0.0.1:29101 last_status=NONE last_hdshk=<NEVER>
        shared tables:
          0x6 local_id=1 remote_id=0 flags=0x0 remote_data=0x0
              last_acked=0 last_pushed=0 last_get=0 teaching_origin=0 update=0
              table:0x4 id=t update=4 localupdate=4 commitupdate=4 refcnt=1
";

    #[test]
    fn distinguishes_synchronized_lagging_and_missing_sessions() {
        let peers = Peers::parse(ANSWER);
        assert_eq!(peers.sections[0].remotes[0].tables, [Table { name: "t".into(), confirmed: 4, local: 4 }]);
        assert_eq!(
            (peers.check_synchronized(None), peers.check_acknowledged(Some("mesh"), &peers.watermarks())),
            (Ok(()), Ok(()))
        );
        let behind = Peers::parse(&ANSWER.replace("origin=0 update=4", "origin=0 update=1"));
        let words = behind.check_acknowledged(None, &behind.watermarks()).unwrap_err();
        assert_eq!(words, "peers mesh: lb2 is 3 updates behind on table t");
        let gone = Peers::parse(&ANSWER.replace("ESTA", "CONN"));
        assert_eq!(
            gone.check_synchronized(None).unwrap_err(),
            "peers mesh: no session with another node (lb2 is CONN)"
        );
        let fresh = Peers::parse(&ANSWER.replace("0x6833", "0x6831"));
        assert!(fresh.check_synchronized(None).unwrap_err().contains("still synchronizing"));
        assert!(peers.check_synchronized(Some("other")).unwrap_err().contains("no section \"peers other\""));
        assert_eq!(Peers::parse("").check_synchronized(None), Ok(()));
    }

    #[test]
    fn expired_entries_are_not_waited_for() {
        // Observed with HAProxy 2.6.12: all updates count as pushed, but none is acknowledged.
        let peers = Peers::parse(&ANSWER.replace("origin=0 update=4", "origin=0 update=0"));
        let compare = |tables| {
            let mut marks = peers.watermarks();
            forget_empty(&mut marks, tables);
            peers.check_acknowledged(None, &marks)
        };
        assert!(
            compare("# table: t, type: ip, size:1024, used:1\n# table: other, type: ip, size:1024, used:0\n").is_err()
        );
        assert_eq!(compare("# table: t, type: ip, size:1024, used:0\n"), Ok(()));
    }

    #[test]
    fn counters_that_wrap_are_compared_as_distances() {
        let table = Table { name: "t".into(), confirmed: 2, local: 3 };
        let remote = Remote { name: "lb2".into(), status: "ESTA".into(), tables: vec![table] };
        let peers = Peers { sections: vec![Section { name: "m".into(), flags: None, remotes: vec![remote] }] };
        let mark = |n| Watermarks::from([(("m".into(), "t".into()), n)]);
        assert_eq!(peers.check_acknowledged(None, &mark(u32::MAX)), Ok(()));
        assert!(peers.check_acknowledged(None, &mark(3)).is_err());
    }

    proptest::proptest! {
        #[test]
        fn no_text_makes_it_panic(
            text in "(id=|[ab]\\(remote|update=|localupdate=|last_acked=|last_status=|flags=0x|[0-9]{1,12}|[ \\n]|\\PC){0,80}"
        ) {
            let peers = Peers::parse(&text);
            drop(peers.check_acknowledged(None, &peers.watermarks()).and(peers.check_synchronized(None)));
        }
    }
}
