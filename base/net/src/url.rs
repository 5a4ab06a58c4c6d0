//! The URLs that members listen on and advertise: scheme, host, port and nothing else.

use std::fmt;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use crate::redact::redact;

/// Why a text is not a URL that a member can use. The texts are etcd's.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
pub enum UrlError {
    /// The scheme is unknown or missing.
    #[error("URL scheme must be http, https, unix, or unixs: {}", redact(.0))]
    Scheme(String),
    /// The host or port is missing or invalid.
    #[error("URL address does not have the form \"host:port\": {}", redact(.0))]
    Address(String),
    /// Something follows the port.
    #[error("URL must not contain a path: {}", redact(.0))]
    Path(String),
    /// A unix socket without a path.
    #[error("URL must contain the path of a unix socket: {0}")]
    NoSocket(String),
    /// The path of a unix socket has an ASCII control character, which no HTTP header can carry.
    #[error("invalid control character in URL: {0:?}")]
    ControlCharacter(String),
    /// An empty list.
    #[error("no valid URLs given")]
    Empty,
    /// To listen, the host must be an IP address or `localhost`.
    #[error("expected IP in URL for binding ({0})")]
    NotBindable(Url),
}

impl From<UrlError> for String {
    fn from(error: UrlError) -> Self {
        error.to_string()
    }
}

/// How to connect.
#[derive(Clone, Copy, Debug, Eq, Hash, Ord, PartialEq, PartialOrd)]
pub enum Scheme {
    /// Cleartext.
    Http,
    /// TLS.
    Https,
    /// Cleartext over a unix socket.
    Unix,
    /// TLS over a unix socket.
    Unixs,
}

/// An address at which a member listens, or which it advertises to clients and members.
///
/// Displayed as written, since member IDs are hashes of that text. Only the scheme, as in etcd, and
/// IPv6 addresses are normalized, so that equal addresses are equal texts.
#[derive(Clone, Debug, Eq, Hash, Ord, PartialEq, PartialOrd)]
pub struct Url {
    /// How to connect.
    pub scheme: Scheme,
    /// A name, an IPv4 address, an IPv6 address in its brackets, or the path of a unix socket.
    pub host: String,
    /// When listening, 0 lets the system choose a port. Always 0 for a unix socket.
    pub port: u16,
}

/// A URL that can be bound: a unix socket, an IP address, or `localhost`, which is 127.0.0.1.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct ListenUrl {
    /// The URL as given.
    pub url: Url,
    /// What to bind; 127.0.0.1:0 for a unix socket, which only this machine reaches.
    pub address: SocketAddr,
}

impl Url {
    /// Reads a URL.
    ///
    /// # Errors
    /// [`UrlError`].
    pub fn parse(text: &str) -> Result<Self, UrlError> {
        if let Some((scheme, path)) = unix(text) {
            return match path {
                "" => Err(UrlError::NoSocket(text.to_owned())),
                path if path.bytes().any(|byte| byte.is_ascii_control()) => {
                    Err(UrlError::ControlCharacter(text.to_owned()))
                }
                path => Ok(Self { scheme, host: path.to_owned(), port: 0 }),
            };
        }
        let (scheme, rest) = text.split_once("://").unwrap_or(("", text));
        let scheme = match scheme.to_ascii_lowercase().as_str() {
            "http" => Scheme::Http,
            "https" => Scheme::Https,
            _ => return Err(UrlError::Scheme(text.to_owned())),
        };
        let authority_end = rest.find(['/', '?', '#']).unwrap_or(rest.len());
        let (authority, path) = rest.split_at(authority_end);
        let (host, port) =
            split_host_port(authority).ok_or_else(|| UrlError::Address(text.to_owned()))?;
        if !path.is_empty() {
            return Err(UrlError::Path(text.to_owned()));
        }
        let bare = host.trim_start_matches('[').trim_end_matches(']');
        let host = match bare.parse::<Ipv6Addr>() {
            Ok(address) => format!("[{address}]"),
            Err(_) => host.to_owned(),
        };
        Ok(Self { scheme, host, port })
    }

    /// Reads the URLs of one member: sorted as text, each once.
    ///
    /// # Errors
    /// [`UrlError`], also if there is none.
    pub fn parse_all(texts: &[String]) -> Result<Vec<Self>, UrlError> {
        if texts.is_empty() {
            return Err(UrlError::Empty);
        }
        sorted(texts.iter().map(|url| url.trim()))
    }

    /// Reads a comma-separated list: sorted as text, each URL once.
    ///
    /// # Errors
    /// [`UrlError`].
    pub fn parse_list(text: &str) -> Result<Vec<Self>, UrlError> {
        let items = text.split(',').map(str::trim);
        let urls = sorted(items.filter(|item| !item.is_empty()));
        // A comma in a password splits it, and only the whole text can be redacted.
        if urls.is_err() && text.contains('@') {
            return Err(UrlError::Address(text.to_owned()));
        }
        urls
    }

    /// The host name for which the server's certificate must be valid. For a unix socket it is the
    /// name of its file, as in etcd's clients.
    pub fn server_name(&self) -> &str {
        if self.scheme.is_unix() {
            let file = self.host.rsplit('/').next().unwrap_or_default();
            return file.split(':').next().unwrap_or_default();
        }
        self.host.trim_start_matches('[').trim_end_matches(']')
    }

    /// The value of a request's `Host` header.
    pub fn authority(&self) -> String {
        if self.scheme.is_unix() {
            "localhost".to_owned()
        } else {
            format!("{}:{}", self.host, self.port)
        }
    }
}

/// Reads URLs, sorts them by their text as etcd does, and removes duplicates.
fn sorted<'a>(texts: impl Iterator<Item = &'a str>) -> Result<Vec<Url>, UrlError> {
    let mut urls = texts.map(Url::parse).collect::<Result<Vec<_>, _>>()?;
    urls.sort_by_cached_key(Url::to_string);
    urls.dedup();
    Ok(urls)
}

/// Scheme and path of a unix socket's URL: `unix:///absolute`, `unix://relative` or
/// `unix:/absolute`.
fn unix(text: &str) -> Option<(Scheme, &str)> {
    let (scheme, path) = text.split_once(':')?;
    let scheme = match scheme.to_ascii_lowercase().as_str() {
        "unix" => Scheme::Unix,
        "unixs" => Scheme::Unixs,
        _ => return None,
    };
    Some((scheme, path.trim_prefix("//")))
}

/// Host and port; an IPv6 host only in brackets, and no user name.
fn split_host_port(authority: &str) -> Option<(&str, u16)> {
    let (host, port) = authority.rsplit_once(':')?;
    let bare = match host.strip_prefix('[') {
        Some(rest) => rest.strip_suffix(']')?,
        None if host.contains(':') => return None,
        None => host,
    };
    let is_host_char = |c: char| c.is_ascii_alphanumeric() || "-._:%".contains(c);
    // `parse` alone would accept a leading `+`.
    let port_is_digits = port.bytes().all(|byte| byte.is_ascii_digit());
    if !bare.chars().all(is_host_char) || !port_is_digits {
        return None;
    }
    Some((host, port.parse().ok()?))
}

impl fmt::Display for Url {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{}://{}", self.scheme, self.host)?;
        if self.scheme.is_unix() { Ok(()) } else { write!(out, ":{}", self.port) }
    }
}

impl Scheme {
    /// Whether connections use TLS.
    pub fn is_secure(self) -> bool {
        matches!(self, Self::Https | Self::Unixs)
    }

    /// Whether it is a scheme for unix sockets.
    pub fn is_unix(self) -> bool {
        matches!(self, Self::Unix | Self::Unixs)
    }
}

impl fmt::Display for Scheme {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(match self {
            Self::Http => "http",
            Self::Https => "https",
            Self::Unix => "unix",
            Self::Unixs => "unixs",
        })
    }
}

impl ListenUrl {
    /// A URL that this server can bind.
    ///
    /// # Errors
    /// [`UrlError::NotBindable`].
    pub fn from_url(url: Url) -> Result<Self, UrlError> {
        let ip = if url.host == "localhost" || url.scheme.is_unix() {
            IpAddr::V4(Ipv4Addr::LOCALHOST)
        } else {
            let parsed = url.server_name().parse();
            parsed.map_err(|_| UrlError::NotBindable(url.clone()))?
        };
        let address = SocketAddr::new(ip, url.port);
        Ok(Self { url, address })
    }

    /// Whether both URLs are the same port or the same unix socket.
    pub fn is_at(&self, other: &Self) -> bool {
        match (self.url.scheme.is_unix(), other.url.scheme.is_unix()) {
            (true, true) => self.url.host == other.url.host,
            (false, false) => {
                let address = self.address;
                let other = other.address;
                let are_wildcards = address.ip().is_unspecified() && other.ip().is_unspecified();
                // Port 0 never matches, because each bind gets a different port.
                (address.ip() == other.ip() || are_wildcards)
                    && address.port() == other.port()
                    && address.port() != 0
            }
            _ => false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_url_is_scheme_host_and_port() {
        for text in [
            "http://127.0.0.1:2379",
            "https://a.example:1",
            "http://[::1]:0",
            "unix:///run/q.sock",
            "unixs://q.sock:1",
        ] {
            assert_eq!(Url::parse(text).map(|url| url.to_string()), Ok(text.to_owned()));
        }
        for (text, reason) in [
            ("127.0.0.1:2379", "URL scheme must be http, https, unix, or unixs"),
            ("ftp://127.0.0.1:1", "URL scheme must be http, https, unix, or unixs"),
            ("http://127.0.0.1", "URL address does not have the form \"host:port\""),
            ("http://::1:2379", "URL address does not have the form \"host:port\""),
            ("http://[::1:2379", "URL address does not have the form \"host:port\""),
            ("http://a:70000", "URL address does not have the form \"host:port\""),
            ("http://a:+1", "URL address does not have the form \"host:port\""),
            ("http://a:1/x", "URL must not contain a path"),
            ("unix://", "URL must contain the path of a unix socket"),
        ] {
            let error = Url::parse(text).expect_err("refused").to_string();
            assert_eq!(error, format!("{reason}: {text}"));
        }
    }

    #[test]
    fn redact_1_a_url_with_a_login_or_a_query_is_refused_without_showing_it() {
        for (text, error) in [
            ("http://u@a:1", "URL address does not have the form \"host:port\": http://***@a:1"),
            ("http://a:1?q", "URL must not contain a path: http://a:1?***"),
            ("u:s@a:1", "URL scheme must be http, https, unix, or unixs: u:***@a:1"),
        ] {
            assert_eq!(Url::parse(text).unwrap_err().to_string(), error);
        }
        let error = Url::parse_list("http://a:1,http://u:first,second@b:1").unwrap_err();
        assert!(error.to_string().ends_with(": http://a:1,http://***@b:1"), "{error}");
    }

    #[test]
    fn the_path_of_a_socket_has_no_control_characters() {
        let error = Url::parse("unix:///a\nb").expect_err("refused").to_string();
        assert_eq!(error, r#"invalid control character in URL: "unix:///a\nb""#);
    }

    #[test]
    fn schemes_and_ipv6_addresses_are_normalized_and_names_are_not() {
        for (text, normalized) in [
            ("http://[FD00::2]:1", "http://[fd00::2]:1"),
            ("http://[fd00:0:0:0::0002]:1", "http://[fd00::2]:1"),
            ("HTTP://A.example:1", "http://A.example:1"),
            ("Https://127.0.0.1:1", "https://127.0.0.1:1"),
            ("UNIX:///run/Q.sock", "unix:///run/Q.sock"),
        ] {
            assert_eq!(Url::parse(text).unwrap().to_string(), normalized);
        }
    }

    #[test]
    fn a_url_list_is_sorted_and_deduplicated() {
        let urls = Url::parse_list("http://b:1,http://a:20,http://a:3,http://b:1").unwrap();
        let texts: Vec<_> = urls.iter().map(Url::to_string).collect();
        assert_eq!(texts, ["http://a:20", "http://a:3", "http://b:1"]);
    }

    #[test]
    fn a_listen_url_needs_an_ip_address_or_localhost() {
        let bind = |text| ListenUrl::from_url(Url::parse(text).unwrap());
        assert_eq!(bind("http://localhost:7").unwrap().address.to_string(), "127.0.0.1:7");
        assert_eq!(bind("http://[::1]:7").unwrap().address.to_string(), "[::1]:7");
        let error = bind("http://foo.bar:23").expect_err("refused").to_string();
        assert_eq!(error, "expected IP in URL for binding (http://foo.bar:23)");
    }
}
