//! TLS for the clients of a cluster, such as `quoratectl`.

use std::path::PathBuf;
use std::sync::Arc;

use rustls::ClientConfig;
use rustls::crypto::aws_lc_rs;
use rustls::pki_types::CertificateDer;
use rustls::sign::{CertifiedKey, SingleCertAndKey};

use super::files::{self, Authorities, FlagFile};
use super::verify::{Rules, ServerVerifier};
use super::{CertificateFile, TlsError, unsupported};

/// The TLS settings of a client.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct ClientFiles {
    /// `--cacert`; `None` for the authorities of the system.
    pub cacert: Option<PathBuf>,
    /// `--cert` and `--key`.
    pub identity: Option<(PathBuf, PathBuf)>,
    /// Whether to accept any certificate.
    pub skip_verify: bool,
}

/// The contents of a client's files.
pub struct ClientTls {
    files: ClientFiles,
    config: Arc<ClientConfig>,
    /// Those of `--cacert`, with that file.
    authorities: Option<(FlagFile, Arc<Authorities>)>,
    identity: Option<(FlagFile, Arc<CertifiedKey>)>,
}

impl ClientTls {
    /// Reads the files.
    ///
    /// # Errors
    /// [`TlsError`].
    pub fn load(files: ClientFiles) -> Result<Self, TlsError> {
        let provider = Arc::new(aws_lc_rs::default_provider());
        let mut authorities = None;
        let verifier = if files.skip_verify {
            ServerVerifier::any(&provider)
        } else if let Some(path) = &files.cacert {
            let file = FlagFile::new("cacert".to_owned(), path);
            let all = Arc::new(files::authorities(std::slice::from_ref(&file))?);
            authorities = Some((file, all.clone()));
            ServerVerifier::new(Rules::new(all), &provider)?
        } else {
            let path = files::system_file().ok_or(TlsError::NoAuthorities)?;
            let all = files::system_authorities(&[FlagFile::new("cacert".to_owned(), &path)])?;
            ServerVerifier::new(Rules::new(all.into()), &provider)?
        };
        let builder = ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()?
            .dangerous()
            .with_custom_certificate_verifier(verifier);
        let mut identity = None;
        let mut config = if let Some((cert, key)) = &files.identity {
            let cert = FlagFile::new("cert".to_owned(), cert);
            let key = FlagFile::new("key".to_owned(), key);
            let certified = Arc::new(files::identity(&[cert.clone(), key])?);
            identity = Some((cert, certified.clone()));
            builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(certified)))
        } else {
            builder.with_no_client_auth()
        };
        config.alpn_protocols = vec![b"h2".to_vec()];
        // A resumed session would skip the verification, also after a certificate has expired.
        config.resumption = rustls::client::Resumption::disabled();
        Ok(Self { files, config: Arc::new(config), authorities, identity })
    }

    /// The settings that it was loaded with.
    pub fn files(&self) -> &ClientFiles {
        &self.files
    }

    /// The configuration for gRPC.
    pub fn config(&self) -> Arc<ClientConfig> {
        self.config.clone()
    }

    /// Describes the files that `--cacert` and `--cert` name.
    pub fn certificates(&self) -> Vec<CertificateFile> {
        let authorities = self.authorities.iter().map(|(file, all)| file.describe_authorities(all));
        let identity = self.identity.iter().map(|(file, key)| file.describe_chain(&key.cert));
        authorities.chain(identity).flatten().collect()
    }

    /// What a Quorate server could not verify in the files of `--cacert` and `--cert`, and in a
    /// chain that a server has presented. etcd may accept all of it, so none of it is an error.
    pub fn unsupported(&self, server_chain: &[CertificateDer<'_>]) -> Vec<String> {
        let mut warnings = Vec::new();
        let mut trusted = Vec::new();
        if let Some((file, authorities)) = &self.authorities {
            trusted.extend(authorities.iter().map(|authority| &authority.certificate));
            warnings.extend(file.unsupported_in_authorities(&trusted));
        }
        if let Some((file, key)) = &self.identity {
            warnings.extend(file.unsupported_in_chain(&key.cert, &trusted));
        }
        for cause in unsupported::in_chain(server_chain, &trusted) {
            warnings.push(format!("the chain of the server: {cause}"));
        }
        warnings
    }
}
