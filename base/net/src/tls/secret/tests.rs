//! Members with join secrets, each of which serves a peer port.

use std::fmt::Write as _;
use std::fs;
use std::os::unix::fs::symlink;
use std::path::PathBuf;
use std::process::Command;
use std::sync::Once;
use std::thread::{self, ThreadId};
use std::time::Duration;

use axum_core::body::Body;
use bytes::Bytes;
use http::{Request, Response};
use hyper_util::rt::TokioIo;
use rcgen::{KeyPair, PKCS_ED25519};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::sync::watch;
use tokio_rustls::TlsConnector;
use tracing::span;
use x509_parser::prelude::{FromDer as _, X509Certificate};

use super::*;
use crate::limits::Role;
use crate::memory::CallMemory;
use crate::tls::{ClientCertificate, ProvedSecret, Settings, Stream, Tls, Transport, dial};
use crate::{CallResponse, Counters, Handler, ListenUrl, Listener, Parsed, Port, Url};

const OLD: &str = "old-secret-for-tests-0123456789abcdef";
const NEW: &str = "new-secret-for-tests-0123456789abcdef";
const OTHER: &str = "other-secret-for-tests-0123456789abcdef";
const HTTP: &str = "http://127.0.0.1:2380";
const HTTPS: &str = "https://127.0.0.1:2380";

/// Responds whether the secret was proved. `/link` upgrades the connection, and echoes its bytes.
struct Peer;

impl Handler for Peer {
    type Method = ();
    type Admitted = ();
    type FastRequest = ();

    fn respond(
        &self,
        _: &CallMemory<'_>,
        mut request: Request<Body>,
    ) -> impl Future<Output = Response<Body>> + Send {
        let response = if request.uri().path() == "/link" {
            let upgrade = hyper::upgrade::on(&mut request);
            tokio::spawn(async move {
                let (mut read, mut write) = tokio::io::split(TokioIo::new(upgrade.await.unwrap()));
                tokio::io::copy(&mut read, &mut write).await
            });
            Response::builder().status(101).body(Body::empty())
        } else {
            let is_proved = request.extensions().get::<ProvedSecret>().is_some();
            Response::builder().body(format!("proved={is_proved}").into())
        };
        std::future::ready(response.unwrap())
    }

    fn method(_: &[u8]) -> Option<()> {
        None
    }

    fn admit(
        &self,
        (): (),
        _: &quorate_http2::Request,
        _: Option<&ClientCertificate>,
    ) -> Result<(), Box<Response<Body>>> {
        Ok(())
    }

    async fn call(&self, _: &CallMemory<'_>, _: (), (): (), _: Bytes) -> CallResponse {
        std::future::pending().await
    }

    fn parse_fast(&self, _: &[u8]) -> Parsed<()> {
        Parsed::Other
    }

    async fn respond_fast(
        &self,
        _: &CallMemory<'_>,
        (): (),
        _: Option<&ClientCertificate>,
        _: impl Fn() -> bool + Send,
    ) -> (Vec<u8>, Option<Body>) {
        unreachable!("no request is parsed")
    }
}

/// The log lines of all tests. A subscriber for one thread would miss those of other threads.
static LOG: Mutex<Vec<(ThreadId, String)>> = Mutex::new(Vec::new());

struct Recorder;

impl tracing::Subscriber for Recorder {
    fn enabled(&self, metadata: &tracing::Metadata<'_>) -> bool {
        *metadata.level() <= tracing::Level::INFO
    }

    fn event(&self, event: &tracing::Event<'_>) {
        let mut line = String::new();
        event.record(&mut |_: &tracing::field::Field, value: &dyn fmt::Debug| {
            write!(line, "{value:?} ").unwrap();
        });
        LOG.lock().unwrap().push((thread::current().id(), line));
    }

    fn new_span(&self, _: &span::Attributes<'_>) -> span::Id {
        span::Id::from_u64(1)
    }

    fn record(&self, _: &span::Id, _: &span::Record<'_>) {}
    fn record_follows_from(&self, _: &span::Id, _: &span::Id) {}
    fn enter(&self, _: &span::Id) {}
    fn exit(&self, _: &span::Id) {}
}

fn logged(matches: impl Fn(ThreadId, &str) -> bool) -> Vec<String> {
    let log = LOG.lock().unwrap();
    let lines = log.iter().filter(|(thread, line)| matches(*thread, line));
    lines.map(|(_, line)| line.clone()).collect()
}

struct Member {
    tls: Arc<Tls>,
    url: Url,
    counters: Arc<Counters>,
    directory: tempfile::TempDir,
    _stop: watch::Sender<bool>,
}

impl Member {
    fn new(secrets: &[&str]) -> Self {
        Self::start(secrets, HTTPS, Transport::default())
    }

    /// Without secrets, the member has no file.
    fn start(secrets: &[&str], url: &str, peers: Transport) -> Self {
        static RECORD: Once = Once::new();
        RECORD.call_once(|| tracing::subscriber::set_global_default(Recorder).unwrap());
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("secret");
        fs::write(&file, secrets.join("\n")).unwrap();
        let settings = Settings {
            peers,
            join_secret_file: (!secrets.is_empty()).then_some(file),
            ..Settings::default()
        };
        let urls =
            [ListenUrl { url: Url::parse(url).unwrap(), address: ([127, 0, 0, 1], 0).into() }];
        let tls = Tls::load(&settings, directory.path(), [&[], &urls]).unwrap();
        assert_eq!(tls.has_secret(), !secrets.is_empty());
        let listener = Listener::bind(&urls, false).unwrap().remove(0);
        let url = listener.urls()[0].clone();
        let counters = Arc::<Counters>::default();
        let port = Port::new(Role::Peer, Peer, tls.clone(), counters.clone(), 10);
        let (stop, stopping) = watch::channel(false);
        tokio::spawn(crate::accept(listener, port, Arc::default(), stopping));
        Self { tls, url, counters, directory, _stop: stop }
    }

    fn file(&self) -> PathBuf {
        self.directory.path().join("secret")
    }

    /// Replaces the file as Kubernetes does: by renaming a symbolic link.
    fn set_secrets(&self, secrets: &[&str]) {
        let target = tempfile::NamedTempFile::new_in(self.directory.path()).unwrap();
        let (_, target) = target.keep().unwrap();
        fs::write(&target, secrets.join("\n")).unwrap();
        let link = self.directory.path().join("link");
        symlink(target, &link).unwrap();
        fs::rename(link, self.file()).unwrap();
    }

    fn secrets(&self) -> &JoinSecrets {
        self.tls.secrets.as_ref().unwrap()
    }

    async fn ask(&self, other: &Self) -> Result<bool, String> {
        is_proved(self.tls.connect_with_secret(&other.url).await).await
    }

    /// Opens an upgraded connection.
    async fn link(&self, other: &Self) -> Stream {
        let mut stream = self.tls.connect_with_secret(&other.url).await.unwrap();
        let request = b"GET /link HTTP/1.1\r\nConnection: upgrade\r\nUpgrade: echo\r\n\r\n";
        stream.write_all(request).await.unwrap();
        stream.flush().await.unwrap();
        let mut head = Vec::new();
        while !head.ends_with(b"\r\n\r\n") {
            head.push(stream.read_u8().await.unwrap());
        }
        assert!(head.starts_with(b"HTTP/1.1 101"));
        assert!(echoes(&mut stream).await);
        stream
    }

    /// Waits until `count` handshakes have failed, and returns what this test's ports have logged.
    async fn rejections(&self, count: u64) -> Vec<String> {
        let failed = async {
            while self.counters.tls.failed.get() < count {
                tokio::task::yield_now().await;
            }
        };
        eventually(failed).await;
        logged(|thread, line| thread == thread::current().id() && line.contains("rejected"))
    }

    /// Connects with the given certificates and key instead of its own.
    async fn present(
        &self,
        certificates: Vec<CertificateDer<'static>>,
        key: &KeyPair,
        server: &Self,
    ) -> io::Result<u8> {
        let mut config = Arc::unwrap_or_clone(self.secrets().handshake().client_config().unwrap());
        let keys = config.crypto_provider().key_provider;
        let key = keys.load_private_key(key.serialize_der().try_into().unwrap());
        let identity = SingleCertAndKey::from(CertifiedKey::new(certificates, key.unwrap()));
        config.client_auth_cert_resolver = Arc::new(identity);
        let name = ServerName::try_from("peer").unwrap();
        let connector = TlsConnector::from(Arc::new(config));
        let mut stream = connector.connect(name, dial(&server.url).await?).await?;
        stream.write_all(b"GET / HTTP/1.1\r\n\r\n").await?;
        stream.flush().await?;
        stream.read_u8().await
    }
}

async fn eventually<T>(future: impl Future<Output = T>) -> T {
    let result = tokio::time::timeout(Duration::from_secs(120), future).await;
    result.expect("it never happened")
}

/// Sends a request, and returns whether it had the extension [`ProvedSecret`].
async fn is_proved(stream: io::Result<Stream>) -> Result<bool, String> {
    let mut response = String::new();
    let exchange = async {
        let mut stream = stream?;
        let request = b"GET / HTTP/1.1\r\nConnection: close\r\n\r\n";
        stream.write_all(request).await?;
        stream.flush().await?;
        stream.read_to_string(&mut response).await
    };
    exchange.await.map_err(|error| error.to_string())?;
    match response.split_once("proved=") {
        Some((_, is_proved)) => Ok(is_proved.parse().unwrap()),
        None => Err(response),
    }
}

async fn echoes(link: &mut Stream) -> bool {
    let is_sent = link.write_u8(7).await.is_ok() && link.flush().await.is_ok();
    is_sent && link.read_u8().await.is_ok_and(|byte| byte == 7)
}

fn self_signed() -> Transport {
    Transport { auto: true, ..Transport::default() }
}

#[tokio::test]
async fn every_peer_listener_accepts_the_secret() {
    let sockets = tempfile::tempdir().unwrap();
    let unix = |scheme| format!("{scheme}://{}/{scheme}", sockets.path().display());
    for url in [HTTP, HTTPS, &unix("unix"), &unix("unixs")] {
        let server = Member::start(&[OLD], url, Transport::default());
        assert_eq!(Member::new(&[OLD]).ask(&server).await, Ok(true), "{url}");
    }
    for url in [HTTP, HTTPS] {
        let [server, client] = [(); 2].map(|()| Member::start(&[OLD], url, self_signed()));
        assert_eq!(client.ask(&server).await, Ok(true), "{url}");
    }
}

#[tokio::test]
async fn requests_over_http2_have_the_extension() {
    let member = Member::new(&[OLD]);
    let stream = member.tls.connect_with_secret(&member.url).await.unwrap();
    let (mut sender, connection) = h2::client::handshake(stream).await.unwrap();
    tokio::spawn(connection);
    let request = Request::get("https://peer/").body(()).unwrap();
    let (response, _) = sender.send_request(request, true).unwrap();
    let body = response.await.unwrap().into_body().data().await;
    assert_eq!(body.unwrap().unwrap(), "proved=true");
}

#[tokio::test]
async fn connect_uses_the_secret_only_for_https_without_a_certificate() {
    let http = Member::start(&[OLD], HTTP, Transport::default());
    let https = Member::start(&[OLD], HTTPS, self_signed());
    assert_eq!(is_proved(http.tls.connect(&https.url).await).await, Ok(true));
    assert_eq!(is_proved(http.tls.connect(&http.url).await).await, Ok(false));
    assert_eq!(is_proved(https.tls.connect(&https.url).await).await, Ok(false));
    // Without a secret, `connect_with_secret` is `connect`.
    let without = Member::start(&[], HTTPS, self_signed());
    assert_eq!(without.ask(&http).await, Ok(false));
    assert_eq!(without.ask(&https).await, Ok(false));
}

#[tokio::test]
async fn certificates_from_files_are_still_verified() {
    let directory = tempfile::tempdir().unwrap();
    let files = |name: &str, host: &str| {
        let certified = rcgen::generate_simple_self_signed([host.to_owned()]).unwrap();
        let [cert, key] = ["crt", "key"].map(|end| directory.path().join(format!("{name}.{end}")));
        fs::write(&cert, certified.cert.pem()).unwrap();
        fs::write(&key, certified.signing_key.serialize_pem()).unwrap();
        Transport {
            cert_file: Some(cert),
            key_file: Some(key),
            trusted_ca_file: Some(directory.path().join("trusted")),
            ..Transport::default()
        }
    };
    let ours = files("ours", "127.0.0.1");
    let elsewhere = files("elsewhere", "10.0.0.1");
    let pem = |name| fs::read_to_string(directory.path().join(name)).unwrap();
    let trusted = pem("ours.crt") + &pem("elsewhere.crt");
    fs::write(directory.path().join("trusted"), trusted).unwrap();
    let server = Member::start(&[OLD], HTTPS, ours.clone());
    let ask = async |peers| Member::start(&[], HTTPS, peers).ask(&server).await;
    assert_eq!(ask(ours).await, Ok(false));
    assert!(ask(elsewhere).await.is_err());
    assert!(ask(files("untrusted", "127.0.0.1")).await.is_err());
    assert_eq!(Member::new(&[OLD]).ask(&server).await, Ok(true));
}

#[tokio::test]
async fn a_listener_without_certificates_serves_nobody_without_the_secret() {
    let server = Member::new(&[OLD]);
    let cleartext = is_proved(dial(&server.url).await.map(Stream::Left)).await;
    assert!(cleartext.unwrap_err().starts_with("HTTP/1.0 400"));
    let outsider = Member::start(&[], HTTPS, self_signed());
    let error = outsider.ask(&server).await.unwrap_err();
    assert!(error.contains("AccessDenied"), "{error}");
    let lines = server.rejections(1).await;
    let reason = SecretError::NotPresented.to_string();
    assert!(lines.iter().any(|line| line.contains(&reason)), "{lines:?}");

    // An http URL does not begin to use the member's certificate.
    let mut http = Member::start(&[OLD], HTTP, self_signed());
    http.url.scheme = crate::Scheme::Https;
    let error = outsider.ask(&http).await.unwrap_err();
    assert!(error.contains("AccessDenied"), "{error}");
}

#[tokio::test]
async fn connecting_to_a_member_without_a_secret_names_the_flag() {
    for url in [HTTP, HTTPS] {
        let server = Member::start(&[], url, self_signed());
        let result = Member::new(&[OLD]).ask(&server).await;
        assert_eq!(result, Err(SecretError::NotAccepted.to_string()), "{url}");
    }
}

#[tokio::test]
async fn members_connect_if_they_share_any_secret() {
    let sets: [&[&str]; 5] = [&[OLD], &[OLD, NEW], &[NEW, OLD], &[NEW], &[OTHER, NEW]];
    let members = sets.map(Member::new);
    for (client, ours) in members.iter().zip(sets) {
        for (server, theirs) in members.iter().zip(sets) {
            let expected = if ours.iter().any(|secret| theirs.contains(secret)) {
                Ok(true)
            } else {
                Err(SecretError::Mismatch.to_string())
            };
            assert_eq!(client.ask(server).await, expected, "{ours:?} {theirs:?}");
        }
    }
}

#[tokio::test]
async fn a_mismatch_is_explained_on_both_sides_and_logged_once() {
    let client = Member::new(&[OLD]);
    let server = Member::new(&[NEW]);
    for _ in 0..5 {
        let error = client.ask(&server).await.unwrap_err();
        assert!(error.starts_with("the join secrets differ"), "{error}");
    }
    let lines = server.rejections(5).await;
    assert_eq!(lines.len(), 1, "{lines:?}");
    assert!(lines[0].contains("the join secrets differ"), "{lines:?}");
}

/// JOINSECRET-1. These clients accept the server, so the server's own check must refuse them.
#[tokio::test]
async fn the_server_requires_a_certificate_for_the_key_that_signs() {
    let member = Member::new(&[OLD]);
    let [key, other_key] = [(); 2].map(|()| KeyPair::generate_for(&PKCS_ED25519).unwrap());
    let issue = |secret, key| Authority::derive(secret).issue(key).unwrap();
    for (case, certificates, is_served) in [
        ("valid", vec![issue(OLD, &key)], true),
        ("none", vec![], false),
        ("other secret", vec![issue(OTHER, &key)], false),
        ("other key", vec![issue(OLD, &other_key)], false),
        ("other key behind the own", vec![issue(OTHER, &key), issue(OLD, &other_key)], false),
    ] {
        let result = member.present(certificates, &key, &member).await;
        assert_eq!(result.is_ok(), is_served, "{case}: {result:?}");
    }
}

/// JOINSECRET-1
#[tokio::test]
async fn the_client_requires_a_signature_by_the_certified_key() {
    let member = Member::new(&[OLD]);
    let [key, other_key] = [(); 2].map(|()| KeyPair::generate_for(&PKCS_ED25519).unwrap());
    for (certified, is_accepted) in [(&key, true), (&other_key, false)] {
        let certificate = Authority::derive(OLD).issue(certified);
        let config = member.secrets().handshake().server_config().unwrap();
        let mut config = Arc::unwrap_or_clone(config);
        let keys = config.crypto_provider().key_provider;
        let signer = keys.load_private_key(key.serialize_der().try_into().unwrap());
        let identity = CertifiedKey::new(vec![certificate.unwrap()], signer.unwrap());
        config.cert_resolver = Arc::new(SingleCertAndKey::from(identity));
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = Url::parse(&format!("https://{}", listener.local_addr().unwrap())).unwrap();
        let serve = async {
            let acceptor = tokio_rustls::TlsAcceptor::from(Arc::new(config));
            acceptor.accept(listener.accept().await?.0).await
        };
        let (_, connected) = tokio::join!(serve, member.tls.connect(&url));
        assert_eq!(connected.is_ok(), is_accepted, "{connected:?}");
    }
}

/// JOINSECRET-2, JOINSECRET-4
#[tokio::test]
async fn each_handshake_has_a_new_anonymous_certificate_that_is_not_monitored() {
    let member = Member::new(&[OLD]);
    let mut keys = Vec::new();
    for _ in 0..2 {
        let stream = member.tls.connect(&member.url).await.unwrap();
        assert!(!format!("{stream:?}").contains(OLD));
        let Stream::Right(stream) = stream else { panic!("no TLS") };
        let certificates = stream.get_ref().1.peer_certificates().unwrap();
        let (_, certificate) = X509Certificate::from_der(&certificates[0]).unwrap();
        assert_eq!(certificate.subject().to_string(), "CN=member");
        assert_eq!(certificate.issuer().to_string(), "CN=join secret");
        assert_eq!(certificate.extensions(), []);
        keys.push(certificate.public_key().raw.to_vec());
    }
    assert_ne!(keys[0], keys[1]);
    assert_eq!(member.tls.certificates(), []);
    let urls = std::slice::from_ref(&member.url);
    assert!(member.tls.wrong_hosts(&[], urls).is_empty());
}

/// Members of different versions must derive the same key. The value is from Python and OpenSSL.
#[test]
fn the_derivation_of_the_authority_never_changes() {
    let id = Authority::derive(OLD).id.map(|byte| format!("{byte:02x}"));
    let expected = "63693c36c29dfeac0f4e5134604a1309e6906781b938c1595605b80d6c11ce84";
    assert_eq!(id.concat(), expected);
}

/// JOINSECRET-3
#[tokio::test]
async fn rotation_ends_only_the_links_that_proved_nothing_but_the_old_secret() {
    let a = Member::new(&[OLD]);
    let b = Member::new(&[OLD]);
    let left = Member::new(&[OLD]);
    let mut outgoing = a.link(&left).await;
    let mut incoming = left.link(&a).await;

    a.set_secrets(&[OLD, NEW]);
    assert_eq!(a.ask(&b).await, Ok(true));
    b.set_secrets(&[OLD, NEW]);
    let mut newer = [a.link(&b).await, b.link(&a).await];
    assert!(echoes(&mut outgoing).await && echoes(&mut incoming).await);

    // The links are idle and no handshake follows, so the member must notice the change by itself.
    a.set_secrets(&[NEW]);
    let error = eventually(outgoing.read_u8()).await.unwrap_err();
    assert_eq!(error.to_string(), SecretError::Removed.to_string());
    eventually(incoming.read_u8()).await.unwrap_err();

    b.set_secrets(&[NEW]);
    assert_eq!(b.ask(&a).await, Ok(true));
    for link in &mut newer {
        assert!(echoes(link).await);
    }
    assert_eq!(left.ask(&a).await, Err(SecretError::Mismatch.to_string()));
}

/// JOINSECRET-3
#[tokio::test]
async fn a_secret_that_is_removed_during_the_handshake_proves_nothing() {
    use rustls::server::danger::ClientCertVerifier as _;

    let member = Member::new(&[OLD]);
    let handshake = member.secrets().handshake();
    let key = KeyPair::generate().unwrap();
    let now = UnixTime::now();
    let certificate = Authority::derive(OLD).issue(&key).unwrap();
    handshake.verify_client_cert(&certificate, &[], now).unwrap();
    let socket = dial(&member.url).await.unwrap().into_std().unwrap();
    member.secrets().register(&handshake, &socket).unwrap();
    member.set_secrets(&[NEW]);
    member.tls.reload(Role::Peer).await;
    member.secrets().register(&handshake, &socket).unwrap_err();
}

#[tokio::test]
async fn dropping_a_connection_closes_both_of_its_descriptors() {
    let client = Member::new(&[OLD]);
    let server = Member::new(&[OLD]);
    drop(client.link(&server).await);
    let is_open = |proof: &Weak<Proof>| proof.strong_count() > 0;
    assert_eq!(server.secrets().state().connections.len(), 1);
    let closed = async {
        while server.secrets().state().connections.iter().any(is_open) {
            tokio::task::yield_now().await;
        }
    };
    eventually(closed).await;
    let _link = client.link(&server).await;
    assert_eq!(server.secrets().state().connections.len(), 1);
}

/// CERTFILE-1, JOINSECRET-4
#[tokio::test]
async fn an_invalid_file_keeps_the_secrets_and_is_logged_once() {
    let client = Member::new(&[OLD]);
    let server = Member::new(&[OLD]);
    let mut link = client.link(&server).await;
    let path = server.file().display().to_string();
    let cases: [(Option<&[&str]>, _); 3] = [
        (None, "no such file"),
        (Some(&[]), "no secret found"),
        (Some(&[NEW, "short-for-tests"]), "line 2 has fewer"),
    ];
    for (secrets, reason) in cases {
        match secrets {
            Some(secrets) => server.set_secrets(secrets),
            None => fs::remove_file(server.file()).unwrap(),
        }
        for _ in 0..3 {
            assert_eq!(client.ask(&server).await, Ok(true), "{reason}");
        }
        assert!(echoes(&mut link).await);
        let lines = logged(|_, line| line.contains(&path) && line.contains(reason));
        assert_eq!(lines.len(), 1, "{lines:?}");
    }
    server.set_secrets(&[NEW]);
    assert!(client.ask(&server).await.is_err());
    let leaks = logged(|_, line| line.contains("-for-tests"));
    assert!(leaks.is_empty(), "{leaks:?}");
}

#[tokio::test]
async fn certfile_3_hung_files_stay_in_use_and_are_logged_once() {
    let server = Member::start(&[OLD], HTTPS, self_signed());
    let certificates = server.tls.certificates();
    let files = [server.file(), certificates[0].path.clone()];
    for file in &files {
        // Opening a FIFO for reading blocks until it has a writer.
        let fifo = file.with_extension("fifo");
        let created = Command::new("mkfifo").arg(&fifo).status();
        assert!(created.unwrap().success());
        fs::rename(fifo, file).unwrap();
    }
    let with_secret = Member::new(&[OLD]);
    let with_certificate = Member::start(&[], HTTPS, self_signed());
    for _ in 0..3 {
        assert_eq!(with_secret.ask(&server).await, Ok(true));
        assert_eq!(with_certificate.ask(&server).await, Ok(false));
        assert_eq!(server.tls.certificates(), certificates);
    }
    for file in &files {
        let path = file.display().to_string();
        let lines = logged(|_, line| line.contains(&path) && line.contains("timed out reading"));
        assert_eq!(lines.len(), 1, "{lines:?}");
    }

    // The volume responds again, and the file has another secret.
    let mut options = fs::File::options();
    let writer = options.read(true).write(true).open(server.file()).unwrap();
    server.set_secrets(&[NEW]);
    drop(writer);
    eventually(async { while with_secret.ask(&server).await.is_ok() {} }).await;
}

/// JOINSECRET-4
#[test]
fn an_invalid_file_is_refused_at_the_start() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("secret");
    let settings = Settings { join_secret_file: Some(file.clone()), ..Settings::default() };
    let check = |content: &[u8]| {
        fs::write(&file, content).unwrap();
        let loaded = Tls::load(&settings, directory.path(), [&[], &[]]);
        assert_eq!(loaded.is_ok(), Tls::check(&settings).is_ok());
        loaded.map(drop).map_err(|error| error.to_string())
    };
    let lines = |count| format!("{OLD}\n").repeat(count).into_bytes();
    let cases: [(&[u8], _); 7] = [
        (b" \n\n", "no secret found; create a secret with `quorate util secret"),
        (&OLD.as_bytes()[..31], "line 1 has fewer than 32 characters; create"),
        (&"ä".repeat(31).into_bytes(), "line 1 has fewer"),
        (&[0xff; 40], "not a text file; create"),
        (b"\xff\xfea\0b\0\r\0\n\0", "the text is in UTF-16, not UTF-8; create"),
        (b"\n# the secret of the cluster in the basement", "line 2 looks like a comment"),
        (&lines(9), "more than 8 secrets"),
    ];
    for (content, reason) in cases {
        let error = check(content).unwrap_err();
        assert!(error.starts_with("--join-secret-file: "), "{error}");
        assert!(error.contains(reason), "{error}");
        assert!(!error.contains("-for-tests"), "{error}");
    }
    assert_eq!(check(&OLD.as_bytes()[..32]), Ok(()));
    assert_eq!(check(&lines(8)), Ok(()));
}

#[tokio::test]
async fn blank_lines_and_surrounding_spaces_are_ignored() {
    let server = Member::new(&["", &format!("  {OLD} \r"), ""]);
    assert_eq!(Member::new(&[OLD]).ask(&server).await, Ok(true));
}
