//! The settings of a health check. They are defined here, and not with the `check` kind, because
//! `[[group.track]]` has the same keys.

use serde::Serialize;
use std::{net::IpAddr, path::PathBuf};

use crate::{
    cluster::voters::check_interface_name,
    kind::{DefaultTimeouts, Exclusive, KindConfig, Properties, SECOND, Storage},
    parse::{
        diagnostic::Diagnostics,
        reader::{Located, Table},
        values::{self, absolute, account, check_duration, choice},
    },
};
use baton_host::url::{HttpUrl, UrlError, with_port};
use baton_types::ids::{MILLISECOND, Nanos};

/// The defaults of `fall` and `rise`.
pub(crate) const FALL: u32 = 3;
pub(crate) const RISE: u32 = 1;
const COUNT_MAX: i64 = 100;
/// The default `interval`, and the one with `scope = "primary"`.
pub(crate) const INTERVAL: Nanos = SECOND;
const PRIMARY_INTERVAL: Nanos = 200 * MILLISECOND;
const TIMEOUT: Nanos = SECOND;
/// The allowed range of `interval` and `timeout`.
const DURATION_RANGE: (Nanos, Nanos) = (10 * MILLISECOND, 3_600 * SECOND);
/// TASK_COMM_LEN (linux/sched.h) without the final zero.
const COMM_MAX: usize = 15;
/// The maximum length of `contains`, in bytes.
const CONTAINS_BYTES_MAX: usize = 1 << 10;

/// The keys of a check. Keys that released versions lack are serialized only when set, which keeps
/// the digest unchanged.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Check {
    pub probe: Probe,
    /// The number of consecutive failed probes that fail the check.
    #[serde(rename = "attempts")]
    pub fall: u32,
    /// The number of consecutive successful probes after which a failed check passes again.
    #[serde(skip_serializing_if = "is_default_rise")]
    pub rise: u32,
    /// The pause between two probes, in nanoseconds.
    pub interval_ns: Nanos,
    /// Whether `monitor_interval` is set. It then replaces the pause after a successful probe.
    #[serde(skip)]
    pub has_monitor_interval: bool,
    /// The timeout of a probe, in nanoseconds.
    pub timeout_ns: Nanos,
    pub scope: Scope,
    /// The user that runs a command, if not root.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub user: Option<String>,
}

fn is_default_rise(rise: &u32) -> bool {
    *rise == RISE
}

/// The target of a check, and the condition under which it passes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Probe {
    /// The host replies to an ICMP echo request.
    Ping(IpAddr),
    /// The server at "host:port" accepts a connection.
    Tcp(String),
    /// An HTTP request gets the expected response.
    Http(Http),
    /// A command exits with 0.
    Command(Vec<String>),
    /// A network interface is up and has a carrier.
    Link(String),
    /// A process with this name is running.
    Process(String),
    /// A file exists.
    File(PathBuf),
    /// A directory has free space, and a write to it reaches the disk.
    Writable(PathBuf),
    /// The routing daemon has a BGP session for these address families. `announce = "bgp"` adds this
    /// probe.
    Bgp {
        ipv4: bool,
        ipv6: bool,
        /// The settings of this node, which are not part of the digest.
        #[serde(skip)]
        settings: Option<crate::BgpSettings>,
    },
}

/// An HTTP request and the expected response.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Http {
    /// The server as "host:port". The port is always present.
    pub address: String,
    /// The value of the `Host` header. Defaults to the host in the URL.
    pub host: String,
    /// The path and the query string.
    pub path: String,
    /// The expected status. `None` accepts 200 to 399.
    pub status: Option<u16>,
    /// Text that the response body must contain.
    pub contains: Option<String>,
    /// The TLS settings of an `https` URL.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub tls: Option<Tls>,
}

/// How the server's certificate is verified.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Tls {
    /// Against the system's certificate authorities.
    SystemRoots,
    /// Against the certificates in a PEM file.
    CaFile(PathBuf),
    /// Any certificate is accepted.
    Unverified,
}

/// Where a check runs, and what its result means.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Scope {
    /// The check runs on the owner. A failure moves the group.
    #[default]
    Group,
    /// The check runs on every node. A node where it fails cannot own the group.
    Node,
    /// The check runs on every node and passes on one, where the group is then placed. The other
    /// nodes do not count as failed.
    Primary,
}

/// Reads the keys that describe the probe.
pub(crate) fn read_probe(t: &mut Table<'_, '_>, m: &mut Diagnostics<'_>) -> Option<Probe> {
    let known = ["ping", "tcp", "http", "https", "command", "link", "process", "file", "writable"];
    let given: Vec<(&str, std::ops::Range<usize>)> =
        known.iter().filter_map(|key| Some((*key, t.any(key)?.span))).collect();
    let help = "set one of `ping = \"192.0.2.1\"`, `tcp = \"192.0.2.1:443\"`, `http = \"http://192.0.2.1/health\"`, \
         `command = [\"/usr/local/bin/check\"]`, `link = \"eth1\"`, `process = \"named\"`, `file = \"/run/ready\"`";
    if given.is_empty() {
        m.error(&t.span().clone(), "the health check has no probe", help);
    }
    if let Some((second, at)) = given.get(1) {
        m.error(
            at,
            format!("the health check has two probes, `{second}` and `{}`", given[0].0),
            "use a separate check for each probe",
        );
    }
    let key = given.first().map(|(key, _)| *key);
    if !matches!(key, Some("http" | "https")) {
        reject_keys(t, &["status", "contains", "host", "ca_file", "verify"], "an `http` check", m);
    }
    match key? {
        "ping" => t.string(m, "ping").and_then(|a| ping(&a, m)).map(Probe::Ping),
        "tcp" => t.string(m, "tcp").and_then(|a| values::host_port(&a, "tcp", m)).map(Probe::Tcp),
        "http" => read_http(t, "http", m).map(Probe::Http),
        "https" => read_http(t, "https", m).map(Probe::Http),
        "link" => t.string(m, "link").map(|device| {
            check_interface_name(&device, m);
            Probe::Link(device.value)
        }),
        "process" => t.string(m, "process").and_then(|name| process(&name, m)).map(Probe::Process),
        "file" => t.string(m, "file").map(|path| Probe::File(absolute(&path, "file", "/run/ready", m))),
        "writable" => {
            t.string(m, "writable").map(|path| Probe::Writable(absolute(&path, "writable", "/var/lib/redis", m)))
        }
        _ => values::command(t, "command", "/usr/local/bin/check", m).map(Probe::Command),
    }
}

/// Reads the key `user`, which applies only to command probes.
pub(crate) fn read_user(t: &mut Table<'_, '_>, probe: Option<&Probe>, m: &mut Diagnostics<'_>) -> Option<String> {
    let at = t.any("user").map(|v| v.span.clone())?;
    let user = account(t, "user", "nobody", m);
    if probe.is_some_and(|probe| !matches!(probe, Probe::Command(_))) {
        m.error(&at, "`user` applies only to a `command` check", "remove it");
    }
    user
}

/// Reads `interval`, which has the given default, and `timeout`, in nanoseconds.
pub(crate) fn read_times(t: &mut Table<'_, '_>, interval: Nanos, m: &mut Diagnostics<'_>) -> (Nanos, Nanos) {
    let mut time =
        |key, m: &mut Diagnostics<'_>| t.string(m, key).and_then(|d| check_duration(&d, key, DURATION_RANGE, m));
    (time("interval", m).unwrap_or(interval), time("timeout", m).unwrap_or(TIMEOUT))
}

/// Reads a number of consecutive probes, such as `fall`.
pub(crate) fn read_count(t: &mut Table<'_, '_>, key: &'static str, m: &mut Diagnostics<'_>) -> Option<u32> {
    t.integer(m, key, 1, COUNT_MAX).and_then(|count| u32::try_from(count.value).ok())
}

impl KindConfig for Check {
    fn parse(t: &mut Table<'_, '_>, m: &mut Diagnostics<'_>) -> Option<Self> {
        let probe = read_probe(t, m);
        let scopes = [("group", Scope::Group), ("node", Scope::Node), ("primary", Scope::Primary)];
        let scope = choice(&t.string(m, "scope"), "scope", &scopes, m);
        let (default_fall, interval) = if scope == Scope::Primary { (1, PRIMARY_INTERVAL) } else { (FALL, INTERVAL) };
        let fall_key = t.key_name(m, crate::parse::aliases::FALL);
        let fall = read_count(t, fall_key, m);
        let (interval_ns, timeout_ns) = read_times(t, interval, m);
        let (rise, user) = (read_count(t, "rise", m).unwrap_or(RISE), read_user(t, probe.as_ref(), m));
        Some(Self {
            probe: probe?,
            fall: fall.unwrap_or(default_fall),
            rise,
            interval_ns,
            has_monitor_interval: t.any("monitor_interval").is_some(),
            timeout_ns,
            scope,
            user,
        })
    }

    fn properties(&self) -> Properties {
        // The timeouts cover `fall` probes and the delays between them.
        let attempts = Nanos::from(self.fall);
        let longest = attempts.saturating_mul(self.timeout_ns.saturating_add(self.interval_ns)).saturating_add(SECOND);
        Properties {
            check: Some(self.clone()),
            everywhere: Err("use `scope = \"node\"` to run the check on every node"),
            timeouts: DefaultTimeouts { start: longest, monitor: longest, ..DefaultTimeouts::default() },
            ..Properties::new(Storage::None, Exclusive::No, None)
        }
    }
}

/// Validates a process name, as `ps -o comm` shows it.
fn process(given: &Located<String>, m: &mut Diagnostics<'_>) -> Option<String> {
    let name = &given.value;
    if name.is_empty() || name.len() > COMM_MAX || name.contains(['/', '\n']) {
        let message = format!("invalid process name \"{}\"", name.escape_debug());
        m.error(&given.span, message, format!("use the name that `ps -o comm` shows (at most {COMM_MAX} characters)"));
        return None;
    }
    Some(name.clone())
}

fn ping(given: &Located<String>, m: &mut Diagnostics<'_>) -> Option<IpAddr> {
    let parsed: Option<IpAddr> = given.value.parse().ok();
    if parsed.is_none_or(|a| a.is_unspecified() || a.is_multicast()) {
        let message = format!("invalid host address \"{}\" for `ping`", given.value.escape_debug());
        m.error(&given.span, message, "use an IP address, not a host name, such as `ping = \"192.0.2.1\"`");
        return None;
    }
    parsed
}

/// Reports each of these keys that is set, because they are valid only for `applies_to`.
fn reject_keys(t: &mut Table<'_, '_>, keys: &[&'static str], applies_to: &str, m: &mut Diagnostics<'_>) {
    for key in keys {
        if let Some(given) = t.any(key) {
            m.error(&given.span, format!("`{key}` applies only to {applies_to}"), "remove it");
        }
    }
}

/// Reads an HTTP probe whose URL is in `key`.
fn read_http(t: &mut Table<'_, '_>, key: &'static str, m: &mut Diagnostics<'_>) -> Option<Http> {
    let status = t.integer(m, "status", 100, 599).and_then(|status| u16::try_from(status.value).ok());
    let contains = t.string(m, "contains");
    if let Some(given) = contains.as_ref().filter(|c| c.value.is_empty() || c.value.len() > CONTAINS_BYTES_MAX) {
        m.error(&given.span, "`contains` must be 1 to 1,024 bytes long", "use text that appears in a healthy response");
    }
    let host = t.string(m, "host");
    if let Some(host) = host.as_ref().filter(|host| with_port(&host.value, 80).is_none()) {
        m.error(&host.span, "`host` is not a valid host name", "use a name such as `host = \"www.example.com\"`");
    }
    let (ca_file, verify) = (t.string(m, "ca_file"), t.boolean(m, "verify"));
    let given = t.string(m, key)?;
    let help = format!("use the form `{key} = \"{key}://192.0.2.1:8080/health\"`");
    // The message omits the URL, which may contain a secret.
    let url = parse_url(&given.value, key);
    let mut request = url.map_err(|reason| m.error(&given.span, format!("the URL in `{key}` {reason}"), help)).ok()?;
    match (&request.tls, ca_file, verify.is_none_or(|verify| verify.value)) {
        (None, ..) => reject_keys(t, &["ca_file", "verify"], "an https:// URL", m),
        (_, Some(file), true) => request.tls = Some(Tls::CaFile(absolute(&file, "ca_file", "/etc/ssl/ca.pem", m))),
        (_, Some(file), false) => {
            m.error(&file.span, "`ca_file` has no effect with `verify = false`", "remove one of them")
        }
        (_, None, true) => {}
        (_, None, false) => request.tls = Some(Tls::Unverified),
    }
    let host = host.map_or(request.host, |host| host.value);
    Some(Http { host, status, contains: contains.map(|contains| contains.value), ..request })
}

/// Parses a URL. The key `http` accepts both schemes, and `https` only its own.
fn parse_url(text: &str, key: &str) -> Result<Http, String> {
    // The path is sent without escaping.
    if !text.bytes().all(|b| b.is_ascii_graphic()) {
        return Err(UrlError::Character.to_string());
    }
    let url = match HttpUrl::parse(text) {
        Ok(url) if url.is_https() || key == "http" => url,
        Ok(_) | Err(UrlError::Scheme) => return Err(format!("does not begin with {key}://")),
        Err(error) => return Err(error.to_string()),
    };
    if url.credentials().is_some() {
        return Err("contains a user name, which is not supported".to_owned());
    }
    Ok(Http {
        address: url.address().map_err(|error| error.to_string())?,
        host: url.host_and_port().to_owned(),
        path: url.path_and_query().to_owned(),
        status: None,
        contains: None,
        tls: url.is_https().then_some(Tls::SystemRoots),
    })
}
