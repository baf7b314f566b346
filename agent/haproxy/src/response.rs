//! Parses responses of the HAProxy runtime API. Unknown columns and fields are ignored, missing
//! ones are treated as absent, and parsing never fails.

use std::{
    collections::{BTreeMap, HashMap},
    time::{Duration, SystemTime},
};

use crate::changes::Part;

/// The response to `show info`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Info {
    /// The version as HAProxy prints it, such as "2.6.12-1+deb12u4".
    pub version: String,
    /// The worker's process ID.
    pub pid: u32,
    /// Whether the worker is in a soft stop.
    pub stopping: bool,
    /// When HAProxy began to load its files. `show info float` gives fractions of a second.
    pub started: Option<SystemTime>,
}

impl Info {
    pub fn parse(text: &str) -> Self {
        let mut info = Self::default();
        for (key, value) in text.lines().filter_map(|l| l.split_once(": ")) {
            match key {
                "Version" => info.version = value.trim().to_owned(),
                "Pid" => info.pid = value.trim().parse().unwrap_or(0),
                "Start_time_sec" => info.started = parse_time(value),
                "Stopping" => info.stopping = value.trim() == "1",
                _ => {}
            }
        }
        info
    }

    /// Returns the major and minor version, or `None` if the text contains none.
    pub fn release(&self) -> Option<(u32, u32)> {
        let mut parts = self.version.split(['.', '-']);
        Some((parts.next()?.parse().ok()?, parts.next()?.parse().ok()?))
    }
}

fn parse_time(seconds: &str) -> Option<SystemTime> {
    SystemTime::UNIX_EPOCH.checked_add(Duration::try_from_secs_f64(seconds.trim().parse().ok()?).ok()?)
}

/// A table with a header line.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Rows {
    columns: HashMap<String, usize>,
    rows: Vec<Vec<String>>,
}

#[derive(Clone, Copy, Debug)]
pub struct Row<'a> {
    columns: &'a HashMap<String, usize>,
    fields: &'a [String],
}

impl Rows {
    /// Parses `show stat`: comma-separated fields, quoted with `"` if they contain a comma, after a
    /// header line that starts with `# `.
    pub fn parse_csv(text: &str) -> Self {
        let mut table = Self::default();
        for line in text.lines().map(str::trim_end).filter(|l| !l.is_empty()) {
            if let Some(head) = line.strip_prefix("# ") {
                table.columns = split_csv(head).into_iter().enumerate().map(|(n, name)| (name, n)).collect();
            } else if !table.columns.is_empty() {
                table.rows.push(split_csv(line));
            }
        }
        table
    }

    pub fn iter(&self) -> impl Iterator<Item = Row<'_>> {
        self.rows.iter().map(|fields| Row { columns: &self.columns, fields })
    }
}

impl<'a> Row<'a> {
    /// Returns the field in a column, or an empty string if there is none.
    pub fn get(&self, column: &str) -> &'a str {
        self.columns.get(column).and_then(|n| self.fields.get(*n)).map_or("", String::as_str)
    }
}

fn split_csv(line: &str) -> Vec<String> {
    let mut fields = vec![String::new()];
    let mut quoted = false;
    let mut chars = line.chars().peekable();
    while let Some(character) = chars.next() {
        match (character, fields.last_mut()) {
            ('"', Some(field)) if quoted && chars.peek() == Some(&'"') => {
                chars.next();
                field.push('"');
            }
            ('"', _) => quoted = !quoted,
            (',', _) if !quoted => fields.push(String::new()),
            (character, Some(field)) => field.push(character),
            (_, None) => {}
        }
    }
    fields
}

/// A map or ACL that was loaded from a file, as listed by `show map` or `show acl`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Listed {
    /// The file, which identifies the list on all nodes.
    pub file: String,
    pub id: i64,
    pub is_map: bool,
    pub version: u32,
    /// HAProxy 2.4 does not report this.
    pub entries: Option<usize>,
}

impl Listed {
    pub fn part(&self) -> Part {
        let file = self.file.as_str().into();
        if self.is_map { Part::Map(file) } else { Part::Acl(file) }
    }

    fn parse(line: &str, is_map: bool) -> Option<Self> {
        let (id, rest) = line.split_once(" (").filter(|(_, rest)| !rest.starts_with(')'))?;
        let (file, description) = rest.split_once(") pattern loaded from file")?;
        Some(Self {
            file: file.to_owned(),
            id: id.parse().ok()?,
            is_map,
            version: value(description, "curr_ver").and_then(|it| it.parse().ok()).unwrap_or(0),
            entries: value(description, "entry_cnt").and_then(|it| it.parse().ok()),
        })
    }
}

/// Parses `show map;show acl`. A file that is in both is a map.
pub fn parse_lists(text: &str) -> Vec<Listed> {
    let (maps, acls) = text.split_once("\n# id").unwrap_or((text, ""));
    let maps = maps.lines().filter_map(|line| Listed::parse(line, true));
    let acls = acls.lines().filter_map(|line| Listed::parse(line, false));
    let by_file: BTreeMap<_, _> = acls.chain(maps).map(|listed| (listed.file.clone(), listed)).collect();
    by_file.into_values().collect()
}

/// Returns the value of the first `key=value` token in a line.
pub fn value<'a>(line: &'a str, key: &str) -> Option<&'a str> {
    line.split_ascii_whitespace().find_map(|word| word.strip_prefix(key)?.strip_prefix('='))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_version_is_read_as_numbers() {
        let info = Info::parse("Name: HAProxy\nVersion: 2.6.12-1+deb12u4\nPid: 77\nStopping: 1\nNovel: x: y\n");
        assert_eq!((info.release(), info.pid, info.stopping), (Some((2, 6)), 77, true));
        assert_eq!(Info::parse("Version: 3.1-dev2").release(), Some((3, 1)));
        assert_eq!(Info::parse("Version: none").release(), None);
    }

    #[test]
    fn columns_are_found_by_name_in_any_order() {
        let table = Rows::parse_csv("# new,svname,pxname\n\"a \"\"b\"\", c\",s1,web\n\n,s2\n");
        let rows: Vec<_> = table.iter().collect();
        assert_eq!((rows[0].get("new"), rows[0].get("pxname")), ("a \"b\", c", "web"));
        assert_eq!((rows[1].get("svname"), rows[1].get("pxname"), rows[1].get("none")), ("s2", "", ""));
    }

    #[test]
    fn lists_without_a_file_are_skipped() {
        let lists = parse_lists(
            "# id (file) description\n2 (/m (1)) pattern loaded from file '/m (1)'. curr_ver=3 entry_cnt=7\n\n\
             # id (file) description\n1 () acl 'src'\n2 (/m (1)) pattern loaded from file\n\
             -1 (/n) pattern loaded from file\n",
        );
        let found: Vec<_> = lists.iter().map(|it| (it.part().to_string(), it.version, it.entries)).collect();
        assert_eq!(found, [("map /m (1)".to_owned(), 3, Some(7)), ("acl /n".to_owned(), 0, None)]);
    }

    proptest::proptest! {
        #[test]
        fn no_bytes_make_it_panic(bytes in proptest::collection::vec(proptest::num::u8::ANY, 0..400)) {
            let text = String::from_utf8_lossy(&bytes);
            crate::parse_with_all(&text);
        }

        #[test]
        fn no_token_sequence_makes_it_panic(text in "(# |0x1 |id=|\\(|\\)|,|\"|Version: |Pid: |[0-9.]{1,3}|[ \\n]|\\PC){0,60}") {
            crate::parse_with_all(&text);
        }
    }
}
