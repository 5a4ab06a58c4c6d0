//! The settings that messages of the client library name, and the flags that set them.

/// A setting of the client that a message tells the user to change.
#[derive(Clone, Copy, Debug)]
pub enum Setting {
    /// The URLs of the members.
    Endpoints,
    /// The user's name.
    User,
    /// The token that replaces a login.
    Token,
    /// The tenant in which the operator acts.
    Tenant,
    /// The file of trusted CA certificates.
    Cacert,
    /// The client certificate together with its key.
    Identity,
    /// The file of the client certificate.
    Cert,
    /// The file of its key.
    Key,
    /// The length limit of a request.
    MaxRequestBytes,
    /// The length limit of a response.
    MaxResponseBytes,
}

/// How the library names each setting. The pair comes before its parts.
const FIELDS: [(&str, Setting); 10] = [
    ("`endpoints`", Setting::Endpoints),
    ("`user`", Setting::User),
    ("`token`", Setting::Token),
    ("`tenant`", Setting::Tenant),
    ("`cacert`", Setting::Cacert),
    ("`cert` and `key`", Setting::Identity),
    ("`cert`", Setting::Cert),
    ("`key`", Setting::Key),
    ("`max_request_bytes`", Setting::MaxRequestBytes),
    ("`max_response_bytes`", Setting::MaxResponseBytes),
];

impl Setting {
    /// Its flag in `quoratectl` and `quorate-fleet`.
    pub fn flag(self) -> &'static str {
        match self {
            Self::Endpoints => "--endpoints",
            Self::User => "--user",
            Self::Token => "--auth-jwt-token",
            Self::Tenant => "--tenant",
            Self::Cacert => "--cacert",
            Self::Identity => "--cert and --key",
            Self::Cert => "--cert",
            Self::Key => "--key",
            Self::MaxRequestBytes => "--max-request-bytes",
            Self::MaxResponseBytes => "--max-recv-bytes",
        }
    }
}

/// Names a program's flags instead of settings in a message of the client library.
pub fn with_flags(message: &str, flag: impl Fn(Setting) -> &'static str) -> String {
    let replace = |text: String, (field, setting)| text.replace(field, flag(setting));
    FIELDS.into_iter().fold(message.to_owned(), replace)
}
