//! rustls' configurations for one [`Transport`]: one to accept connections, one to connect.
//!
//! Each is rebuilt when a file has changed. Only a revocation affects open connections.
//!
//! TLS-2: where clients present certificates, no session is resumed, so that each handshake uses
//!     the newest authorities and revocations.

use std::collections::BTreeSet;
use std::io;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard};

use rustls::crypto::{CryptoProvider, aws_lc_rs};
use rustls::pki_types::CertificateDer;
use rustls::server::NoServerSessionStorage;
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{ClientConfig, ServerConfig, SupportedProtocolVersion};

use super::files::{self, Authorities, FlagFile, Read, Reloading, Revoked};
use super::reloader::Reloader;
use super::revocation::{Connections, PresentedChain};
use super::verify::{ClientVerifier, Rules, ServerVerifier};
use super::{CertificateFile, Settings, TlsError, TlsVersion, Transport, certificate};
use crate::Url;

/// A certificate and its key.
pub(super) type Files = (PathBuf, PathBuf);

/// TLS for either client and metrics URLs, or peer URLs.
pub(super) struct Endpoint {
    pub(super) transport: Transport,
    /// Members with self-signed certificates trust any certificate.
    self_signed: bool,
    versions: Vec<&'static SupportedProtocolVersion>,
    provider: Arc<CryptoProvider>,
    state: Mutex<State>,
}

struct State {
    identity: Option<Reloading<CertifiedKey>>,
    /// Presented when connecting, instead of `identity`.
    other_identity: Option<Reloading<CertifiedKey>>,
    authorities: Option<Reloading<Authorities>>,
    revoked: Option<Reloading<Revoked>>,
    /// Empty without a revocation list.
    connections: Connections,
    server: Option<Arc<ServerConfig>>,
    client: Option<Arc<ClientConfig>>,
}

impl State {
    fn close_revoked_connections(&mut self) {
        let Some(revoked) = &self.revoked else {
            return;
        };
        let connections = self.connections.close_revoked(revoked.value());
        if connections > 0 {
            let file = revoked.names();
            tracing::warn!(connections, file, "closed connections with revoked certificates");
        }
    }
}

/// Selects files that are read together.
type Field<T> = fn(&mut State) -> &mut Option<Reloading<T>>;

impl Endpoint {
    /// Reads all files. The names of their flags begin with `prefix`. `generated` is the
    /// self-signed certificate, if there is one.
    ///
    /// # Errors
    /// [`TlsError`].
    pub(super) fn open(
        prefix: &str,
        transport: &Transport,
        settings: &Settings,
        generated: Option<Files>,
    ) -> Result<Self, TlsError> {
        let self_signed = generated.is_some();
        let flag = |name: &str| format!("{prefix}{name}");
        let generated = generated.map(|(cert, key)| (Some(cert), Some(key)));
        let identity = match &generated {
            Some((cert, key)) => [(flag("auto-tls"), cert), (flag("auto-tls"), key)],
            None => {
                [(flag("cert-file"), &transport.cert_file), (flag("key-file"), &transport.key_file)]
            }
        };
        let other_identity = [
            (flag("client-cert-file"), &transport.client_cert_file),
            (flag("client-key-file"), &transport.client_key_file),
        ];
        let authorities = [(flag("trusted-ca-file"), &transport.trusted_ca_file)];
        let read_authorities = if transport.crl_file == transport.trusted_ca_file {
            files::authorities
        } else {
            files::only_authorities
        };
        // etcd's flags are irregular here: --client-crl-file, but --peer-crl-file.
        let crl_flag = match prefix {
            "" => "client-crl-file".to_owned(),
            _ => flag("crl-file"),
        };
        let state = State {
            identity: load(identity, files::identity)?,
            other_identity: load(other_identity, files::identity)?,
            authorities: load(authorities, read_authorities)?,
            revoked: load([(crl_flag, &transport.crl_file)], files::revoked)?,
            connections: Connections::default(),
            server: None,
            client: None,
        };
        let endpoint = Self {
            transport: transport.clone(),
            self_signed,
            versions: versions(settings),
            provider: Arc::new(provider(settings)),
            state: Mutex::new(state),
        };
        // Build the configuration now, so that bad settings fail at startup, not at the first
        // handshake.
        if endpoint.state().identity.is_some() {
            endpoint.server()?;
        }
        Ok(endpoint)
    }

    /// The configuration to accept connections, from the last valid files.
    ///
    /// # Errors
    /// [`TlsError`].
    pub(super) fn server(&self) -> Result<Arc<ServerConfig>, TlsError> {
        let mut state = self.state();
        if state.server.is_none() {
            state.server = Some(Arc::new(self.make_server(&mut state)?));
        }
        Ok(state.server.clone().expect("it was made just now"))
    }

    /// The configuration to connect to a member, from the last valid files.
    ///
    /// # Errors
    /// As [`Self::server`].
    pub(super) fn client(&self) -> Result<Arc<ClientConfig>, TlsError> {
        let mut state = self.state();
        if state.client.is_none() {
            state.client = Some(Arc::new(self.make_client(&mut state)?));
        }
        Ok(state.client.clone().expect("it was made just now"))
    }

    /// Registers a connection whose other side has presented `chain`, so that a revocation ends it.
    /// Returns `None` without a revocation list.
    ///
    /// # Errors
    /// If a certificate was revoked during the handshake.
    pub(super) fn register(
        &self,
        chain: &[CertificateDer<'_>],
    ) -> Result<Option<Arc<PresentedChain>>, rustls::Error> {
        let State { revoked: Some(revoked), connections, .. } = &mut *self.state() else {
            return Ok(None);
        };
        connections.register(chain, revoked.value()).map(Some)
    }

    /// Whether this member verifies the certificates of the servers that it connects to.
    pub(super) fn verifies_servers(&self) -> bool {
        !self.self_signed && !self.transport.skip_verify
    }

    /// The certificates that this member presents or trusts, from the last valid files.
    pub(super) fn certificates(&self) -> Vec<CertificateFile> {
        let state = self.state();
        let identities = [&state.identity, &state.other_identity].into_iter();
        let identities = identities.flatten();
        let identities =
            identities.map(|identity| identity.first_file().describe_chain(&identity.value().cert));
        // Without the flag they are the system's, of which some have always expired.
        let has_ca_file = self.transport.trusted_ca_file.is_some();
        let authorities = if has_ca_file { state.authorities.as_ref() } else { None };
        let authorities = authorities.map(|all| all.first_file().describe_authorities(all.value()));
        identities.chain(authorities).flatten().collect()
    }

    /// Warnings about the certificates in its files that webpki cannot verify (TLS-5).
    pub(super) fn unsupported(&self) -> Vec<String> {
        let state = self.state();
        let mut warnings = Vec::new();
        let mut trusted = Vec::new();
        if let Some(authorities) = &state.authorities
            && self.transport.trusted_ca_file.is_some()
        {
            trusted.extend(authorities.value().iter().map(|authority| &authority.certificate));
            warnings.extend(authorities.first_file().unsupported_in_authorities(&trusted));
        }
        for identity in [&state.identity, &state.other_identity].into_iter().flatten() {
            let chain = &identity.value().cert;
            warnings.extend(identity.first_file().unsupported_in_chain(chain, &trusted));
        }
        warnings
    }

    /// Why the newest contents of its files are not in use.
    pub(super) fn reload_errors(&self) -> Vec<String> {
        let state = self.state();
        let errors = [
            state.identity.as_ref().and_then(Reloading::error),
            state.other_identity.as_ref().and_then(Reloading::error),
            state.authorities.as_ref().and_then(Reloading::error),
            state.revoked.as_ref().and_then(Reloading::error),
        ];
        errors.into_iter().flatten().collect()
    }

    /// Identifies the certificates in its CA file, in any order; `None` without such a file.
    pub(super) fn authorities_fingerprint(&self) -> Option<String> {
        self.transport.trusted_ca_file.as_ref()?;
        let state = self.state();
        let authorities = state.authorities.as_ref()?.value().iter();
        let certificates: BTreeSet<_> = authorities.map(|one| &one.certificate[..]).collect();
        Some(certificate::fingerprint(&certificates.into_iter().collect::<Vec<_>>().concat()))
    }

    /// Warns if the certificate is not valid for the hosts of these URLs, under which others
    /// connect to this member.
    pub(super) fn wrong_hosts(&self, urls: &[Url]) -> Option<String> {
        let state = self.state();
        let identity = state.identity.as_ref()?;
        let cert = identity.value().cert.first()?;
        let is_checked = self.verifies_servers() && self.transport.allowed_hostnames.is_empty();
        if !is_checked {
            return None;
        }
        let is_tls = |url: &&Url| url.scheme.is_secure() && !url.scheme.is_unix();
        let urls = urls.iter().filter(is_tls);
        let hosts = urls.map(Url::server_name);
        let wrong = hosts.filter(|host| !certificate::is_for(cert, host));
        let wrong: BTreeSet<_> = wrong.collect();
        if wrong.is_empty() {
            return None;
        }
        let certificate::Subjects { mut names, addresses } = certificate::subjects(cert);
        names.extend(addresses.iter().map(ToString::to_string));
        let FlagFile { flag, path, .. } = identity.first_file();
        Some(format!(
            "--{flag}: {} is valid for {}, but this member advertises {}: clients and peers \
             will reject the certificate",
            path.display(),
            if names.is_empty() { "no host".to_owned() } else { names.join(", ") },
            wrong.into_iter().collect::<Vec<_>>().join(", ")
        ))
    }

    /// Whether there is a certificate to accept connections with.
    pub(super) fn has_certificate(&self) -> bool {
        self.self_signed || self.transport.cert_file.is_some()
    }

    /// Whether a certificate must be valid for the address that it comes from.
    pub(super) fn checks_address(&self) -> bool {
        !self.transport.skip_client_san
    }

    /// Starts one thread for each identity, the authorities and the revocations, because their
    /// files may be on different volumes.
    pub(super) fn start_reloaders(self: &Arc<Self>) -> io::Result<Vec<Reloader>> {
        let mut reloaders = Vec::new();
        reloaders.extend(self.start_reloader(|state| &mut state.identity)?);
        reloaders.extend(self.start_reloader(|state| &mut state.other_identity)?);
        reloaders.extend(self.start_reloader(|state| &mut state.revoked)?);
        let authorities: Field<Authorities> = |state| &mut state.authorities;
        if let Some(reloader) = self.start_reloader(authorities)? {
            reloaders.push(reloader);
        } else if !reloaders.is_empty() {
            // The file of the system is opened only when a handshake needs it.
            let endpoint = self.clone();
            let name = "system CA bundle".to_owned();
            reloaders.push(Reloader::start(name, move || endpoint.refresh(authorities))?);
        }
        Ok(reloaders)
    }

    /// Returns `None` if the field has no files.
    fn start_reloader<T: 'static>(
        self: &Arc<Self>,
        field: Field<T>,
    ) -> io::Result<Option<Reloader>> {
        let names = field(&mut self.state()).as_ref().map(Reloading::names);
        let endpoint = self.clone();
        let start = |names| Reloader::start(names, move || endpoint.refresh(field));
        names.map(start).transpose()
    }

    /// Reads the files of a field if they have changed, and then drops the configurations. Blocks.
    /// Only one thread may call this for each field.
    fn refresh<T>(&self, field: Field<T>) {
        // Work on a copy, so that handshakes can take the lock while the volume hangs (CERTFILE-3).
        let files = field(&mut self.state()).clone();
        let Some(mut files) = files else {
            return;
        };
        let has_changed = files.refresh();
        let mut state = self.state();
        *field(&mut state) = Some(files);
        if has_changed {
            state.server = None;
            state.client = None;
            state.close_revoked_connections();
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("nothing panics while it reads the files")
    }

    fn make_server(&self, state: &mut State) -> Result<ServerConfig, TlsError> {
        let identity = state.identity.as_ref().expect("a port with TLS has a certificate");
        let identity = SingleCertAndKey::from(CertifiedKey::clone(identity.value()));
        let builder = ServerConfig::builder_with_provider(self.provider.clone())
            .with_protocol_versions(&self.versions)?;
        let verifies_clients = self.transport.requires_certificates();
        let builder = if verifies_clients {
            let rules = self.rules(state)?;
            builder.with_client_cert_verifier(ClientVerifier::new(rules, &self.provider)?)
        } else {
            builder.with_no_client_auth()
        };
        let mut config = builder.with_cert_resolver(Arc::new(identity));
        config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
        if verifies_clients {
            // A resumed session would skip the newest authorities and revocations (TLS-2).
            config.session_storage = Arc::new(NoServerSessionStorage {});
            config.send_tls13_tickets = 0;
        }
        Ok(config)
    }

    fn make_client(&self, state: &mut State) -> Result<ClientConfig, TlsError> {
        let verifier = if self.verifies_servers() {
            ServerVerifier::new(self.rules(state)?, &self.provider)?
        } else {
            ServerVerifier::any(&self.provider)
        };
        let builder = ClientConfig::builder_with_provider(self.provider.clone())
            .with_protocol_versions(&self.versions)?
            .dangerous()
            .with_custom_certificate_verifier(verifier);
        let identity = state.other_identity.as_ref().or(state.identity.as_ref());
        let mut config = match identity {
            None => builder.with_no_client_auth(),
            Some(identity) => {
                let identity = SingleCertAndKey::from(CertifiedKey::clone(identity.value()));
                builder.with_client_cert_resolver(Arc::new(identity))
            }
        };
        // Members speak to one another over an upgraded HTTP/1.1.
        config.alpn_protocols = vec![b"http/1.1".to_vec()];
        config.resumption = rustls::client::Resumption::disabled();
        Ok(config)
    }

    fn rules(&self, state: &mut State) -> Result<Rules, TlsError> {
        // Load the system's CAs only on demand: minimal container images have none.
        if state.authorities.is_none() {
            let file = files::system_file().ok_or(TlsError::NoAuthorities)?;
            let files = vec![FlagFile::new("trusted-ca-file".to_owned(), &file)];
            state.authorities = Some(Reloading::open(files, files::system_authorities)?);
        }
        let authorities = state.authorities.as_ref().expect("it was read just now");
        Ok(Rules {
            authorities: authorities.value().clone(),
            revoked: state.revoked.as_ref().map(|revoked| revoked.value().clone()),
            allowed_cns: self.transport.allowed_cns.clone(),
            allowed_hostnames: self.transport.allowed_hostnames.clone(),
        })
    }
}

/// Reads the files of these flags. Returns `None` if one of the flags is not set.
fn load<T, const COUNT: usize>(
    files: [(String, &Option<PathBuf>); COUNT],
    read: Read<T>,
) -> Result<Option<Reloading<T>>, TlsError> {
    let files = files.into_iter();
    let files = files.map(|(flag, path)| Some(FlagFile::new(flag, path.as_deref()?)));
    let files: Option<Vec<_>> = files.collect();
    files.map(|files| Reloading::open(files, read)).transpose()
}

fn versions(settings: &Settings) -> Vec<&'static SupportedProtocolVersion> {
    let all = [
        (TlsVersion::Tls13, &rustls::version::TLS13),
        (TlsVersion::Tls12, &rustls::version::TLS12),
    ];
    all.into_iter()
        .filter(|(version, _)| (settings.min_version..=settings.max_version).contains(version))
        .map(|(_, version)| version)
        .collect()
}

/// The cryptography provider, with the configured TLS 1.2 cipher suites in their configured order.
fn provider(settings: &Settings) -> CryptoProvider {
    let mut provider = aws_lc_rs::default_provider();
    if settings.cipher_suites.is_empty() {
        return provider;
    }
    let all = std::mem::take(&mut provider.cipher_suites);
    // As in Go, the TLS 1.3 suites are not configurable.
    provider.cipher_suites = all.iter().filter(|suite| suite.tls13().is_some()).copied().collect();
    for chosen in &settings.cipher_suites {
        let suite = all.iter().find(|suite| suite.tls13().is_none() && iana(suite) == *chosen);
        provider.cipher_suites.extend(suite.copied());
    }
    provider
}

/// The IANA name of a suite.
fn iana(suite: &rustls::SupportedCipherSuite) -> String {
    format!("{:?}", suite.suite())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tls::SUITES;

    #[test]
    fn every_configurable_cipher_suite_is_available() {
        for name in SUITES {
            let settings = Settings { cipher_suites: vec![name.to_owned()], ..Settings::default() };
            let names: Vec<_> = provider(&settings).cipher_suites.iter().map(iana).collect();
            assert_eq!(names.last().map(String::as_str), Some(name));
            assert_eq!(names.len(), 4, "{names:?}");
        }
    }

    #[test]
    fn enabled_versions_range_from_the_minimum_to_the_maximum() {
        let spoken = |min_version, max_version| {
            let settings = Settings { min_version, max_version, ..Settings::default() };
            versions(&settings).len()
        };
        use TlsVersion::{Tls12, Tls13};
        assert_eq!(spoken(Tls12, Tls13), 2);
        assert_eq!(spoken(Tls13, Tls13), 1);
        assert_eq!(spoken(Tls12, Tls12), 1);
    }
}
