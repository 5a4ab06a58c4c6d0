//! Errors in the TLS settings and in the files that they name.

use std::path::PathBuf;

/// The TLS settings cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum TlsError {
    /// A flag names an invalid file.
    #[error("--{flag}: {path}: {reason}", path = path.display())]
    File {
        /// Without dashes.
        flag: String,
        /// The file.
        path: PathBuf,
        /// What is wrong with it.
        reason: String,
    },
    /// The private key does not belong to the certificate.
    #[error(
        "--{key_flag} and --{cert_flag}: tls: private key does not match public key \
         ({key} is not the key of {cert})",
        key = key.display(), cert = cert.display()
    )]
    OtherKey {
        /// The flag that names the key.
        key_flag: String,
        /// The key.
        key: PathBuf,
        /// The flag that names the certificate.
        cert_flag: String,
        /// The certificate.
        cert: PathBuf,
    },
    /// A self-signed certificate could not be created or written.
    #[error("cannot create a certificate in {}: {reason}", directory.display())]
    SelfSigned {
        /// The directory for the certificate.
        directory: PathBuf,
        /// The cause.
        reason: String,
    },
    /// The system refuses another thread.
    #[error("cannot start a thread for TLS: {0}")]
    Thread(#[source] std::io::Error),
    /// No flag names a file of authorities, and the system has none.
    #[error("no system CA bundle found")]
    NoAuthorities,
    /// The file of authorities is empty.
    #[error(transparent)]
    Verifier(#[from] rustls::server::VerifierBuilderError),
    /// The TLS versions and cipher suites are incompatible.
    #[error(transparent)]
    Protocol(#[from] rustls::Error),
}
