//! Parses the URLs of health checks and alert receivers, and finds URLs in other text.
//!
//! `http::Uri` decides what the HTTP client can request, but it rejects URLs that work in Baton:
//! passwords with characters such as `^` or `ä`, and health check paths with `<` or a backtick. The
//! user information and the path are therefore split off first, and kept as they were written.

use std::{fmt, net::Ipv6Addr};

use percent_encoding::percent_decode_str;

const SCHEME_END: &str = "://";

/// Why a URL cannot be used. The text follows "the URL", and never quotes it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum UrlError {
    #[error("does not begin with http:// or https://")]
    Scheme,
    #[error("contains a space or another invalid character")]
    Character,
    #[error("has an invalid host or port")]
    Host,
}

/// An `http` or `https` URL. Any part may be a secret, so it has no `Display`, and `Debug` is empty.
#[derive(Clone, PartialEq, Eq)]
pub struct HttpUrl {
    is_https: bool,
    userinfo: Option<String>,
    host_and_port: String,
    path_and_query: String,
}

impl HttpUrl {
    /// Splits a URL into its parts, and discards the fragment. [`Self::address`] and
    /// [`Self::request_uri`] validate the parts.
    ///
    /// # Errors
    /// The scheme is not `http` or `https` in lower case, the URL contains white space, or it has
    /// nothing in place of the host.
    pub fn parse(text: &str) -> Result<Self, UrlError> {
        if text.contains(char::is_whitespace) {
            return Err(UrlError::Character);
        }
        let Some((scheme @ ("http" | "https"), rest)) = text.split_once(SCHEME_END) else {
            return Err(UrlError::Scheme);
        };
        if rest.is_empty() || rest.starts_with('/') {
            return Err(UrlError::Host);
        }
        let rest = rest.split_once('#').map_or(rest, |(before, _)| before);
        let (authority, path) = rest.split_at(rest.find(['/', '?']).unwrap_or(rest.len()));
        let (userinfo, host) = authority.rsplit_once('@').map_or((None, authority), |(user, host)| (Some(user), host));
        Ok(Self {
            is_https: scheme == "https",
            userinfo: userinfo.map(str::to_owned),
            host_and_port: host.to_owned(),
            path_and_query: format!("/{}", path.strip_prefix('/').unwrap_or(path)),
        })
    }

    pub const fn is_https(&self) -> bool {
        self.is_https
    }

    /// Returns the value for the `Host` header.
    pub fn host_and_port(&self) -> &str {
        &self.host_and_port
    }

    /// Returns the request target, which begins with a slash.
    pub fn path_and_query(&self) -> &str {
        &self.path_and_query
    }

    /// Returns `user:password` with the escapes decoded, for basic authentication.
    pub fn credentials(&self) -> Option<Vec<u8>> {
        let userinfo = self.userinfo.as_deref()?;
        let separator = if userinfo.contains(':') { "" } else { ":" };
        #[allow(clippy::disallowed_methods, reason = "this is the shared URL parser")]
        Some(percent_decode_str(userinfo).chain(separator.bytes()).collect())
    }

    /// Returns "host:port", with the scheme's port as the default.
    ///
    /// # Errors
    /// [`split_host_port`] does not accept the host or the port.
    pub fn address(&self) -> Result<String, UrlError> {
        with_port(&self.host_and_port, if self.is_https { 443 } else { 80 }).ok_or(UrlError::Host)
    }

    /// Returns the URL without its credentials, for an HTTP client.
    ///
    /// # Errors
    /// `http::Uri` does not accept the host or the path.
    #[allow(clippy::disallowed_types, reason = "this is the shared URL parser")]
    pub fn request_uri(&self) -> Result<http::Uri, UrlError> {
        let authority: http::uri::Authority = self.host_and_port.parse().map_err(|_| UrlError::Host)?;
        let builder = http::Uri::builder().scheme(if self.is_https { "https" } else { "http" }).authority(authority);
        builder.path_and_query(self.path_and_query()).build().map_err(|_| UrlError::Character)
    }
}

impl fmt::Debug for HttpUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("HttpUrl").finish_non_exhaustive()
    }
}

/// Splits "host:port". An IPv6 address must be in brackets.
pub fn split_host_port(text: &str) -> Option<(&str, u16)> {
    let (host, port) = text.rsplit_once(':')?;
    let port = port.parse().ok().filter(|port| *port > 0 && text.bytes().last().is_some_and(|b| b.is_ascii_digit()))?;
    let good = match host.strip_prefix('[').and_then(|h| h.strip_suffix(']')) {
        Some(v6) => v6.parse::<Ipv6Addr>().is_ok(),
        None => !host.is_empty() && host.chars().all(|c| c.is_ascii_alphanumeric() || "-_.".contains(c)),
    };
    good.then_some((host, port))
}

/// Returns "host:port" for a valid host with an optional port.
pub fn with_port(host: &str, default: u16) -> Option<String> {
    // A colon outside of brackets begins the port.
    let bare = host.rsplit_once(']').map_or(host, |(_, after)| after);
    let address = if bare.contains(':') { host.to_owned() } else { format!("{host}:{default}") };
    split_host_port(&address).is_some().then_some(address)
}

/// Returns the offset at which the authority of each URL in a text begins, whatever its scheme.
pub(crate) fn authority_offsets(text: &str) -> impl Iterator<Item = usize> {
    text.match_indices(SCHEME_END).map(|(at, _)| at + SCHEME_END.len())
}

/// Returns the `user:password` part of each URL in a text. Unlike [`HttpUrl::parse`], this reads
/// past `?` and `#`, which may be unescaped characters of a password.
pub fn userinfos(text: &str) -> impl Iterator<Item = &str> {
    authority_offsets(text).filter_map(|at| Some(text[at..].split('/').next()?.rsplit_once('@')?.0))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn url(text: &str) -> HttpUrl {
        HttpUrl::parse(text).unwrap()
    }

    #[test]
    fn a_url_needs_a_lower_case_scheme_and_a_host_and_no_spaces() {
        for (error, texts) in [
            (UrlError::Scheme, &["", "am:9093", "ftp://am", "HTTP://am", "http:/am", "x/http://am"][..]),
            (UrlError::Host, &["http://", "https:///path"]),
            (UrlError::Character, &["http://a b", "http://am/\n", "http://am/\u{a0}"]),
        ] {
            texts.iter().for_each(|text| assert_eq!(HttpUrl::parse(text), Err(error), "{text}"));
        }
    }

    #[test]
    fn the_path_is_kept_as_written() {
        for (text, address, path) in [
            ("http://web", "web:80", "/"),
            ("https://Web_1.?a=b#c", "Web_1.:443", "/?a=b"),
            ("http://[::1]#/x", "[::1]:80", "/"),
            ("http://[::1]:81//a/../%zz<`>?q=\"<@>\"", "[::1]:81", "//a/../%zz<`>?q=\"<@>\""),
        ] {
            let url = url(text);
            assert_eq!((url.address().as_deref(), url.path_and_query()), (Ok(address), path));
        }
    }

    #[test]
    fn an_address_needs_a_plain_host_and_a_valid_port() {
        for host in ["web:", "web:0", "web:65536", "web:x", ":80", "::1", "[::1", "[x]", "[fe80::1%2]", "wäb", "?q"] {
            assert_eq!(url(&format!("http://{host}")).address(), Err(UrlError::Host), "{host}");
        }
    }

    #[test]
    fn a_request_has_no_credentials_and_no_fragment() {
        for (text, expected) in [
            ("http://am:/x#<y>", Ok("http://am:/x")),
            ("https://jö:p^[\"@ss@am?a", Ok("https://am/?a")),
            ("http://[fe80::1%2]:9093/ä{}?ö=|", Ok("http://[fe80::1%2]:9093/ä{}?ö=|")),
            ("http://joe@", Err(UrlError::Host)),
            ("http://bücher/", Err(UrlError::Host)),
            ("http://am/<x>", Err(UrlError::Character)),
        ] {
            assert_eq!(url(text).request_uri().map(|uri| uri.to_string()), expected.map(str::to_owned), "{text}");
        }
    }

    #[test]
    fn credentials_are_decoded_and_never_shown() {
        assert_eq!(url("http://jö:p%40%ff%@x@am").credentials().unwrap(), b"j\xc3\xb6:p@\xff%@x");
        assert_eq!(url("http://joe@am").credentials().unwrap(), b"joe:");
        assert_eq!(url("http://am/a@b").credentials(), None);
        assert_eq!(format!("{:?}", url("http://joe:s3cret@am/s3cret")), "HttpUrl { .. }");
    }
}
