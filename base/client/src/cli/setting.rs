//! The settings that messages of the client library name, and the flags that set them.

/// A setting as the library's messages name it, and what a program shows instead.
pub type Flag = (&'static str, &'static str);

/// The flags of `quoratectl`. The pair comes before its parts.
const FLAGS: [Flag; 9] = [
    ("`endpoints`", "--endpoints"),
    ("`user`", "--user"),
    ("`token`", "--auth-jwt-token"),
    ("`cacert`", "--cacert"),
    ("`cert` and `key`", "--cert and --key"),
    ("`cert`", "--cert"),
    ("`key`", "--key"),
    ("`max_request_bytes`", "--max-request-bytes"),
    ("`max_response_bytes`", "--max-recv-bytes"),
];

/// Names flags instead of settings in a message of the client library. `overrides` has those that
/// differ from the flags of `quoratectl`.
pub fn with_flags(message: &str, overrides: &[Flag]) -> String {
    let mut message = message.to_owned();
    for (setting, flag) in overrides.iter().chain(&FLAGS) {
        message = message.replace(setting, flag);
    }
    message
}
