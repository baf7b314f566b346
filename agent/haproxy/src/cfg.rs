//! Extracts what Baton needs from an HAProxy configuration file: the stats socket, the peers, the servers,
//! and the settings that affect a reload.
//!
//! Only HAProxy validates the file. This parser reads what it recognizes and
//! never fails.

use std::{
    collections::BTreeMap,
    fs, io,
    io::Read as _,
    net::{IpAddr, SocketAddr},
    path::{Path, PathBuf},
    time::Duration,
};

/// Bytes beyond this limit are ignored.
const FILE_BYTES_MAX: u64 = 16 << 20;
const SERVERS_MAX: usize = 200_000;
/// The keywords that start a section, according to HAProxy's configuration manual.
const SECTIONS: [&str; 19] = [
    "global",
    "defaults",
    "frontend",
    "backend",
    "listen",
    "peers",
    "resolvers",
    "mailers",
    "userlist",
    "cache",
    "program",
    "http-errors",
    "ring",
    "log-forward",
    "fcgi-app",
    "crt-store",
    "traces",
    "acme",
    "log-profile",
];

/// The relevant settings of an HAProxy configuration file.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Cfg {
    /// The stats sockets of `global`, in order.
    pub sockets: Vec<StatsSocket>,
    /// `localpeer` of `global`.
    pub local_peer: Option<String>,
    /// The `peers` sections, each with the names of its peers.
    pub peers: BTreeMap<String, Vec<String>>,
    /// `hard-stop-after` of `global`.
    pub hard_stop_after: Option<String>,
    /// Whether `mworker-max-reloads` is set.
    pub limits_reloads: bool,
    /// `close-spread-time`, unless it is infinite.
    pub close_spread_time: Option<Duration>,
    pub has_quic: bool,
    /// State that the runtime API does not show.
    pub hidden_state: Option<&'static str>,
    /// Whether `default-path` changes the meaning of relative paths.
    pub has_default_path: bool,
    pub loads_server_state: bool,
    pub pid_file: Option<PathBuf>,
    /// The `frontend` and `listen` sections.
    pub proxies: BTreeMap<String, Proxy>,
    /// The servers, as "BACKEND/SERVER".
    pub servers: BTreeMap<String, Server>,
    /// Whether a condition or a variable decides which servers there are.
    pub has_uncertain_servers: bool,
    /// The certificate files, lists and directories that `bind`, `ssl-f-use` and `crt-store` name.
    pub certificates: Vec<PathBuf>,
    /// The addresses that `bind` lines spell out.
    pub bound_addresses: Vec<IpAddr>,
    /// `crt-base` of `global`.
    crt_base: PathBuf,
    /// `crt-base` of the `crt-store` section that is being read.
    store_base: Option<PathBuf>,
    /// The `defaults` sections. The last one also has the empty name.
    defaults: BTreeMap<String, Proxy>,
    /// The section that is being read.
    proxy: Proxy,
    /// The number of open `.if` blocks.
    conditions: usize,
}

/// The settings that a section has or inherits.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Proxy {
    pub idle_close_on_response: bool,
    /// `timeout http-keep-alive`.
    pub keep_alive: Option<Duration>,
    /// Whether `default-server` has `track`.
    is_tracking: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Server {
    /// `None` unless the file spells it out. The port is 0 if there is none.
    pub address: Option<SocketAddr>,
    /// Whether another server's checks decide on its health.
    pub is_tracking: bool,
}

/// One `stats socket`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StatsSocket {
    /// The address as written in the file.
    pub address: String,
    /// `level admin`.
    pub admin: bool,
    /// `expose-fd listeners`.
    pub exposes_listeners: bool,
}

impl StatsSocket {
    /// Returns the socket's path, if it is absolute and contains no variable.
    pub fn path(&self) -> Option<PathBuf> {
        let path = Path::new(self.address.strip_prefix("unix@").unwrap_or(&self.address));
        let plain = path.is_absolute() && !self.address.contains('$');
        plain.then(|| path.to_owned())
    }
}

impl Cfg {
    pub fn read(files: &[PathBuf]) -> io::Result<Self> {
        let mut bytes = Vec::new();
        for file in files {
            fs::File::open(file)?.take(FILE_BYTES_MAX).read_to_end(&mut bytes)?;
            bytes.push(b'\n');
        }
        Ok(Self::parse(&String::from_utf8_lossy(&bytes)))
    }

    pub fn parse(text: &str) -> Self {
        let mut cfg = Self::default();
        let mut section = (String::new(), String::new());
        for line in text.lines() {
            let tokens = tokenize(line);
            let tokens: Vec<&str> = tokens.iter().map(String::as_str).collect();
            match tokens.as_slice() {
                [] => {}
                [kind, rest @ ..] if SECTIONS.contains(kind) => {
                    cfg.end_section(&section.0, &section.1);
                    cfg.begin_section(kind, rest);
                    section = ((*kind).to_owned(), rest.first().map_or(String::new(), |n| (*n).to_owned()));
                    cfg.store_base = None;
                    if *kind == "peers" {
                        cfg.peers.entry(section.1.clone()).or_default();
                    }
                }
                [".if", ..] => cfg.conditions += 1,
                [".endif", ..] => cfg.conditions = cfg.conditions.saturating_sub(1),
                tokens => cfg.line(&section.0, &section.1, tokens),
            }
        }
        cfg.end_section(&section.0, &section.1);
        cfg
    }

    fn begin_section(&mut self, kind: &str, arguments: &[&str]) {
        let parent = match arguments {
            [.., "from", name] => self.defaults.get(*name),
            _ if kind == "defaults" => None,
            _ => self.defaults.get(""),
        };
        self.proxy = parent.copied().unwrap_or_default();
        match kind {
            "cache" => self.hidden_state = Some("the cache"),
            "program" => self.hidden_state = Some("the state of its `program` sections"),
            _ => {}
        }
    }

    fn end_section(&mut self, kind: &str, name: &str) {
        match kind {
            "defaults" => self.defaults.extend([(name.to_owned(), self.proxy), (String::new(), self.proxy)]),
            "frontend" | "listen" => self.proxies.extend([(name.to_owned(), self.proxy)]),
            _ => {}
        }
    }

    fn add_server(&mut self, id: String, address: &str, options: &[&str]) {
        self.has_uncertain_servers |= self.conditions > 0 || id.contains('$');
        let address = parse_address(address).filter(|_| self.conditions == 0);
        self.servers.insert(id, Server { address, is_tracking: self.proxy.is_tracking || options.contains(&"track") });
    }

    fn add_template(&mut self, prefix: &str, range: &str, address: &str, options: &[&str]) {
        let (first, last) = range.split_once('-').unwrap_or(("1", range));
        match (first.parse::<usize>(), last.parse::<usize>()) {
            (Ok(first), Ok(last)) if last.saturating_sub(first) < SERVERS_MAX.saturating_sub(self.servers.len()) => {
                for number in first..=last {
                    self.add_server(format!("{prefix}{number}"), address, options);
                }
            }
            _ => self.has_uncertain_servers = true,
        }
    }

    fn line(&mut self, section: &str, name: &str, tokens: &[&str]) {
        let pair = |a: &str, b: &str| tokens.windows(2).any(|w| w == [a, b]);
        if tokens.iter().any(|word| word.starts_with("proc.") || word.contains("(proc.")) {
            self.hidden_state = Some("the process variables");
        }
        match (section, tokens) {
            ("global", ["stats", "socket", address, ..]) => self.sockets.push(StatsSocket {
                address: (*address).to_owned(),
                admin: pair("level", "admin"),
                exposes_listeners: pair("expose-fd", "listeners"),
            }),
            ("global", ["crt-base", directory, ..]) => self.crt_base = PathBuf::from(directory),
            ("crt-store", ["crt-base", directory, ..]) => self.store_base = Some(PathBuf::from(directory)),
            (_, ["bind" | "ssl-f-use", options @ ..]) | ("crt-store", ["load", options @ ..]) => {
                let addresses = options.first().copied().unwrap_or_default();
                self.has_quic |= addresses.contains("quic4@") || addresses.contains("quic6@");
                // The end of a port range is irrelevant.
                let addresses = addresses.split(',').filter_map(|item| parse_address(item.split('-').next()?));
                self.bound_addresses.extend(addresses.map(|address| address.ip()));
                let base = self.store_base.as_ref().unwrap_or(&self.crt_base);
                let named = options.windows(2).filter(|pair| matches!(pair[0], "crt" | "crt-list" | "ca-file"));
                self.certificates.extend(named.map(|pair| base.join(pair[1])));
            }
            ("global", ["localpeer", peer, ..]) => self.local_peer = Some((*peer).to_owned()),
            ("global", ["hard-stop-after", time, ..]) => self.hard_stop_after = Some((*time).to_owned()),
            ("peers", ["peer" | "server", peer, ..]) => {
                self.peers.entry(name.to_owned()).or_default().push((*peer).to_owned());
            }
            ("global", ["mworker-max-reloads", ..]) => self.limits_reloads = true,
            ("global", ["close-spread-time", time]) if *time != "infinite" => {
                self.close_spread_time = Some(parse_time(time).unwrap_or_default());
            }
            ("global", ["lua-load" | "lua-load-per-thread", ..]) => {
                self.hidden_state = Some("the state of Lua scripts")
            }
            ("global", ["default-path", base, ..]) => self.has_default_path |= *base != "current",
            ("global", ["pidfile", file]) => self.pid_file = Some(file.into()),
            ("backend" | "listen", ["server", server, address, options @ ..]) => {
                self.add_server(format!("{name}/{server}"), address, options);
            }
            ("backend" | "listen", ["server-template", prefix, range, address, options @ ..]) => {
                self.add_template(&format!("{name}/{prefix}"), range, address, options);
            }
            (_, ["default-server", options @ ..]) => self.proxy.is_tracking |= options.contains(&"track"),
            (_, ["load-server-state-from-file", source]) => self.loads_server_state |= *source != "none",
            (_, ["timeout", "http-keep-alive", time]) => self.proxy.keep_alive = parse_time(time),
            (_, ["option", "idle-close-on-response"]) => self.proxy.idle_close_on_response |= self.conditions == 0,
            (_, ["no" | "default", "option", "idle-close-on-response"]) => self.proxy.idle_close_on_response = false,
            _ => {}
        }
    }

    /// Returns the path of the first stats socket that has one, preferring admin sockets.
    pub fn socket(&self) -> Option<PathBuf> {
        let of = |admin| self.sockets.iter().filter(move |s| s.admin == admin).find_map(StatsSocket::path);
        of(true).or_else(|| of(false))
    }

    /// Returns whether any `peers` section has a peer with this name.
    pub fn names_peer(&self, peer: &str) -> bool {
        self.peers.values().flatten().any(|p| p == peer)
    }
}

/// The last colon begins the port, even in an IPv6 address without brackets.
fn parse_address(text: &str) -> Option<SocketAddr> {
    let text = text.rsplit('@').next()?;
    let (host, port) = text.rsplit_once(':').filter(|_| !text.ends_with(']')).unwrap_or((text, ""));
    let host: IpAddr = host.trim_matches(['[', ']']).parse().ok()?;
    Some(SocketAddr::new(host, if port.is_empty() { 0 } else { port.parse().ok()? }))
}

/// Parses a time in HAProxy's syntax, whose default unit is the millisecond.
fn parse_time(text: &str) -> Option<Duration> {
    let with_unit = || baton_config::duration::parse(text).map(Duration::from_nanos);
    text.parse().ok().map(Duration::from_millis).or_else(with_unit)
}

/// Splits a line into tokens, following HAProxy's rules for quotes, backslashes and comments.
pub fn tokenize(line: &str) -> Vec<String> {
    let mut tokens = Vec::new();
    let mut word: Option<String> = None;
    let mut quote = None;
    let mut chars = line.chars();
    while let Some(character) = chars.next() {
        match (character, quote) {
            ('\\', None | Some('"')) => word.get_or_insert_default().extend(chars.next()),
            (q, Some(open)) if q == open => quote = None,
            (q @ ('"' | '\''), None) => {
                quote = Some(q);
                word.get_or_insert_default();
            }
            ('#', None) => break,
            (blank, None) if blank.is_whitespace() => tokens.extend(word.take()),
            (character, _) => word.get_or_insert_default().push(character),
        }
    }
    tokens.extend(word);
    tokens
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_known_settings_and_ignores_the_rest() {
        let cfg = Cfg::parse(
            "global # stats socket /no\n stats socket ipv4@127.0.0.1:9999 level admin\n stats socket /run/user.sock\n \
             stats socket unix@/run/\"my haproxy\"/admin.sock mode 600 level admin expose-fd listeners\n localpeer lb\\ 1\n \
             hard-stop-after 30s\ndefaults\n option idle-close-on-response\npeers mesh\n peer lb1 10.0.0.1:1024\n \
             server lb2 10.0.0.2:1024\npeers other\nfrontend x\n stats socket /no.sock\n peer lb9 1.2.3.4:1\n",
        );
        assert_eq!(cfg.sockets.len(), 3);
        assert_eq!(cfg.socket().unwrap(), Path::new("/run/my haproxy/admin.sock"));
        assert_eq!(cfg.sockets.iter().filter(|s| s.exposes_listeners).count(), 1);
        assert_eq!(cfg.local_peer.as_deref(), Some("lb 1"));
        assert_eq!(cfg.hard_stop_after.as_deref(), Some("30s"));
        assert!(cfg.proxies["x"].idle_close_on_response && cfg.names_peer("lb2") && !cfg.names_peer("lb9"));
        assert_eq!(cfg.peers.keys().collect::<Vec<_>>(), ["mesh", "other"]);
        assert_eq!(Cfg::parse("global\n stats socket $DIR/a.sock\n stats socket rel.sock").socket(), None);
    }

    #[test]
    fn finds_certificates_in_the_syntax_of_haproxy_3() {
        let cfg = Cfg::parse(
            "global\n crt-base /ssl\ncrt-store own\n crt-base /store\n load crt a.pem alias a\n\
             crt-store other\n load crt b.pem\nfrontend web\n ssl-f-use crt c.pem\n",
        );
        assert_eq!(cfg.certificates, ["/store/a.pem", "/ssl/b.pem", "/ssl/c.pem"].map(PathBuf::from));
    }

    #[test]
    fn finds_the_addresses_of_bind_lines() {
        let cfg = Cfg::parse(
            "listen a\n bind :81,192.0.2.10:80-90\n bind \"ipv6@[2001:db8::1]:443\" ssl\n server a 192.0.2.7:80\n",
        );
        assert_eq!(cfg.bound_addresses, ["192.0.2.10", "2001:db8::1"].map(|it| it.parse::<IpAddr>().unwrap()));
    }

    proptest::proptest! {
        #[test]
        fn no_text_makes_it_panic(text in "(global|stats|socket|peers|\"|'|\\\\|#|[ \\n]|\\PC){0,60}") {
            Cfg::parse(&text);
        }
    }

    #[test]
    fn an_address_is_known_only_if_the_file_spells_it_out() {
        let cfg = Cfg::parse(
            "backend b\n server a ipv6@2001:db8::1:80\n server b [::1]\n server c \"${HOST}:80\"\n\
             server-template d 2-3 10.0.0.1:81\n.if defined(X)\n server e 10.0.0.1:82\n.endif\n",
        );
        let known: Vec<_> = cfg.servers.iter().filter_map(|(id, it)| Some(format!("{id} {}", it.address?))).collect();
        assert_eq!(known, ["b/a [2001:db8::1]:80", "b/b [::1]:0", "b/d2 10.0.0.1:81", "b/d3 10.0.0.1:81"]);
        assert!(cfg.has_uncertain_servers);
    }
}
