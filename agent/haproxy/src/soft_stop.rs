//! Decides whether a reload that nobody has asked for would cost anything.

use std::path::PathBuf;

use crate::{
    cfg::Cfg,
    connections::{Connection, Protocol},
};

/// What a reload would cost. The text completes the words "HAProxy is not reloaded, because".
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Cost {
    #[error("HTTP/3 connections do not survive a reload")]
    Quic,
    #[error("`{0}` would close connections")]
    Deadline(&'static str),
    #[error("frontend {0} has no `option idle-close-on-response`")]
    IdleHttp1(String),
    #[error("a reload would end HTTP/2 connections")]
    Http2,
    #[error("a reload would discard {0}")]
    State(String),
    #[error("a reload would load the changed file {}", .0.display())]
    ChangedFile(PathBuf),
    #[error("Baton has not watched this worker from its start")]
    UnknownPast,
}

/// Returns what a reload costs with this configuration, regardless of the clients.
pub fn cost_of_configuration(cfg: &Cfg) -> Option<Cost> {
    if cfg.has_quic {
        return Some(Cost::Quic);
    }
    if cfg.hard_stop_after.is_some() {
        return Some(Cost::Deadline("hard-stop-after"));
    }
    if cfg.limits_reloads {
        return Some(Cost::Deadline("mworker-max-reloads"));
    }
    cfg.hidden_state.map(|state| Cost::State(state.to_owned()))
}

/// Returns why a soft stop could close a connection between two requests.
pub fn cost_to_connection(cfg: &Cfg, connection: &Connection) -> Option<Cost> {
    if connection.protocol == Protocol::Http2 {
        return Some(Cost::Http2);
    }
    let frontend = cfg.proxies.get(&connection.frontend);
    let Some(frontend) = frontend.filter(|frontend| frontend.idle_close_on_response) else {
        return Some(Cost::IdleHttp1(connection.frontend.clone()));
    };
    // HAProxy closes idle connections during this period, unless they have timed out long before.
    if let Some(period) = cfg.close_spread_time
        && frontend.keep_alive.is_none_or(|timeout| timeout > period / 3)
    {
        return Some(Cost::Deadline("close-spread-time"));
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    const OPTION: &str = " option idle-close-on-response\n";

    fn cost(text: &str, protocol: Protocol) -> Option<Cost> {
        let cfg = Cfg::parse(text);
        let client = Connection { descriptor: 9, client_port: None, frontend: "f".into(), protocol, is_idle: true };
        cost_of_configuration(&cfg).or_else(|| cost_to_connection(&cfg, &client))
    }

    #[test]
    fn the_option_counts_only_where_the_frontend_has_or_inherits_it() {
        for text in
            ["defaults\n@frontend f\n", "listen f\n@", "defaults a\n@defaults b\nfrontend f from a\nbackend f\n"]
        {
            assert_eq!(cost(&text.replace('@', OPTION), Protocol::Http1), None, "{text}");
            assert_eq!(cost(&text.replace('@', OPTION), Protocol::Http2), Some(Cost::Http2));
        }
        for text in [
            "frontend f\nfrontend g\n@",
            "defaults\n@defaults\nfrontend f\n",
            "defaults\n@frontend f\n no@",
            "frontend f\n.if defined(X)\n@.endif\n",
        ] {
            assert_eq!(cost(&text.replace('@', OPTION), Protocol::Http1), Some(Cost::IdleHttp1("f".into())), "{text}");
        }
    }

    #[test]
    fn other_settings_can_rule_out_a_reload() {
        let with =
            |global, frontend| cost(&format!("global\n{global}\nfrontend f\n{OPTION}{frontend}"), Protocol::Http1);
        assert_eq!(with("", "bind :443,quic4@:443 ssl"), Some(Cost::Quic));
        assert_eq!(with("hard-stop-after 1m", ""), Some(Cost::Deadline("hard-stop-after")));
        assert_eq!(with("close-spread-time 30s", ""), Some(Cost::Deadline("close-spread-time")));
        assert_eq!(with("close-spread-time 30s", "timeout http-keep-alive 10000"), None);
        assert_eq!(with("close-spread-time infinite", ""), None);
        assert!(matches!(with("lua-load /a.lua", ""), Some(Cost::State(_))));
        assert!(matches!(with("", "http-request set-var(proc.n) int(1)"), Some(Cost::State(_))));
    }
}
