//! Parameters of a keys request, checked in etcd's order. The first error is returned.
//!
//! All are checked for every method, even where they have no effect. A write is refused if it has a
//! condition that would be ignored.
//!
//! Source: docs/spec/v2-api.md §1.5.

use http::Method;

use super::error::{Code, Error};
use crate::web::form::Form;

const NAMES: [&str; 15] = [
    "value",
    "prevValue",
    "prevIndex",
    "prevExist",
    "waitIndex",
    "recursive",
    "sorted",
    "wait",
    "dir",
    "quorum",
    "stream",
    "noValueOnSuccess",
    "ttl",
    "refresh",
    "revision",
];
/// Longer names are not checked for misspellings.
const MISSPELT_BYTES: usize = 24;

/// Parameters of a keys request, without its path.
#[derive(Debug, Default, PartialEq)]
pub(super) struct Params {
    pub(super) value: Vec<u8>,
    /// Not empty.
    pub(super) prev_value: Option<Vec<u8>>,
    /// 0 means no condition.
    pub(super) prev_index: u64,
    pub(super) prev_exist: Option<bool>,
    /// 0 means from now on.
    pub(super) wait_index: u64,
    pub(super) recursive: bool,
    pub(super) sorted: bool,
    pub(super) wait: bool,
    pub(super) dir: bool,
    pub(super) quorum: bool,
    pub(super) stream: bool,
    pub(super) no_value_on_success: bool,
    pub(super) ttl_s: Option<u64>,
    pub(super) refresh: bool,
    /// Revision to read; 0 means the latest. Not in etcd (one-store.md M14).
    pub(super) revision: u64,
}

impl Params {
    /// Reads and checks all parameters.
    pub(super) fn parse(mut form: Form, method: &Method) -> Result<Self, Error> {
        // The order of the fields is that of the checks.
        let mut params = Self {
            prev_index: index(&form, "prevIndex")?,
            wait_index: index(&form, "waitIndex")?,
            recursive: quoted_flag(&form, "recursive")?,
            sorted: quoted_flag(&form, "sorted")?,
            wait: quoted_flag(&form, "wait")?,
            dir: quoted_flag(&form, "dir")?,
            quorum: quoted_flag(&form, "quorum")?,
            stream: quoted_flag(&form, "stream")?,
            ..Self::default()
        };
        if params.wait && method != Method::GET {
            return Err(invalid_field("\"wait\" can only be used with GET requests"));
        }
        if form.get("prevValue").is_some_and(<[u8]>::is_empty) {
            let cause = "\"prevValue\" cannot be empty";
            return Err(Error::of_request(Code::PrevValueRequired, cause));
        }
        params.no_value_on_success = quoted_flag(&form, "noValueOnSuccess")?;
        params.ttl_s = ttl(&form)?;
        // etcd's errors do not quote the names of these two parameters.
        let unquoted_flag = |name| {
            let found = flag(&form, name);
            found.map_err(|NotABool| invalid_field(format!("invalid value for {name}")))
        };
        params.prev_exist = unquoted_flag("prevExist")?;
        params.refresh = unquoted_flag("refresh")?.unwrap_or(false);
        if params.refresh && form.get("value").is_some_and(|value| !value.is_empty()) {
            let cause = "A value was provided on a refresh";
            return Err(Error::of_request(Code::RefreshValue, cause));
        }
        if params.refresh && params.ttl_s.is_none() {
            let cause = "No TTL value set";
            return Err(Error::of_request(Code::RefreshTtlRequired, cause));
        }
        params.revision = index(&form, "revision")?;
        if params.wait && params.revision != 0 {
            return Err(invalid_field("\"revision\" cannot be used with \"wait\""));
        }
        refuse_ignored(&form, method, &params)?;
        // Move the values out last, since the checks above still read them.
        params.prev_value = Some(form.take("prevValue")).filter(|value| !value.is_empty());
        params.value = form.take("value");
        Ok(params)
    }
}

/// Refuses a write with a condition that would be ignored, or with a misspelt parameter.
fn refuse_ignored(form: &Form, method: &Method, params: &Params) -> Result<(), Error> {
    let ignored = match *method {
        Method::PUT => None,
        Method::POST if form.get("prevValue").is_some() => Some("\"prevValue\""),
        Method::POST if params.prev_index > 0 => Some("\"prevIndex\""),
        Method::POST if params.prev_exist == Some(true) => Some("\"prevExist=true\""),
        Method::DELETE if params.prev_exist == Some(false) => Some("\"prevExist=false\""),
        Method::POST | Method::DELETE => None,
        _ => return Ok(()),
    };
    if let Some(ignored) = ignored {
        return Err(invalid_field(format!("{ignored} cannot be used with {method}")));
    }
    for (name, _) in form.pairs() {
        if let Some(meant) = misspelt(name) {
            let name = String::from_utf8_lossy(name);
            let cause = format!("unknown parameter \"{name}\": did you mean \"{meant}\"?");
            return Err(invalid_field(cause));
        }
    }
    Ok(())
}

fn is_known(name: &[u8]) -> bool {
    NAMES.iter().any(|known| known.as_bytes() == name)
}

/// Returns the known parameter that is closest to an unknown name, if it is close enough.
fn misspelt(name: &[u8]) -> Option<&'static str> {
    if is_known(name) || name.len() > MISSPELT_BYTES {
        return None;
    }
    let name = std::str::from_utf8(name).ok()?.to_ascii_lowercase();
    let distance = |known: &str| strsim::osa_distance(&name, &known.to_ascii_lowercase());
    let nearest = NAMES.into_iter().min_by_key(|known| distance(known))?;
    // Allow one typo per four characters. Any unknown `prev…` is rejected, because ignoring it
    // would turn a conditional write into an unconditional one.
    let is_near = distance(nearest) <= nearest.len() / 4 || name.starts_with("prev");
    is_near.then_some(nearest)
}

/// Whether a body is meant as a form. `{"value":1}` and `value=AT&T` can be parsed as forms too,
/// but are refused. As in etcd, unknown parameters with a value are ignored.
pub(super) fn is_form(body: &Form) -> bool {
    let is_word = |name: &[u8]| {
        let in_word = |byte: &u8| byte.is_ascii_alphanumeric() || b"_-.".contains(byte);
        name.iter().all(in_word)
    };
    let is_ignored = |name: &[u8], value: &[u8]| is_word(name) && !value.is_empty();
    let mut pairs = body.pairs().iter();
    body.pairs().iter().any(|(name, _)| is_known(name))
        && pairs.all(|(name, value)| is_known(name) || is_ignored(name, value))
}

struct NotABool;

fn invalid_field(cause: impl Into<Vec<u8>>) -> Error {
    Error::of_request(Code::InvalidField, cause)
}

fn index(form: &Form, name: &str) -> Result<u64, Error> {
    let not_a_number = || Error::of_request(Code::IndexNotANumber, invalid(name));
    form.get(name).map_or(Ok(0), |text| number(text).ok_or_else(not_a_number))
}

fn ttl(form: &Form) -> Result<Option<u64>, Error> {
    let not_a_number = || Error::of_request(Code::TtlNotANumber, invalid("ttl"));
    // An empty `ttl=` is valid: clients send it to remove a TTL.
    let given = form.get("ttl").filter(|text| !text.is_empty());
    given.map(|text| number(text).ok_or_else(not_a_number)).transpose()
}

fn quoted_flag(form: &Form, name: &str) -> Result<bool, Error> {
    let found = flag(form, name).map_err(|NotABool| invalid_field(invalid(name)))?;
    Ok(found.unwrap_or(false))
}

fn invalid(name: &str) -> String {
    format!("invalid value for \"{name}\"")
}

/// Parses a boolean like Go's `strconv.ParseBool`.
fn flag(form: &Form, name: &str) -> Result<Option<bool>, NotABool> {
    form.get(name).map_or(Ok(None), |text| match text {
        b"1" | b"t" | b"T" | b"true" | b"TRUE" | b"True" => Ok(Some(true)),
        b"0" | b"f" | b"F" | b"false" | b"FALSE" | b"False" => Ok(Some(false)),
        _ => Err(NotABool),
    })
}

/// Parses a 64-bit number that consists only of decimal digits.
pub(super) fn number(text: &[u8]) -> Option<u64> {
    if !text.iter().all(u8::is_ascii_digit) {
        return None;
    }
    str::from_utf8(text).ok()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(text: &str) -> Result<Params, String> {
        let mut form = Form::default();
        form.add(text.as_bytes()).unwrap();
        Params::parse(form, &Method::GET)
            .map_err(|error| format!("{} {}", error.code as u16, error.cause.escape_ascii()))
    }

    /// Each query also contains all later mistakes, so that the test fails if the order of the
    /// checks changes.
    #[test]
    fn first_invalid_parameter_is_reported() {
        let mistakes = [
            ("prevIndex=", "203", "invalid value for \\\"prevIndex\\\""),
            ("waitIndex=-1", "203", "invalid value for \\\"waitIndex\\\""),
            ("recursive=tRUE", "209", "invalid value for \\\"recursive\\\""),
            ("sorted", "209", "invalid value for \\\"sorted\\\""),
            ("wait=2", "209", "invalid value for \\\"wait\\\""),
            ("dir=yes", "209", "invalid value for \\\"dir\\\""),
            ("quorum=", "209", "invalid value for \\\"quorum\\\""),
            ("stream=", "209", "invalid value for \\\"stream\\\""),
            ("prevValue=", "201", "\\\"prevValue\\\" cannot be empty"),
            ("noValueOnSuccess=", "209", "invalid value for \\\"noValueOnSuccess\\\""),
            ("ttl=+5", "202", "invalid value for \\\"ttl\\\""),
            ("prevExist=", "209", "invalid value for prevExist"),
            ("refresh=", "209", "invalid value for refresh"),
            ("revision=x", "203", "invalid value for \\\"revision\\\""),
        ];
        for at in 0..mistakes.len() {
            let query: Vec<&str> = mistakes[at..].iter().map(|(text, ..)| *text).collect();
            let (_, code, cause) = mistakes[at];
            assert_eq!(parse(&query.join("&")), Err(format!("{code} {cause}")));
        }
    }

    #[test]
    fn a_refresh_has_a_ttl_and_no_value() {
        let error = |text: &str| parse(text).unwrap_err();
        assert_eq!(error("refresh=1&value=v"), "211 A value was provided on a refresh");
        assert_eq!(error("refresh=1&ttl="), "212 No TTL value set");
        assert!(parse("refresh=1&ttl=5&value=").is_ok_and(|params| params.refresh));
        assert!(parse("refresh=0&value=v").is_ok_and(|params| !params.refresh));
    }

    #[test]
    fn wait_is_for_get_and_excludes_a_revision() {
        let mut form = Form::default();
        form.add(b"wait=1&prevValue=").unwrap();
        let error = Params::parse(form, &Method::PUT).unwrap_err();
        assert_eq!(error.cause, b"\"wait\" can only be used with GET requests");
        assert!(parse("wait=1&revision=3").is_err());
        assert!(parse("wait=1&revision=0").is_ok());
    }

    #[test]
    fn a_write_with_a_condition_that_is_not_read_is_refused() {
        let cause = |method: &Method, text: &str| {
            let mut form = Form::default();
            form.add(text.as_bytes()).unwrap();
            let refused = Params::parse(form, method).err()?;
            Some(refused.cause.escape_ascii().to_string().replace('\\', ""))
        };
        for (text, meant) in [
            ("prevExists=true", "prevExist"),
            ("PrevIndex=3", "prevIndex"),
            ("prev_value=a", "prevValue"),
            ("previousValue=a", "prevValue"),
            ("refesh=true&ttl=5", "refresh"),
            ("TTL=5", "ttl"),
        ] {
            for method in [Method::PUT, Method::POST, Method::DELETE] {
                let refused = cause(&method, text).unwrap_or_default();
                assert!(refused.ends_with(&format!("did you mean \"{meant}\"?")), "{refused}");
            }
            assert_eq!(cause(&Method::GET, text), None);
        }
        for text in ["nosuchparam=1", "consistent=true", "timeout=5", "_=17", "pretty"] {
            assert_eq!(cause(&Method::PUT, text), None, "{text}");
        }
        for (method, text) in [
            (Method::POST, "prevValue=a"),
            (Method::POST, "prevIndex=7"),
            (Method::POST, "prevExist=true"),
            (Method::DELETE, "prevExist=false"),
        ] {
            assert!(cause(&method, text).unwrap().contains("cannot be used with"));
        }
        assert_eq!(cause(&Method::POST, "prevExist=false&prevIndex=0"), None);
        assert_eq!(cause(&Method::DELETE, "prevExist=true&prevIndex=7"), None);
    }

    #[test]
    fn numbers_have_64_bits() {
        assert_eq!(parse("ttl=18446744073709551615").unwrap().ttl_s, Some(u64::MAX));
        assert!(parse("ttl=18446744073709551616").is_err());
        assert_eq!(parse("prevIndex=007").unwrap().prev_index, 7);
    }
}
