use std::fmt;
use std::path::PathBuf;

/// How a member uses TLS.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Settings {
    /// For client URLs and metrics URLs.
    pub clients: Transport,
    /// For peer URLs, and for connections to other members.
    pub peers: Transport,
    /// Cipher suites of TLS 1.2 by their IANA names, the preferred first; empty for all.
    pub cipher_suites: Vec<String>,
    /// The oldest allowed version.
    pub min_version: TlsVersion,
    /// The newest allowed version.
    pub max_version: TlsVersion,
    /// Validity of a self-signed certificate, in years of 365 days; not zero if one may be created.
    pub self_signed_years: u64,
    /// File with the secrets by which members authenticate each other, one on each line.
    pub join_secret_file: Option<PathBuf>,
}

/// TLS for a port; that for peers is also used to connect to other members.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub struct Transport {
    /// The server's certificate with its chain; set with `key_file` or not at all.
    pub cert_file: Option<PathBuf>,
    /// Its key.
    pub key_file: Option<PathBuf>,
    /// The certificate to present when connecting; `None` for `cert_file`.
    pub client_cert_file: Option<PathBuf>,
    /// Its key.
    pub client_key_file: Option<PathBuf>,
    /// Whether clients must present a certificate. A `trusted_ca_file` implies it.
    pub client_cert_auth: bool,
    /// File with the trusted authorities; `None` for the system's.
    pub trusted_ca_file: Option<PathBuf>,
    /// File with a list of revoked certificates.
    pub crl_file: Option<PathBuf>,
    /// A certificate must have one of these common names; empty for any.
    pub allowed_cns: Vec<String>,
    /// A certificate must be valid for one of these hosts; empty for any.
    pub allowed_hostnames: Vec<String>,
    /// Whether to create a self-signed certificate if there is no `cert_file`.
    pub auto: bool,
    /// Whether a certificate may come from an address that it is not valid for. Peers only.
    pub skip_client_san: bool,
    /// Whether to accept any certificate when connecting. Only for a discovery service.
    pub skip_verify: bool,
}

impl Transport {
    /// Whether clients must present a certificate.
    pub fn requires_certificates(&self) -> bool {
        self.client_cert_auth || self.trusted_ca_file.is_some()
    }
}

/// A version of TLS.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub enum TlsVersion {
    /// 1.2.
    Tls12,
    /// 1.3.
    Tls13,
}

impl fmt::Display for TlsVersion {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(match self {
            Self::Tls12 => "TLS1.2",
            Self::Tls13 => "TLS1.3",
        })
    }
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            clients: Transport::default(),
            peers: Transport::default(),
            cipher_suites: Vec::new(),
            min_version: TlsVersion::Tls12,
            max_version: TlsVersion::Tls13,
            self_signed_years: 1,
            join_secret_file: None,
        }
    }
}

/// The supported cipher suites of TLS 1.2, by their IANA names.
pub const SUITES: [&str; 6] = [
    "TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384",
    "TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256",
    "TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256",
    "TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384",
    "TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256",
    "TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256",
];
