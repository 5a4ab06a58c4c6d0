//! Turns the errors of object stores into messages without credentials.

use std::collections::BTreeMap;
use std::error::Error as _;
use std::io::{self, ErrorKind};
use std::sync::OnceLock;

use quorate_backup::BackupError;

/// Shorter secrets are not searched for in messages, because they would match ordinary words.
const MIN_SECRET_BYTES: usize = 8;

/// How the names of variables with secrets begin, and how they end.
const PROVIDERS: [&str; 3] = ["AWS_", "AZURE_", "GOOGLE_"];
const SECRETS: [&str; 4] = ["_KEY", "_KEY_BASE64", "_SECRET", "_TOKEN"];

const ARCHIVED_HINT: &str = "; the object is archived, so restore it to a readable storage class";

static DEFAULT_VARIABLES: OnceLock<BTreeMap<String, String>> = OnceLock::new();

/// Sets values for the variables that the environment of this process lacks. Only the first call
/// has an effect.
pub fn set_default_variables(variables: BTreeMap<String, String>) {
    let _ = DEFAULT_VARIABLES.set(variables);
}

/// Name and value of all environment variables.
pub(crate) fn environment() -> Vec<(String, String)> {
    let mut variables = DEFAULT_VARIABLES.get().cloned().unwrap_or_default();
    for (name, value) in std::env::vars_os() {
        variables.insert(name.to_string_lossy().into(), value.to_string_lossy().into());
    }
    variables.into_iter().collect()
}

/// Adds the cause, which the text of an HTTP error omits: a refused connection, for example.
pub(crate) fn store_error(error: object_store::Error) -> BackupError {
    let text = error.to_string().replace('\n', " ");
    let cause = std::iter::successors(error.source(), |&error| error.source()).last();
    let text = match cause.map(|cause| cause.to_string().replace('\n', " ")) {
        Some(cause) if !text.contains(&cause) => format!("{text}: {cause}"),
        _ => text,
    };
    let text = without_secrets(&text);
    let hints = [
        ("InvalidObjectState", ARCHIVED_HINT),
        ("BlobArchived", ARCHIVED_HINT),
        (
            "object with invalid path",
            "; rename that object. To restore without a listing, pass the name of the backup's \
             folder with --timeline",
        ),
        ("certificate", "; install CA certificates, or point SSL_CERT_FILE to a CA bundle"),
        (
            "x-amz-checksum",
            "; if the store does not support checksums, set AWS_CHECKSUM_ALGORITHM=disabled",
        ),
        (
            "scheme is not allowed",
            "; without TLS, set AWS_ALLOW_HTTP=true or AZURE_ALLOW_HTTP=true",
        ),
    ];
    let hint = hints.into_iter().find(|(cause, _)| text.contains(cause));
    let text = text + hint.map_or("", |(_, hint)| hint);
    if is_refusal(&error) { BackupError::Refused(text) } else { BackupError::Store(text) }
}

/// Whether the same request would fail again, until an operator changes something.
fn is_refusal(error: &object_store::Error) -> bool {
    let mut causes = std::iter::successors(error.source(), |&error| error.source());
    let is_denied_locally = causes.any(|cause| {
        cause.downcast_ref::<io::Error>().map(io::Error::kind) == Some(ErrorKind::PermissionDenied)
    });
    is_denied_locally
        || matches!(error, object_store::Error::InvalidPath { .. })
        || has_refusing_status(&error.to_string())
}

/// The library has no public type with the status, so this looks at its message.
fn has_refusing_status(message: &str) -> bool {
    // A disabled KMS key causes 400, and an archived blob 409.
    let statuses = ["400", "403", "409"];
    // S3 sends these transient errors with the same statuses.
    let transient_codes = [
        "ExpiredToken",
        "OperationAborted",
        "RequestTimeTooSkewed",
        "RequestTimeout",
        "TokenRefreshRequired",
    ];
    statuses.iter().any(|status| message.contains(&format!("status code: {status} ")))
        && !transient_codes.iter().any(|code| message.contains(&format!("<Code>{code}</Code>")))
}

/// Removes credentials from a message of the library, which may include the store's response.
pub(crate) fn without_secrets(message: &str) -> String {
    remove_secrets(message, &environment())
}

fn remove_secrets(message: &str, variables: &[(String, String)]) -> String {
    // The other elements of an error document repeat the request, with its session token.
    let mut message = match message.split_once("<Error") {
        Some((before, document)) => {
            let before = before.split("<?xml").next().unwrap_or_default();
            let element = |name: &str| {
                let (_, rest) = document.split_once(&format!("<{name}>"))?;
                rest.split('<').next()
            };
            let elements: Vec<_> = ["Code", "Message"].into_iter().filter_map(element).collect();
            format!("{before}{}", elements.join(": "))
        }
        None => message.to_owned(),
    };
    for (name, value) in variables {
        let is_secret = PROVIDERS.iter().any(|start| name.starts_with(start))
            && SECRETS.iter().any(|end| name.ends_with(end));
        if is_secret && value.len() >= MIN_SECRET_BYTES {
            message = message.replace(value, "***");
        }
    }
    quorate_net::redact(&message).into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_transient_error_is_no_refusal_despite_its_status() {
        for (status, code, is_refusal) in [
            ("403 Forbidden", "InvalidObjectState", true),
            ("403 Forbidden", "RequestTimeTooSkewed", false),
            ("400 Bad Request", "ExpiredToken", false),
            ("503 Service Unavailable", "SlowDown", false),
        ] {
            let message = format!("status code: {status}: <Error><Code>{code}</Code></Error>");
            assert_eq!(has_refusing_status(&message), is_refusal, "{message}");
        }
    }

    #[test]
    fn messages_lose_credentials_and_echoed_requests() {
        let variables = [("AWS_SESSION_TOKEN".into(), "hunter22".into())];
        let message = "400: <?xml?><Error><Code>ExpiredToken</Code><Message>hunter22 is old\
                       </Message><Token-0>from the role</Token-0></Error>";
        let cleaned = remove_secrets(message, &variables);
        assert_eq!(cleaned, "400: ExpiredToken: *** is old");
    }

    #[test]
    fn redact_1_messages_lose_the_logins_and_queries_of_urls() {
        let message = "PUT https://h/p?sig=hunter22 through http://ann:hunter22@proxy:1";
        assert_eq!(remove_secrets(message, &[]), "PUT https://h/p?*** through http://***@proxy:1");
    }
}
