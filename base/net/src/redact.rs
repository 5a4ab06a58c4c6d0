//! Removes the secrets that URLs and command lines can contain.
//!
//! Keys, names and paths can look like URLs, so no printer or log filters its finished text.
//!
//! REDACT-1: no message has the user information or the query of a URL. [`crate::Url`] has neither.
//!     Other settings with such a URL are refused ([`has_secret_url`]), or redacted where they are
//!     formatted. So are rejected values, and the messages of libraries.

use std::borrow::Cow;

const MASK: &str = "***";

/// Masks the user information and the query of each URL, and `USER:PASSWORD@` before a host.
pub fn redact(text: &str) -> Cow<'_, str> {
    if !text.contains('@') && !text.contains("://") {
        return text.into();
    }
    let mut pieces = text.split("://");
    let mut out = String::with_capacity(text.len());
    push_text(pieces.next().unwrap_or_default(), &mut out);
    for piece in pieces {
        out.push_str("://");
        let rest = push_url(piece, &mut out);
        push_text(rest, &mut out);
    }
    out.into()
}

/// Whether `value` contains a network URL with user information or a query.
pub fn has_secret_url(value: &str) -> bool {
    value.match_indices("://").any(|(position, separator)| {
        let is_path =
            ["file", "unix", "unixs"].iter().any(|name| value[..position].ends_with(name));
        let url = &value[position + separator.len()..];
        let mut masked = String::new();
        let rest = push_url(url, &mut masked);
        !is_path && masked + rest != url
    })
}

/// As [`redact`] for each argument. Also masks the values of flags that take a password.
pub fn redact_arguments(arguments: impl Iterator<Item = String>) -> Vec<String> {
    let mask = |flag: &str, value: &str| match value.split_once(':') {
        _ if flag.ends_with("-password") => MASK.to_owned(),
        Some((user, _)) if flag.ends_with("-user") => format!("{user}:{MASK}"),
        _ => redact(value).into_owned(),
    };
    // The flag whose value comes next.
    let mut pending = String::new();
    arguments
        .map(|argument| {
            let flag = std::mem::take(&mut pending);
            // A password may itself start with a dash.
            if flag.ends_with("-password") || !argument.starts_with('-') {
                return mask(&flag, &argument);
            }
            match argument.split_once('=') {
                Some((flag, value)) => format!("{flag}={}", mask(flag, value)),
                None => {
                    pending.clone_from(&argument);
                    argument
                }
            }
        })
        .collect()
}

fn ends_url(char: char) -> bool {
    char.is_whitespace() || "\"<>".contains(char)
}

/// Appends the URL at the start of `text`, which follows a scheme. Returns the text after it.
fn push_url<'a>(mut text: &'a str, out: &mut String) -> &'a str {
    let length = |text: &str| text.find(ends_url).unwrap_or(text.len());
    let authority = text[..length(text)].split(['/', '?', '#']).next();
    let authority = authority.unwrap_or_default();
    let host = authority.split(',').next().unwrap_or_default();
    // Skip the colons inside a bracketed IPv6 address.
    let port = host.rsplit(']').next().and_then(|end| end.split_once(':'));
    let is_port = |port: &str| port.trim_end_matches(['.', ':', ';', ')', '\'']).parse::<u16>();
    // What is not a port may be a password with characters that should have been escaped.
    let user_end = match port {
        Some((_, port)) if is_port(port).is_err() => text.lines().next().unwrap_or(text).rfind('@'),
        _ => authority.rfind('@'),
    };
    if let Some(end) = user_end.filter(|end| *end > 0) {
        out.push_str(MASK);
        text = &text[end..];
    }
    let (url, rest) = text.split_at(length(text));
    match url.split_once('?') {
        Some((path, _)) => out.extend([path, "?", MASK]),
        // In a list, an endpoint without a scheme may follow.
        None => match url.find(',') {
            Some(comma) => {
                out.push_str(&url[..comma]);
                return &text[comma..];
            }
            None => out.push_str(url),
        },
    }
    rest
}

/// Appends text outside of URLs.
fn push_text(text: &str, out: &mut String) {
    for word in text.split_inclusive(|char| ends_url(char) || char == ',') {
        // Split at the last `@`, because the password may contain one too.
        let user = word.rsplit_once('@');
        match user.and_then(|(user, host)| Some((user.split_once(':')?.0, host))) {
            Some((name, host)) => out.extend([name, ":", MASK, "@", host]),
            None => out.push_str(word),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn user_information_and_queries_are_masked() {
        for (text, expected) in [
            ("GET http://u:secret@h:1/p failed", "GET http://***@h:1/p failed"),
            ("https://token@h", "https://***@h"),
            ("\"http://u:s/e c?r@e#t@h:1\": invalid", "\"http://***@h:1\": invalid"),
            ("PUT https://h/p?sig=secret&a=b in 1s", "PUT https://h/p?*** in 1s"),
            ("a=http://u:s@h:1,b=http://v:t@i", "a=http://***@h:1,b=http://***@i"),
            ("at u:secret@h:1,v:t@i:2", "at u:***@h:1,v:***@i:2"),
            ("--address=u:secret@h:1", "--address=u:***@h:1"),
        ] {
            assert_eq!(redact(text), expected);
        }
        for text in [
            "http://[::1]:2379/keys/a@b by me@example.com. Why?",
            "http://a:1,http://b:2: refused by me@example.com",
            "unix://@socket and file:///a@b",
            "http://h:port",
        ] {
            assert_eq!(redact(text), text);
        }
    }

    #[test]
    fn only_network_urls_have_secrets() {
        for value in ["https://token@h", "s3://b/p?signature=s", "a,http://h:1,http://u:s@h:1"] {
            assert!(has_secret_url(value), "{value}");
        }
        for value in ["/12:00@prod.db", "file:///a@b?c", "s3://b/12:00@prod", "http://[::1]:1"] {
            assert!(!has_secret_url(value), "{value}");
        }
    }

    #[test]
    fn passwords_in_arguments_are_masked() {
        let line = "q --a-password -s --a-password=s --a-user u:s -a-user=u:s --b=http://u:s@h -c";
        assert_eq!(
            redact_arguments(line.split(' ').map(String::from)).join(" "),
            "q --a-password *** --a-password=*** --a-user u:*** -a-user=u:*** --b=http://***@h -c"
        );
    }
}
