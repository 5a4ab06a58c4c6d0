//! TLS for the clients of a cluster, such as `quoratectl`.

use std::path::Path;
use std::sync::Arc;

use rustls::ClientConfig;
use rustls::crypto::aws_lc_rs;
use rustls::sign::SingleCertAndKey;

use super::files::{self, FlagFile};
use super::verify::{Rules, ServerVerifier};
use super::{CertificateFile, TlsError};

/// Creates a configuration for gRPC from the files that `--cacert`, `--cert` and `--key` name.
///
/// # Errors
/// [`TlsError`].
pub fn client_config(
    cacert: Option<&Path>,
    identity: Option<(&Path, &Path)>,
    skip_verify: bool,
) -> Result<ClientConfig, TlsError> {
    let file = |flag: &str, path: &Path| FlagFile::new(flag.to_owned(), path);
    let provider = Arc::new(aws_lc_rs::default_provider());
    let verifier = if skip_verify {
        ServerVerifier::any(&provider)
    } else {
        let authorities = match cacert {
            Some(path) => files::authorities(&[file("cacert", path)])?,
            None => {
                let path = files::system_file().ok_or(TlsError::NoAuthorities)?;
                files::system_authorities(&[file("cacert", &path)])?
            }
        };
        ServerVerifier::new(Rules::new(authorities.into()), &provider)?
    };
    let builder = ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()?
        .dangerous()
        .with_custom_certificate_verifier(verifier);
    let mut config = match identity {
        None => builder.with_no_client_auth(),
        Some((cert, key)) => {
            let identity = files::identity(&[file("cert", cert), file("key", key)])?;
            builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(identity)))
        }
    };
    config.alpn_protocols = vec![b"h2".to_vec()];
    // A resumed session would skip the verification, also after a certificate has expired.
    config.resumption = rustls::client::Resumption::disabled();
    Ok(config)
}

/// Describes the files that `--cacert` and `--cert` name, except invalid ones.
pub fn client_certificates(cacert: Option<&Path>, cert: Option<&Path>) -> Vec<CertificateFile> {
    let authorities = cacert.and_then(|path| {
        let file = FlagFile::new("cacert".to_owned(), path);
        file.describe_authorities(&files::authorities(std::slice::from_ref(&file)).ok()?)
    });
    let identity = cert.and_then(|path| {
        let file = FlagFile::new("cert".to_owned(), path);
        file.describe_chain(&files::certificates(&file).ok()?)
    });
    authorities.into_iter().chain(identity).collect()
}
