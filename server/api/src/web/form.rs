//! Query strings and form bodies, parsed by the rules of Go's `net/url` and `mime`.
//!
//! Values are bytes, because v2 stores values that are not UTF-8 too.

use quorate_net::memory::Refusal;

use super::path::unescape;

/// Maximum number of parameters of a request, and of a media type. Each is compared with the
/// others, or with all known names.
const MAX_PARAMETERS: usize = 100;

/// Names and values in order of precedence: first those of the body, then those of the query.
#[derive(Debug, Default, PartialEq)]
pub(crate) struct Form(Vec<(Vec<u8>, Vec<u8>)>);

/// An error in a form. The texts are Go's, and clients receive them as the cause.
#[derive(Debug, PartialEq, thiserror::Error)]
pub(crate) enum FormError {
    #[error("invalid URL escape {}", quote(.0))]
    Escape(Vec<u8>),
    #[error("invalid semicolon separator in query")]
    Semicolon,
    #[error("http: POST too large")]
    TooLarge,
    #[error("too many parameters: send at most {MAX_PARAMETERS}")]
    TooManyParameters,
    #[error("mime: {0}")]
    MediaType(&'static str),
    #[error("unexpected EOF")]
    Truncated,
    #[error("{0}")]
    Late(String),
    #[error(transparent)]
    NoMemory(#[from] Refusal),
    #[error(
        "the body was not understood, so nothing was changed: pass parameters in the URL, or in \
         a PUT or POST body as application/x-www-form-urlencoded"
    )]
    NotUnderstood,
}

impl Form {
    /// Returns all names and values.
    pub(crate) fn pairs(&self) -> &[(Vec<u8>, Vec<u8>)] {
        &self.0
    }

    /// Returns the first value of `name`.
    pub(crate) fn get(&self, name: &str) -> Option<&[u8]> {
        self.all(name).next()
    }

    /// Returns all values of `name`.
    pub(crate) fn all(&self, name: &str) -> impl Iterator<Item = &[u8]> {
        let matching = self.0.iter().filter(move |(key, _)| key == name.as_bytes());
        matching.map(|(_, value)| &value[..])
    }

    /// Whether `value` is one of the values of `name`.
    pub(crate) fn has(&self, name: &str, value: &str) -> bool {
        self.all(name).any(|one| one == value.as_bytes())
    }

    /// Takes the first value of `name`.
    pub(crate) fn take(&mut self, name: &str) -> Vec<u8> {
        let found = self.0.iter_mut().find(|(key, _)| key == name.as_bytes());
        found.map(|(_, value)| std::mem::take(value)).unwrap_or_default()
    }

    /// Adds the pairs in `text`. Valid pairs are added even if others are not.
    ///
    /// # Errors
    /// The first invalid escape, or a semicolon, which takes precedence; too many parameters.
    pub(crate) fn add(&mut self, text: &[u8]) -> Result<(), FormError> {
        let mut failure = None;
        for pair in text.split(|&byte| byte == b'&').filter(|pair| !pair.is_empty()) {
            if self.0.len() == MAX_PARAMETERS {
                return Err(FormError::TooManyParameters);
            }
            if pair.contains(&b';') {
                failure = Some(FormError::Semicolon);
                continue;
            }
            let equals = pair.iter().position(|&byte| byte == b'=').unwrap_or(pair.len());
            let value = pair.get(equals + 1..).unwrap_or_default();
            match (unescape(&pair[..equals], true), unescape(value, true)) {
                (Ok(name), Ok(value)) => self.0.push((name, value)),
                (Err(error), _) | (_, Err(error)) => {
                    failure.get_or_insert(FormError::Escape(error.0));
                }
            }
        }
        failure.map_or(Ok(()), Err)
    }
}

/// Returns the media type of a Content-Type in lower case, and whether its parameters are valid.
pub(crate) fn media_type(header: &str) -> (String, Result<(), FormError>) {
    let base = header.split(';').next().unwrap_or_default();
    let kind = base.trim().to_ascii_lowercase();
    let invalid = |reason| (String::new(), Err(FormError::MediaType(reason)));
    let (first, rest) = token(&kind);
    if first.is_empty() {
        return invalid("no media type");
    }
    if !rest.is_empty() {
        let Some(rest) = rest.strip_prefix('/') else {
            return invalid("expected slash after first token");
        };
        let (second, rest) = token(rest);
        if second.is_empty() {
            return invalid("expected token after slash");
        }
        if !rest.is_empty() {
            return invalid("unexpected content after media subtype");
        }
    }
    // Like Go, return the media type despite an invalid parameter, but not despite a duplicate.
    match parameters(&header[base.len()..]) {
        Err(reason @ "duplicate parameter name") => invalid(reason),
        checked => (kind, checked.map_err(FormError::MediaType)),
    }
}

/// Checks a list of `; name=value`. A semicolon at the end is allowed.
fn parameters(text: &str) -> Result<(), &'static str> {
    let mut rest = text.trim_start();
    let mut names = Vec::new();
    while !rest.is_empty() {
        let Some((name, after)) = parameter(rest) else {
            return if rest.trim() == ";" { Ok(()) } else { Err("invalid media parameter") };
        };
        if names.len() == MAX_PARAMETERS {
            return Err("too many media parameters");
        }
        if names.contains(&name) {
            return Err("duplicate parameter name");
        }
        names.push(name);
        rest = after.trim_start();
    }
    Ok(())
}

fn parameter(text: &str) -> Option<(String, &str)> {
    let (name, rest) = token(text.strip_prefix(';')?.trim_start());
    let rest = rest.trim_start().strip_prefix('=')?.trim_start();
    if name.is_empty() {
        return None;
    }
    let after = if let Some(quoted) = rest.strip_prefix('"') {
        after_quoted(quoted)?
    } else {
        let (value, after) = token(rest);
        if value.is_empty() {
            return None;
        }
        after
    };
    Some((name.to_ascii_lowercase(), after))
}

fn after_quoted(text: &str) -> Option<&str> {
    let mut escaped = false;
    for (at, c) in text.char_indices() {
        match c {
            _ if escaped => escaped = false,
            '"' => return Some(&text[at + 1..]),
            '\\' => escaped = true,
            '\r' | '\n' => return None,
            _ => {}
        }
    }
    None
}

fn token(text: &str) -> (&str, &str) {
    let special = |c: char| !c.is_ascii_graphic() || "()<>@,;:\\\"/[]?=".contains(c);
    text.split_at(text.find(special).unwrap_or(text.len()))
}

/// Formats the bytes of an invalid escape like Go's `%q`.
fn quote(bytes: &[u8]) -> String {
    format!("\"{}\"", bytes.escape_ascii().to_string().replace("\\'", "'"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn form(text: &str) -> (Form, Result<(), FormError>) {
        let mut form = Form::default();
        let result = form.add(text.as_bytes());
        (form, result)
    }

    #[test]
    fn first_duplicate_wins_and_plus_is_a_space() {
        let (form, result) = form("a=1&a=2&b=x+y%2B&c&=n");
        assert_eq!(result, Ok(()));
        assert_eq!(form.get("a"), Some(b"1".as_slice()));
        assert_eq!(form.get("b"), Some(b"x y+".as_slice()));
        assert_eq!(form.get("c"), Some(b"".as_slice()));
        assert_eq!(form.get("d"), None);
    }

    #[test]
    fn a_semicolon_outranks_a_bad_escape() {
        assert_eq!(form("v=%zz").1, Err(FormError::Escape(b"%zz".to_vec())));
        assert_eq!(form("v=%zz&w=a;b").1, Err(FormError::Semicolon));
        assert_eq!(FormError::Escape(b"%z".to_vec()).to_string(), "invalid URL escape \"%z\"");
    }

    #[test]
    fn media_types_are_validated_as_in_go() {
        let ok = |text: &str| matches!(media_type(text), (_, Ok(())));
        assert_eq!(media_type("A/B; charset=\"u\\\"8\" ; x=y;").0, "a/b");
        assert!(ok("a/b;") && ok("a") && ok("a/b; c=d") && ok("a/b; c=\"\""));
        for bad in ["a/b; =", "a/b; c", "a/b; c=", "a/b c", "/b", "a/", "", "a/b; c=d; C=e"] {
            assert!(!ok(bad), "{bad}");
        }
    }

    #[test]
    fn the_number_of_parameters_is_limited() {
        let list = |count, separator| {
            (0..count).map(|number| format!("{separator}p{number}=1")).collect::<String>()
        };
        assert_eq!(form(&list(MAX_PARAMETERS, '&')).1, Ok(()));
        assert_eq!(media_type(&format!("a/b{}", list(MAX_PARAMETERS, ';'))).1, Ok(()));
        let (parsed, result) = form(&list(100 * MAX_PARAMETERS, '&'));
        assert_eq!(result, Err(FormError::TooManyParameters));
        assert_eq!(parsed.pairs().len(), MAX_PARAMETERS);
        let (_, result) = media_type(&format!("a/b{}", list(100 * MAX_PARAMETERS, ';')));
        assert_eq!(result, Err(FormError::MediaType("too many media parameters")));
    }
}
