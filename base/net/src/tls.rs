//! TLS on all ports and to other members.
//!
//! A handshake takes as long as a hundred requests, so a separate thread performs all handshakes.
//! Afterwards the connection moves back to the thread that serves it.
//!
//! Members authenticate each other by certificates from files, or by a join secret (`secret`).
//!
//! TLS-1: no connection is served before the other side's certificate is verified.
//!
//! Source: etcd's `client/pkg/transport`; docs/spec/v3-api.md §3.3.

mod address;
mod authority;
mod certificate;
mod chain;
mod client;
mod endpoint;
mod error;
mod files;
#[cfg(test)]
mod fixtures;
mod handshake;
mod issue;
mod key;
mod pem;
mod reloader;
mod revocation;
mod secret;
mod self_signed;
mod settings;
mod stream;
#[cfg(test)]
mod tests;
mod unsupported;
mod verify;

use std::io;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;

use futures_util::future::join_all;
use rustls::pki_types::ServerName;
use socket2::SockRef;
use tokio::net::TcpStream;

pub use certificate::{ClientCertificate, fingerprint};
pub use client::{ClientFiles, ClientTls};
pub use error::TlsError;
pub use files::CertificateFile;
pub use handshake::peer_refusal;
pub(crate) use handshake::{HandshakeError, TLS_TO_HTTP_PORT, detect_scheme};
pub use issue::{Authority, Holder, write_new};
pub use key::rsa_private_key;
pub use pem::{Pem, PemError};
pub use stream::{Socket, Stream};
pub(crate) use stream::{has_proved_secret, split};
pub use verify::certificate_error;

pub use settings::{SUITES, Settings, TlsVersion, Transport};

use crate::limits::{self, Role};
use crate::{ListenUrl, Url, dns, unix};
use endpoint::Endpoint;
use handshake::{Accepts, Thread};
use reloader::Reloader;
use secret::JoinSecrets;

/// TLS on a member's ports, and for its connections to other members.
pub struct Tls {
    /// For client URLs and metrics URLs, if there is a certificate.
    clients: Option<Arc<Endpoint>>,
    peers: Arc<Endpoint>,
    secrets: Option<Arc<JoinSecrets>>,
    /// For the files of the above, with the role whose handshakes need them. They are
    /// separate because the files may be on different volumes.
    reloaders: Vec<(Role, Reloader)>,
    thread: Thread,
    min_version: TlsVersion,
}

/// Request extension: the request arrived over TLS.
#[derive(Clone, Copy)]
pub struct Secured;

/// Request extension: the peer has proved a join secret on the request's connection.
#[derive(Clone, Copy, Debug)]
pub struct ProvedSecret;

/// Warnings about certificates in a member's files that etcd accepts, and Quorate cannot verify.
#[derive(Debug)]
pub struct UnsupportedCertificates {
    /// From the files for client URLs.
    pub clients: Vec<String>,
    /// From the files for peer URLs.
    pub peers: Vec<String>,
}

/// A connection after its handshake.
pub(crate) struct Accepted {
    pub(crate) stream: Stream,
    /// `None` if certificates are not requested.
    pub(crate) client: Option<ClientCertificate>,
}

impl Tls {
    /// Checks the files that the settings name, without creating certificates.
    ///
    /// # Errors
    /// [`TlsError`].
    pub fn check(settings: &Settings) -> Result<UnsupportedCertificates, TlsError> {
        let clients = Endpoint::open("", &settings.clients, settings, None)?.unsupported();
        let peers = Endpoint::open("peer-", &settings.peers, settings, None)?.unsupported();
        let secret_file = settings.join_secret_file.as_deref();
        secret_file.map_or(Ok(()), JoinSecrets::check)?;
        Ok(UnsupportedCertificates { clients, peers })
    }

    /// Reads the files that the settings name, and creates missing self-signed certificates for the
    /// hosts of the client and peer URLs. They are kept in `fixtures` of the data directory.
    ///
    /// # Errors
    /// [`TlsError`].
    pub fn load(
        settings: &Settings,
        data_dir: &Path,
        [client_urls, peer_urls]: [&[ListenUrl]; 2],
    ) -> Result<Arc<Self>, TlsError> {
        let generate = |transport: &Transport, subdirectory: &str, urls| {
            let directory = data_dir.join("fixtures").join(subdirectory);
            let is_needed = transport.auto && transport.cert_file.is_none();
            is_needed
                .then(|| self_signed::ensure(&directory, urls, settings.self_signed_years))
                .transpose()
        };
        let generated = generate(&settings.clients, "client", client_urls)?;
        let has_certificate = generated.is_some() || settings.clients.cert_file.is_some();
        let clients = has_certificate
            .then(|| Endpoint::open("", &settings.clients, settings, generated))
            .transpose()?;
        let generated = generate(&settings.peers, "peer", peer_urls)?;
        let secret_file = settings.join_secret_file.as_deref();
        if secret_file.is_some() && settings.max_version < TlsVersion::Tls13 {
            tracing::warn!(
                "--tls-max-version does not apply to join secret connections, which require TLS \
                 1.3"
            );
        }
        let mut tls = Self {
            clients: clients.map(Arc::new),
            peers: Arc::new(Endpoint::open("peer-", &settings.peers, settings, generated)?),
            secrets: secret_file.map(JoinSecrets::open).transpose()?,
            reloaders: Vec::new(),
            thread: Thread::default(),
            min_version: settings.min_version,
        };
        tls.start_reloaders().map_err(TlsError::Thread)?;
        Ok(Arc::new(tls))
    }

    /// Creates the settings for connections to servers that are not members.
    ///
    /// # Errors
    /// [`TlsError`].
    pub fn outgoing(transport: Transport) -> Result<Arc<Self>, TlsError> {
        let settings = Settings { peers: transport, ..Settings::default() };
        Self::load(&settings, Path::new(""), [&[], &[]])
    }

    /// As [`Self::outgoing`], without a certificate, and with the authorities that the system
    /// trusts.
    pub fn anonymous() -> Arc<Self> {
        let opened = Self::outgoing(Transport::default());
        opened.expect("no setting names a file")
    }

    /// Whether this member has a join secret.
    pub fn has_secret(&self) -> bool {
        self.secrets.is_some()
    }

    /// Performs the TLS handshake of an accepted connection. With `is_secret_only`, the listener
    /// has no https URL, and does not use certificates from files. `permit` is kept for as long as
    /// the thread for handshakes has the socket, also if this future is dropped. That thread
    /// awaits `turn` before it answers a client's hello.
    ///
    /// # Errors
    /// [`HandshakeError`]; the client is informed, if possible.
    pub(crate) async fn accept(
        self: &Arc<Self>,
        stream: TcpStream,
        from: SocketAddr,
        role: Role,
        is_secret_only: bool,
        permit: impl Send + 'static,
        turn: impl Future<Output = ()> + Send + 'static,
    ) -> Result<Accepted, HandshakeError> {
        // Detach the socket from this runtime for the handshake thread. `join` brings it back.
        let stream = stream.into_std()?;
        let tls = self.clone();
        let work = async move {
            let _permit = permit;
            tls.reload(role).await;
            let accepts = tls.accepts(role, is_secret_only);
            handshake::accept(accepts, turn, stream, from, role).await
        };
        let (mut stream, socket, client) = self.thread.run(work).await??;
        stream.get_mut().0.join(socket)?;
        Ok(Accepted { stream: Stream::Right(Box::new(stream.into())), client })
    }

    /// Connects to a member, over TLS if its URL is https. Both certificates are verified. A member
    /// that has a join secret and no certificate for peers uses the secret.
    ///
    /// # Errors
    /// Those of the system and of the handshake. Only the lookup and the handshake time out.
    pub async fn connect(self: &Arc<Self>, url: &Url) -> io::Result<Stream> {
        if url.scheme.is_secure() && !self.peers.has_certificate() {
            self.connect_with_secret(url).await
        } else {
            self.connect_without_secret(url).await
        }
    }

    /// Connects to a member over TLS, whatever the URL's scheme; both sides prove a join secret.
    /// Without a secret, this is [`Self::connect`]. The connection ends when its secret is removed.
    ///
    /// # Errors
    /// As [`Self::connect`]. If the secrets differ, the text says what to do, and is
    /// the same for each attempt. Nothing is logged.
    pub async fn connect_with_secret(self: &Arc<Self>, url: &Url) -> io::Result<Stream> {
        let Some(secrets) = self.secrets.clone() else {
            return self.connect_without_secret(url).await;
        };
        let stream = dial(url).await?.into_std()?;
        let tls = self.clone();
        let work = async move {
            tls.reload(Role::Peer).await;
            handshake::connect_with_secret(&secrets, stream).await
        };
        let (mut stream, socket) = self.thread.run(work).await??;
        stream.get_mut().0.join(socket)?;
        Ok(Stream::Right(Box::new(stream.into())))
    }

    async fn connect_without_secret(self: &Arc<Self>, url: &Url) -> io::Result<Stream> {
        let stream = dial(url).await?;
        if !url.scheme.is_secure() {
            return Ok(Stream::Left(stream));
        }
        let name = ServerName::try_from(url.server_name().to_owned()).map_err(io::Error::other)?;
        let stream = stream.into_std()?;
        let tls = self.clone();
        let work = async move {
            tls.reload(Role::Peer).await;
            handshake::connect(&tls.peers, stream, name).await
        };
        let (mut stream, socket) = self.thread.run(work).await??;
        stream.get_mut().0.join(socket)?;
        Ok(Stream::Right(Box::new(stream.into())))
    }

    /// The certificates that this member presents to clients and to other members, or trusts. Those
    /// of the join secret are not among them: each handshake has new ones. Reads no file.
    pub fn certificates(&self) -> Vec<CertificateFile> {
        let endpoints = self.clients.iter().chain([&self.peers]);
        endpoints.flat_map(|endpoint| endpoint.certificates()).collect()
    }

    /// Why this member uses earlier contents of its files, so that a renewal or a revocation may
    /// have no effect. Reads no file.
    pub fn reload_errors(&self) -> Vec<String> {
        let endpoints = self.clients.iter().chain([&self.peers]);
        let mut errors: Vec<_> = endpoints.flat_map(|endpoint| endpoint.reload_errors()).collect();
        errors.extend(self.secrets.as_ref().and_then(|secrets| secrets.reload_error()));
        errors.extend(self.reloaders.iter().filter_map(|(_, reloader)| reloader.stall()));
        errors
    }

    /// The flaw of the join secrets that are in use. Reads no file.
    pub fn join_secret_flaw(&self) -> Option<quorate_secret::Flaw> {
        self.secrets.as_ref()?.flaw()
    }

    /// The flags that decide who may connect, with values that members can compare.
    pub fn access_settings(&self) -> [(&'static str, String); 4] {
        let client_ca = self.clients.as_ref().and_then(|clients| clients.authorities_fingerprint());
        let peer_ca = self.peers.authorities_fingerprint();
        let mut names = self.peers.transport.allowed_cns.clone();
        names.sort();
        let names = if names.is_empty() { None } else { Some(names.join(",")) };
        let describe = |value: Option<String>| value.unwrap_or("not set".to_owned());
        [
            ("trusted-ca-file", describe(client_ca)),
            ("peer-trusted-ca-file", describe(peer_ca)),
            ("peer-cert-allowed-cn", describe(names)),
            ("tls-min-version", self.min_version.to_string()),
        ]
    }

    /// Warnings about certificates that are not valid for the hosts that this member advertises to
    /// clients and to other members.
    pub fn wrong_hosts(&self, client_urls: &[Url], peer_urls: &[Url]) -> Vec<String> {
        let clients = self.clients.as_ref();
        let clients = clients.and_then(|endpoint| endpoint.wrong_hosts(client_urls));
        let peers = self.peers.wrong_hosts(peer_urls);
        clients.into_iter().chain(peers).collect()
    }

    fn start_reloaders(&mut self) -> io::Result<()> {
        let clients = self.clients.clone().map(|clients| (Role::Client, clients));
        let peers = (Role::Peer, self.peers.clone());
        for (role, endpoint) in clients.into_iter().chain([peers]) {
            for reloader in endpoint.start_reloaders()? {
                self.reloaders.push((role, reloader));
            }
        }
        if let Some(secrets) = self.secrets.clone() {
            let reloader = Reloader::start(secrets.file_name(), move || secrets.refresh())?;
            self.reloaders.push((Role::Peer, reloader));
        }
        for (_, reloader) in &self.reloaders {
            let handle = self.thread.handle()?;
            handle.spawn(reloader.clone().check_periodically());
        }
        Ok(())
    }

    /// Waits until the files for a handshake are up to date, unless they hang (CERTFILE-3).
    async fn reload(&self, role: Role) {
        // The metrics port uses the files for clients.
        let is_needed = |owner: Role| (owner == Role::Peer) == (role == Role::Peer);
        let reloaders = self.reloaders.iter().filter(|(owner, _)| is_needed(*owner));
        join_all(reloaders.map(|(_, reloader)| reloader.check())).await;
    }

    fn accepts(&self, role: Role, is_secret_only: bool) -> Accepts<'_> {
        match (role, &self.secrets) {
            (Role::Client | Role::Metrics, _) => {
                let clients = self.clients.as_deref();
                Accepts::Certificates(clients.expect("checked: https needs a certificate"))
            }
            (Role::Peer, None) => Accepts::Certificates(&self.peers),
            (Role::Peer, Some(secrets)) => {
                let uses_files = !is_secret_only && self.peers.has_certificate();
                Accepts::Secret(secrets, uses_files.then_some(&*self.peers))
            }
        }
    }
}

/// Connects to a URL, without TLS even if its scheme requires it.
///
/// # Errors
/// Those of the system. Only the lookup has a timeout: see [`dns::prefetch`].
pub async fn dial(url: &Url) -> io::Result<TcpStream> {
    let stream = if url.scheme.is_unix() {
        unix::connect(&url.host).await?
    } else {
        let addresses = dns::lookup(url.server_name(), url.port).await?;
        TcpStream::connect(addresses.as_slice()).await?
    };
    // Ignore a failure: it only makes the connection slower.
    let _ = stream.set_nodelay(true);
    let _ = SockRef::from(&stream).set_tcp_keepalive(&limits::keepalive());
    Ok(stream)
}
