//! The syntax of values. Error texts are those of Go and etcd.

use std::path::PathBuf;
use std::thread::available_parallelism;
use std::time::Duration;

use http::Uri;
use jsonwebtoken::Algorithm;
use quorate_net::tls::TlsVersion;
use quorate_proto::duration;
use tracing::Level;

use super::error::{SettingError, invalid};
use super::{JwtKeys, TokenKind};

/// The largest `--client-threads`.
const MAX_CLIENT_THREADS: usize = 1024;
const DEFAULT_JWT_TTL: Duration = Duration::from_secs(300);
/// Go's error for an invalid number or boolean.
const PARSE_ERROR: &str = "parse error";

pub(super) fn boolean(value: &str) -> Result<bool, SettingError> {
    match value.to_ascii_lowercase().as_str() {
        "1" | "t" | "true" => Ok(true),
        "0" | "f" | "false" => Ok(false),
        _ => invalid(format!("{PARSE_ERROR}: must be true or false")),
    }
}

/// Reads an integer in the syntax of Go and YAML: `8_000`, `0x1f40`, `0o17500`, `017500`, `0b11`,
/// or `8e+03`, as Helm writes large numbers.
pub(super) fn integer<T: TryFrom<i128>>(text: &str) -> Result<T, SettingError> {
    let text = text.replace('_', "");
    let (sign, digits) = match text.strip_prefix('-') {
        Some(digits) => (-1, digits),
        None => (1, text.trim_prefix('+')),
    };
    // Rust's parsers accept a sign too, which would let `--1` and `-+1` through.
    if !digits.starts_with(|c: char| c.is_ascii_digit()) {
        return invalid(PARSE_ERROR);
    }
    let (radix, unsigned) = match digits.to_ascii_lowercase().as_bytes() {
        [b'0', b'x', ..] => (16, &digits[2..]),
        [b'0', b'o', ..] => (8, &digits[2..]),
        [b'0', b'b', ..] => (2, &digits[2..]),
        [b'0', _, ..] => (8, &digits[1..]),
        _ => (10, digits),
    };
    let magnitude = match u64::from_str_radix(unsigned, radix) {
        Ok(unsigned) => Some(i128::from(unsigned)),
        // Rust prints a float without an exponent, so the text parses as an integer only if the
        // float is integral.
        Err(_) => digits.parse::<f64>().ok().and_then(|float| float.to_string().parse().ok()),
    };

    let number = magnitude.and_then(|magnitude| T::try_from(sign * magnitude).ok());
    number.map_or_else(|| invalid(PARSE_ERROR), Ok)
}

/// The items of a comma-separated list. An empty text is an empty list.
pub(super) fn list<T: FromIterator<String>>(value: &str) -> T {
    let items = value.split(',').map(str::trim).filter(|item| !item.is_empty());
    items.map(str::to_owned).collect()
}

/// Checks the URL of a discovery token. It is not normalised, since ids are derived from it.
pub(super) fn discovery_url(text: &str) -> Result<(), SettingError> {
    let is_valid = text.parse::<Uri>().is_ok_and(|uri| {
        let has_scheme = matches!(uri.scheme_str(), Some("http" | "https"));
        has_scheme && uri.query().is_none() && !uri.path().trim_matches('/').is_empty()
    });
    if is_valid || text.is_empty() {
        Ok(())
    } else {
        invalid(format!(
            "discovery: invalid URL {text:?}: it must have the form http://HOST:PORT/PATH/TOKEN"
        ))
    }
}

/// Reads `--auth-token`.
pub(super) fn tokens(text: &str) -> Result<TokenKind, SettingError> {
    let mut parts = text.split(',');
    let kind = parts.next().unwrap_or_default().to_ascii_lowercase();
    if kind != "jwt" {
        return match (kind.as_str(), parts.next()) {
            ("", None) => Ok(TokenKind::None),
            ("simple", None) => Ok(TokenKind::Simple),
            _ => invalid("invalid auth options: must be simple, or jwt with its options"),
        };
    }
    let mut method = None;
    let mut public = None;
    let mut private = None;
    let mut ttl = DEFAULT_JWT_TTL;
    for option in parts {
        let (name, value) = option.split_once('=').unwrap_or((option, ""));
        match name {
            "sign-method" => method = Some(sign_method(value)?),
            "pub-key" => public = Some(PathBuf::from(value)),
            "priv-key" => private = Some(PathBuf::from(value)),
            "ttl" => ttl = duration::parse(value)?,
            _ => {
                return invalid(format!(
                    "invalid auth options: jwt has no option {name:?}; expected sign-method, \
                     pub-key, priv-key or ttl"
                ));
            }
        }
    }
    let Some(method) = method else {
        return invalid("invalid auth options: jwt needs sign-method");
    };
    let is_secret = matches!(method, Algorithm::HS256 | Algorithm::HS384 | Algorithm::HS512);
    match (&public, &private) {
        // HMAC has no public key: the same secret signs and verifies.
        (_, None) if is_secret => {
            invalid("missing key data: priv-key must be the file with the secret")
        }
        (None, None) => invalid("missing key data: jwt needs pub-key, priv-key or both"),
        _ => Ok(TokenKind::Jwt(JwtKeys { method, public, private, ttl })),
    }
}

fn sign_method(name: &str) -> Result<Algorithm, SettingError> {
    name.to_ascii_uppercase().replace("EDDSA", "EdDSA").parse().or_else(|_| {
        invalid(format!(
            "invalid auth options: unknown sign-method {name:?}; expected HS, RS and PS with 256, \
             384 or 512, ES256, ES384 and EdDSA"
        ))
    })
}

/// Reads a TLS version. `None` for an empty text.
pub(super) fn tls_version(word: &str) -> Result<Option<TlsVersion>, SettingError> {
    match word.to_ascii_uppercase().as_str() {
        "" => Ok(None),
        "TLS1.2" => Ok(Some(TlsVersion::Tls12)),
        "TLS1.3" => Ok(Some(TlsVersion::Tls13)),
        _ => invalid(format!("unexpected TLS version {word:?} (must be one of: TLS1.2, TLS1.3)")),
    }
}

/// Reads etcd's name of a level, ignoring case. An empty text is `info`.
pub(super) fn log_level(word: &str) -> Result<Level, SettingError> {
    match word.to_ascii_lowercase().as_str() {
        "debug" => Ok(Level::DEBUG),
        "info" | "" => Ok(Level::INFO),
        "warn" => Ok(Level::WARN),
        "error" | "dpanic" | "panic" | "fatal" => Ok(Level::ERROR),
        _ => invalid(format!("unknown level {word:?} (must be one of: debug, info, warn, error)")),
    }
}

/// Reads `--client-threads`.
pub(super) fn client_threads(text: &str) -> Result<usize, SettingError> {
    if text.eq_ignore_ascii_case("auto") {
        let cores = available_parallelism().map_or(1, usize::from);
        // On two cores, a put would take a third more CPU time: docs/decisions/003-runtime.md.
        return Ok(if cores <= 2 { 0 } else { cores - 1 });
    }
    match text.parse() {
        Ok(threads @ ..=MAX_CLIENT_THREADS) => Ok(threads),
        _ => invalid(format!("must be auto or a number up to {MAX_CLIENT_THREADS}")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_discovery_url_has_a_token() {
        for good in ["http://d:2379/v2/keys/x", "HTTPS://discovery.etcd.io/abc/"] {
            assert_eq!(discovery_url(good), Ok(()));
        }
        for bad in ["http://d", "http://d/", "d/x", "ftp://d/x", "http://d/x?y"] {
            assert!(discovery_url(bad).is_err(), "{bad}");
        }
    }
}
