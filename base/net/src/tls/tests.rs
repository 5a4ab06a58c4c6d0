//! Handshakes between two members, whose certificate files change between handshakes.

use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;

use rcgen::{
    BasicConstraints, CertificateParams, CertificateRevocationListParams, DistinguishedName,
    DnType, IsCa, Issuer, KeyIdMethod, KeyPair, KeyUsagePurpose, RevokedCertParams, SanType,
    SerialNumber,
};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};

use super::*;
use crate::ListenUrl;

/// A certificate authority, and the directory for the certificates that it signs.
struct Authority {
    issuer: Issuer<'static, KeyPair>,
    pem: String,
    directory: tempfile::TempDir,
}

impl Authority {
    fn new(name: &str) -> Self {
        let mut params = CertificateParams::new(Vec::new()).unwrap();
        params.distinguished_name = called(name);
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        let key = KeyPair::generate().unwrap();
        let pem = params.self_signed(&key).unwrap().pem();
        let directory = tempfile::tempdir().unwrap();
        std::fs::write(directory.path().join("ca.pem"), &pem).unwrap();
        Self { issuer: Issuer::new(params, key), pem, directory }
    }

    /// Another certificate of this authority, with the same key, between the starts of two years.
    fn reissued(&self, name: &str, from: i32, to: i32) -> String {
        let mut params = CertificateParams::new(Vec::new()).unwrap();
        params.distinguished_name = called(name);
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.not_before = rcgen::date_time_ymd(from, 1, 1);
        params.not_after = rcgen::date_time_ymd(to, 1, 1);
        params.self_signed(self.issuer.key()).unwrap().pem()
    }

    fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    /// Writes a certificate for `common_name` and its key; `hosts` are its other names, or URIs.
    fn sign(&self, common_name: &str, hosts: &[&str], serial: u64) -> Transport {
        let (cert, key) = self.signed(common_name, hosts, serial);
        let files = ["crt", "key"].map(|end| self.path(&format!("{common_name}.{end}")));
        std::fs::write(&files[0], cert).unwrap();
        std::fs::write(&files[1], key).unwrap();
        let [cert_file, key_file] = files;
        Transport {
            cert_file: Some(cert_file),
            key_file: Some(key_file),
            trusted_ca_file: Some(self.path("ca.pem")),
            ..Transport::default()
        }
    }

    fn signed(&self, common_name: &str, hosts: &[&str], serial: u64) -> (String, String) {
        let (uris, hosts): (Vec<_>, Vec<_>) =
            hosts.iter().map(|host| (*host).to_owned()).partition(|name| name.contains("://"));
        let mut params = CertificateParams::new(hosts).unwrap();
        let uris = uris.into_iter().map(|uri| SanType::URI(uri.try_into().unwrap()));
        params.subject_alt_names.extend(uris);
        params.distinguished_name = called(common_name);
        params.serial_number = Some(SerialNumber::from(serial));
        let key = KeyPair::generate().unwrap();
        let cert = params.signed_by(&key, &self.issuer).unwrap();
        (cert.pem(), key.serialize_pem())
    }

    fn revoke(&self, serials: &[u64]) -> PathBuf {
        let day = rcgen::date_time_ymd(2026, 1, 1);
        let revoked = serials.iter().map(|serial| RevokedCertParams {
            serial_number: SerialNumber::from(*serial),
            revocation_time: day,
            reason_code: None,
            invalidity_date: None,
        });
        let params = CertificateRevocationListParams {
            this_update: day,
            next_update: rcgen::date_time_ymd(2060, 1, 1),
            crl_number: SerialNumber::from(1),
            issuing_distribution_point: None,
            revoked_certs: revoked.collect(),
            key_identifier_method: KeyIdMethod::Sha256,
        };
        let pem = params.signed_by(&self.issuer).unwrap().pem().unwrap();
        std::fs::write(self.path("crl.pem"), pem).unwrap();
        self.path("crl.pem")
    }
}

fn called(name: &str) -> DistinguishedName {
    let mut names = DistinguishedName::new();
    names.push(DnType::CommonName, name);
    names
}

fn settings(peers: Transport) -> Settings {
    Settings { peers, ..Settings::default() }
}

fn member(peers: Transport) -> Arc<Tls> {
    Tls::outgoing(peers).expect("loaded")
}

/// Connects two members, and sends a few bytes in each direction.
///
/// Returns the common name that the server found in the client's certificate, and whether the
/// client received its bytes back.
async fn handshake(
    server: &Arc<Tls>,
    client: &Arc<Tls>,
) -> (Result<String, String>, io::Result<()>) {
    handshake_on(Role::Peer, server, client).await
}

/// [`handshake`] on any port of the server.
async fn handshake_on(
    role: Role,
    server: &Arc<Tls>,
    client: &Arc<Tls>,
) -> (Result<String, String>, io::Result<()>) {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
    let port = listener.local_addr().unwrap().port();
    let serve = async {
        let (stream, from) = listener.accept().await.unwrap();
        let accepted = server.accept(stream, from, role, false, (), async {}).await;
        let mut accepted = accepted.map_err(|error| error.to_string())?;
        let mut word = [0; 5];
        // If the client rejects the server's certificate, the error appears here.
        let read = accepted.stream.read_exact(&mut word).await;
        read.map_err(|error| error.to_string())?;
        accepted.stream.write_all(&word).await.unwrap();
        accepted.stream.flush().await.unwrap();
        let name = accepted.client.map(|client| client.common_name.to_string());
        Ok(name.unwrap_or_default())
    };
    let connect = async {
        let url = Url::parse(&format!("https://127.0.0.1:{port}")).unwrap();
        let mut stream = client.connect(&url).await?;
        stream.write_all(b"hello").await?;
        stream.flush().await?;
        let mut word = [0; 5];
        stream.read_exact(&mut word).await?;
        assert_eq!(&word, b"hello");
        Ok(())
    };
    tokio::join!(serve, connect)
}

async fn assert_refused(server: &Arc<Tls>, client: &Arc<Tls>, reason: &str) {
    let (served, connected) = handshake(server, client).await;
    let error = served.expect_err("refused");
    assert!(error.contains(reason), "{error}");
    assert!(connected.is_err());
}

#[tokio::test]
async fn members_with_the_same_authority_connect_and_see_the_common_name() {
    let ours = Authority::new("ours");
    let server = member(ours.sign("m1", &["127.0.0.1"], 1));
    let client = member(ours.sign("m2", &["127.0.0.1"], 2));
    let (served, connected) = handshake(&server, &client).await;
    assert_eq!(served, Ok("m2".to_owned()));
    connected.unwrap();
}

/// TLS-1
#[tokio::test]
async fn untrusted_certificates_are_refused_on_either_side() {
    let ours = Authority::new("ours");
    let theirs = Authority::new("theirs");
    let server = member(ours.sign("m1", &["127.0.0.1"], 1));
    let trusting = |transport: Transport| Transport {
        trusted_ca_file: Some(ours.path("ca.pem")),
        ..transport
    };
    let untrusted = member(trusting(theirs.sign("m2", &["127.0.0.1"], 2)));
    assert_refused(&server, &untrusted, "UnknownIssuer").await;
    let nobody =
        member(Transport { trusted_ca_file: Some(ours.path("ca.pem")), ..Transport::default() });
    assert_refused(&server, &nobody, "peer sent no certificates").await;

    let client = member(ours.sign("m3", &["127.0.0.1"], 3));
    let false_server = member(trusting(theirs.sign("m4", &["127.0.0.1"], 4)));
    let (_, connected) = handshake(&false_server, &client).await;
    let error = connected.expect_err("not trusted").to_string();
    assert!(error.contains("UnknownIssuer"), "{error}");
    let misnamed = member(ours.sign("m5", &["127.0.0.2"], 5));
    let (_, connected) = handshake(&misnamed, &client).await;
    let error = connected.expect_err("not for this host").to_string();
    assert!(error.contains("not valid for name \"127.0.0.1\""), "{error}");
}

/// TLS-3
#[tokio::test]
async fn an_authority_is_trusted_only_while_it_is_valid() {
    let ours = Authority::new("ours");
    let other = Authority::new("other");
    let file = ours.path("trusted.pem");
    std::fs::write(&file, &ours.pem).unwrap();
    let strict = member(Transport {
        trusted_ca_file: Some(file.clone()),
        ..ours.sign("m1", &["127.0.0.1"], 1)
    });
    let peer = member(ours.sign("m2", &["127.0.0.1"], 2));
    let expired = ours.reissued("ours", 2000, 2001);
    for (trusted, reason) in [
        (expired.clone(), "CA certificate has expired"),
        (expired.clone() + &other.pem, "CA certificate has expired"),
        (ours.reissued("ours", 3000, 3001), "is not valid yet"),
    ] {
        std::fs::write(&file, trusted).unwrap();
        assert_refused(&strict, &peer, reason).await;
        let error = handshake(&peer, &strict).await.1.expect_err("refused");
        assert!(error.to_string().contains(reason), "{error}");
    }
    let expires_at_s = || strict.certificates()[1].expires_at_s;
    let year = |year| rcgen::date_time_ymd(year, 1, 1).unix_timestamp();
    std::fs::write(&file, other.pem.clone() + &expired).unwrap();
    strict.reload(Role::Peer).await;
    assert_eq!(expires_at_s(), year(2001));

    // The expired certificate of a renewed authority does no harm.
    std::fs::write(&file, expired + &ours.reissued("ours", 2000, 3000)).unwrap();
    assert_eq!(handshake(&strict, &peer).await.0, Ok("m2".to_owned()));
    assert_eq!(handshake(&peer, &strict).await.0, Ok("m1".to_owned()));
    assert_eq!(expires_at_s(), year(3000));
}

/// TLS-3
#[test]
fn an_authority_expires_without_a_change_of_its_file() {
    use rustls::pki_types::UnixTime;
    use rustls::server::danger::ClientCertVerifier as _;

    let ours = Authority::new("ours");
    std::fs::write(ours.path("ca.pem"), ours.reissued("ours", 2000, 2001)).unwrap();
    let file = files::FlagFile::new(String::new(), &ours.path("ca.pem"));
    let rules = verify::Rules::new(files::authorities(&[file]).unwrap().into());
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let verifier = verify::ClientVerifier::new(rules, &provider).unwrap();
    let client = Pem::parse(ours.signed("ann", &[], 1).0.as_bytes()).certificates().unwrap();
    let verify_at = |seconds| {
        let now = UnixTime::since_unix_epoch(std::time::Duration::from_secs(seconds));
        verifier.verify_client_cert(&client[0], &[], now).map(drop)
    };
    assert_eq!(verify_at(978_307_200), Ok(()));
    let expired = rustls::CertificateError::Expired;
    assert_eq!(verify_at(978_307_201), Err(expired.into()));
}

#[tokio::test]
async fn a_certificate_must_have_an_allowed_name() {
    let ours = Authority::new("ours");
    let transport = ours.sign("m1", &["127.0.0.1"], 1);
    let allowing = |cns: &[&str], hosts: &[&str]| {
        let all = |names: &[&str]| names.iter().map(|name| (*name).to_owned()).collect();
        member(Transport {
            allowed_cns: all(cns),
            allowed_hostnames: all(hosts),
            ..transport.clone()
        })
    };
    let good = member(ours.sign("m2", &["127.0.0.1", "etcd.example"], 2));
    let bad = member(ours.sign("m3", &["127.0.0.1", "web.example"], 3));
    for server in [allowing(&["x", "m2"], &[]), allowing(&[], &["y", "etcd.example"])] {
        assert_eq!(handshake(&server, &good).await.0, Ok("m2".to_owned()));
        assert_refused(&server, &bad, "ApplicationVerificationFailure").await;
    }
}

#[tokio::test]
async fn a_peer_is_refused_if_its_certificate_lacks_its_address() {
    let ours = Authority::new("ours");
    let transport = ours.sign("m1", &["127.0.0.1"], 1);
    let server = member(transport.clone());
    let lax = member(Transport { skip_client_san: true, ..transport });
    let elsewhere = member(ours.sign("m2", &["10.9.8.7"], 2));
    assert_refused(&server, &elsewhere, "x509: certificate is valid for 10.9.8.7, not 127.0.0.1")
        .await;
    assert_eq!(handshake(&lax, &elsewhere).await.0, Ok("m2".to_owned()));
    let by_name = member(ours.sign("m3", &["10.9.8.7", "localhost"], 3));
    assert_eq!(handshake(&server, &by_name).await.0, Ok("m3".to_owned()));
    let unnamed = member(ours.sign("m4", &[], 4));
    assert_eq!(handshake(&server, &unnamed).await.0, Ok("m4".to_owned()));
}

/// CERTFILE-1, CERTFILE-2
#[tokio::test]
async fn changed_files_are_reloaded_unless_they_are_invalid() {
    let ours = Authority::new("ours");
    let next = Authority::new("next");
    let server = member(ours.sign("m1", &["127.0.0.1"], 1));
    let old = member(ours.sign("m2", &["127.0.0.1"], 2));
    let new = member(Transport {
        trusted_ca_file: Some(ours.path("ca.pem")),
        ..next.sign("m3", &["127.0.0.1"], 3)
    });
    assert_eq!(handshake(&server, &old).await.0, Ok("m2".to_owned()));
    assert_refused(&server, &new, "UnknownIssuer").await;

    // The file of authorities is first invalid, then missing, then has both authorities, then only
    // the new one.
    let ca = ours.path("ca.pem");
    std::fs::write(&ca, "nonsense").unwrap();
    assert_eq!(handshake(&server, &old).await.0, Ok("m2".to_owned()));
    std::fs::remove_file(&ca).unwrap();
    assert_eq!(handshake(&server, &old).await.0, Ok("m2".to_owned()));
    std::fs::write(&ca, format!("{}{}", ours.pem, next.pem)).unwrap();
    assert_eq!(handshake(&server, &old).await.0, Ok("m2".to_owned()));
    assert_eq!(handshake(&server, &new).await.0, Ok("m3".to_owned()));
    std::fs::write(&ca, &next.pem).unwrap();
    let replaced = member(Transport {
        trusted_ca_file: Some(ca.clone()),
        ..next.sign("m4", &["127.0.0.1"], 4)
    });
    // The server's own certificate is still signed by the old authority.
    let (served, connected) = handshake(&server, &replaced).await;
    assert!(served.is_err() && connected.is_err());

    // First a key that does not belong to the certificate, then a matching pair.
    let (cert, key) = next.signed("m1", &["127.0.0.1"], 5);
    std::fs::write(ours.path("m1.key"), key).unwrap();
    assert!(handshake(&server, &replaced).await.0.is_err());
    std::fs::write(ours.path("m1.crt"), cert).unwrap();
    assert_eq!(handshake(&server, &replaced).await.0, Ok("m4".to_owned()));
    assert_refused(&server, &old, "").await;
}

/// TLS-2
#[tokio::test]
async fn a_revocation_takes_effect_at_the_next_handshake() {
    let ours = Authority::new("ours");
    let server = member(Transport {
        crl_file: Some(ours.revoke(&[9])),
        ..ours.sign("m1", &["127.0.0.1"], 1)
    });
    let client = member(ours.sign("m2", &["127.0.0.1"], 0x80_01));
    assert_eq!(handshake(&server, &client).await.0, Ok("m2".to_owned()));
    ours.revoke(&[9, 0x80_01]);
    assert_refused(&server, &client, "Revoked").await;
    ours.revoke(&[]);
    assert_eq!(handshake(&server, &client).await.0, Ok("m2".to_owned()));
}

/// A failed reload keeps the previous list (CERTFILE-1, PEM-1).
#[tokio::test]
async fn a_revoked_client_stays_refused_when_its_list_is_joined_or_truncated() {
    let ours = Authority::new("ours");
    let first = std::fs::read_to_string(Authority::new("other").revoke(&[7])).unwrap();
    let file = ours.revoke(&[2]);
    let second = std::fs::read_to_string(&file).unwrap();
    let server =
        member(Transport { crl_file: Some(file.clone()), ..ours.sign("m1", &["127.0.0.1"], 1) });
    let client = member(ours.sign("m2", &["127.0.0.1"], 2));
    for (text, errors) in [
        (format!("{}{second}", first.trim_end()), 0),
        (format!("{first}\u{feff}{second}"), 0),
        (format!("{first}{}", &second[..8]), 1),
        (format!("{first}{}", &second[..100]), 1),
        (String::new(), 1),
    ] {
        std::fs::write(&file, text).unwrap();
        assert_refused(&server, &client, "Revoked").await;
        assert_eq!(server.reload_errors().len(), errors);
    }
}

#[tokio::test]
async fn a_revocation_list_in_the_ca_file_is_refused_unless_it_takes_effect() {
    let ours = Authority::new("ours");
    let list = std::fs::read_to_string(ours.revoke(&[2])).unwrap();
    let both = ours.path("both.pem");
    std::fs::write(&both, ours.pem.clone() + &list).unwrap();
    let transport =
        Transport { trusted_ca_file: Some(both.clone()), ..ours.sign("m1", &["127.0.0.1"], 1) };
    for crl_file in [None, Some(ours.revoke(&[]))] {
        let error = Tls::check(&settings(Transport { crl_file, ..transport.clone() }));
        let error = error.unwrap_err().to_string();
        assert!(error.contains("both.pem: a revocation list has no effect"), "{error}");
    }
    let server = member(Transport { crl_file: Some(both), ..transport });
    assert_refused(&server, &member(ours.sign("m2", &["127.0.0.1"], 2)), "Revoked").await;
}

/// The server reads these files twice, and a pipe yields its content once (SECRET-2).
#[tokio::test]
async fn a_certificate_and_its_key_may_come_from_a_pipe() {
    use std::io::Write as _;
    use std::os::fd::AsRawFd as _;

    let ours = Authority::new("ours");
    let (cert, key) = ours.signed("m1", &["127.0.0.1"], 1);
    let (reader, mut writer) = io::pipe().unwrap();
    writer.write_all((cert + &key).as_bytes()).unwrap();
    drop(writer);
    let pipe = Some(PathBuf::from(format!("/dev/fd/{}", reader.as_raw_fd())));
    let client = ours.sign("m2", &["127.0.0.1"], 2);
    let transport = Transport { cert_file: pipe.clone(), key_file: pipe, ..client.clone() };
    Tls::check(&settings(transport.clone())).unwrap();
    let server = member(transport);
    assert_eq!(handshake(&server, &member(client)).await.0, Ok("m2".to_owned()));
    assert_eq!(server.reload_errors(), [""; 0]);
}

/// Returns the server's and the client's end of a new connection.
async fn connect(server: &Arc<Tls>, client: &Arc<Tls>) -> (Stream, Stream) {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
    let url = Url::parse(&format!("https://{}", listener.local_addr().unwrap())).unwrap();
    let accept = async {
        let (stream, from) = listener.accept().await.unwrap();
        server.accept(stream, from, Role::Peer, false, (), async {}).await.unwrap().stream
    };
    let (accepted, connected) = tokio::join!(accept, client.connect(&url));
    (accepted, connected.unwrap())
}

/// Both a read and a write fail that are already waiting, in either direction (TLS-4).
#[tokio::test]
async fn a_revocation_ends_the_open_connections_of_its_certificate_and_no_others() {
    let ours = Authority::new("ours");
    let strict = member(Transport {
        crl_file: Some(ours.revoke(&[])),
        ..ours.sign("m1", &["127.0.0.1"], 1)
    });
    let stolen = member(ours.sign("m2", &["127.0.0.1"], 2));
    let innocent = member(ours.sign("m3", &["127.0.0.1"], 3));
    let (mut incoming, _silent) = connect(&strict, &stolen).await;
    let (_unread, mut outgoing) = connect(&stolen, &strict).await;
    let others = [connect(&strict, &innocent).await, connect(&innocent, &strict).await];
    // Closed connections make room in the registry, and must not displace open ones.
    for _ in 0..10 {
        connect(&strict, &innocent).await;
    }

    let read = tokio::spawn(async move { incoming.read_u8().await.unwrap_err() });
    let write = tokio::spawn(async move {
        tokio::io::copy(&mut tokio::io::repeat(0), &mut outgoing).await.unwrap_err()
    });
    tokio::task::yield_now().await;
    ours.revoke(&[2]);
    for task in [read, write] {
        let ended = tokio::time::timeout(std::time::Duration::from_secs(90), task).await;
        let error = ended.expect("the connection ends").unwrap();
        assert!(error.to_string().contains("was revoked"), "{error}");
    }
    for (mut server, mut client) in others {
        client.write_u8(7).await.unwrap();
        client.flush().await.unwrap();
        assert_eq!(server.read_u8().await.unwrap(), 7);
    }
}

#[tokio::test]
async fn a_revocation_list_applies_only_to_its_own_issuer() {
    let ours = Authority::new("ours");
    let other = Authority::new("other");
    let both = ours.path("both.pem");
    std::fs::write(&both, format!("{}{}", ours.pem, other.pem)).unwrap();
    let trusting_both = |transport| Transport { trusted_ca_file: Some(both.clone()), ..transport };
    let server = member(trusting_both(Transport {
        crl_file: Some(ours.revoke(&[2])),
        ..ours.sign("m1", &["127.0.0.1"], 1)
    }));
    assert_refused(&server, &member(ours.sign("m2", &["127.0.0.1"], 2)), "Revoked").await;
    let same_serial = member(trusting_both(other.sign("m3", &["127.0.0.1"], 2)));
    assert_eq!(handshake(&server, &same_serial).await.0, Ok("m3".to_owned()));
}

/// CERTFILE-3
#[tokio::test]
async fn a_revocation_takes_effect_while_the_certificate_file_hangs() {
    let ours = Authority::new("ours");
    let server = member(Transport {
        crl_file: Some(ours.revoke(&[])),
        ..ours.sign("m1", &["127.0.0.1"], 1)
    });
    let client = member(ours.sign("m2", &["127.0.0.1"], 2));
    // Opening a FIFO for reading blocks until it has a writer.
    let created = Command::new("mkfifo").arg(ours.path("fifo")).status();
    assert!(created.unwrap().success());
    std::fs::rename(ours.path("fifo"), ours.path("m1.crt")).unwrap();
    ours.revoke(&[2]);
    assert_refused(&server, &client, "Revoked").await;
}

#[tokio::test]
async fn a_directly_trusted_certificate_needs_no_authority() {
    let alone = Authority::new("alone");
    let mut params = CertificateParams::new(vec!["127.0.0.1".to_owned()]).unwrap();
    // As `openssl req -x509` creates them.
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let key = KeyPair::generate().unwrap();
    let cert = params.self_signed(&key).unwrap();
    std::fs::write(alone.path("m.crt"), cert.pem()).unwrap();
    std::fs::write(alone.path("m.key"), key.serialize_pem()).unwrap();
    let both = member(Transport {
        cert_file: Some(alone.path("m.crt")),
        key_file: Some(alone.path("m.key")),
        trusted_ca_file: Some(alone.path("m.crt")),
        ..Transport::default()
    });
    let (served, connected) = handshake(&both, &both).await;
    served.unwrap();
    connected.unwrap();
}

#[tokio::test]
async fn members_with_self_signed_certificates_connect() {
    let directory = tempfile::tempdir().unwrap();
    let start = |name: &str| {
        let url = Url::parse("https://127.0.0.1:2380").expect("a URL");
        let urls = [ListenUrl::from_url(url).expect("an address")];
        let settings = settings(Transport { auto: true, ..Transport::default() });
        Tls::load(&settings, &directory.path().join(name), [&[], &urls]).expect("loaded")
    };
    let one = start("one");
    let two = start("two");
    let made = |name: &str| std::fs::read(directory.path().join(name)).unwrap();
    let first = made("one/fixtures/peer/cert.pem");
    let (served, connected) = handshake(&one, &two).await;
    assert_eq!(served, Ok(String::new()));
    connected.unwrap();
    drop(one);
    start("one");
    assert_eq!(made("one/fixtures/peer/cert.pem"), first, "used again");
    assert_ne!(made("two/fixtures/peer/cert.pem"), first);
}

#[tokio::test]
async fn versions_out_of_bounds_are_refused() {
    let ours = Authority::new("ours");
    let of = |min_version, max_version| {
        let mut settings = settings(ours.sign("m1", &["127.0.0.1"], 1));
        settings.min_version = min_version;
        settings.max_version = max_version;
        Tls::load(&settings, Path::new(""), [&[], &[]]).expect("loaded")
    };
    use TlsVersion::{Tls12, Tls13};
    let old = of(Tls12, Tls12);
    let new = of(Tls13, Tls13);
    let any = of(Tls12, Tls13);
    for server in [&old, &new] {
        assert_eq!(handshake(server, &any).await.0, Ok("m1".to_owned()));
    }
    assert_refused(&new, &old, "peer").await;
}

#[tokio::test]
async fn a_cleartext_request_to_a_tls_port_gets_status_400() {
    let ours = Authority::new("ours");
    let server = member(ours.sign("m1", &["127.0.0.1"], 1));
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
    let address = listener.local_addr().unwrap();
    let serve = async {
        let (stream, from) = listener.accept().await.unwrap();
        server.accept(stream, from, Role::Peer, false, (), async {}).await.map(drop)
    };
    let connect = async {
        let mut stream = TcpStream::connect(address).await.unwrap();
        let request = b"GET /version HTTP/1.1\r\nHost: a\r\n\r\n";
        stream.write_all(request).await.unwrap();
        let mut response = String::new();
        stream.read_to_string(&mut response).await.unwrap();
        response
    };
    let (served, response) = tokio::join!(serve, connect);
    assert!(matches!(served, Err(HandshakeError::Cleartext)));
    assert!(response.starts_with("HTTP/1.0 400 "), "{response}");
    assert!(response.ends_with("Client sent an HTTP request to an HTTPS server.\n"));
}

#[tokio::test]
async fn a_stalled_handshake_does_not_block_others() {
    let ours = Authority::new("ours");
    let server = member(ours.sign("m1", &["127.0.0.1"], 1));
    let client = member(ours.sign("m2", &["127.0.0.1"], 2));
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
    let mut slow = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
    slow.write_all(&[0x16, 3, 1]).await.unwrap();
    let (stream, from) = listener.accept().await.unwrap();
    let stalled = {
        let server = server.clone();
        tokio::spawn(async move {
            server.accept(stream, from, Role::Peer, false, (), async {}).await.map(drop)
        })
    };
    assert_eq!(handshake(&server, &client).await.0, Ok("m2".to_owned()));
    assert!(!stalled.is_finished());
    drop(slow);
    assert!(matches!(stalled.await.unwrap(), Err(HandshakeError::Failed(_))));
}

#[test]
fn errors_for_invalid_files_name_the_flag_and_the_file() {
    let ours = Authority::new("ours");
    let good = ours.sign("m1", &["127.0.0.1"], 1);
    let other = ours.sign("m2", &["127.0.0.1"], 2);
    let missing = |path: &str| Some(PathBuf::from(path));
    std::fs::write(ours.path("empty"), "").unwrap();
    for (transport, sentence) in [
        (
            Transport { cert_file: missing("/nowhere/c"), ..good.clone() },
            "--peer-cert-file: /nowhere/c: no such file or directory",
        ),
        (
            Transport { key_file: good.cert_file.clone(), ..good.clone() },
            "m1.crt: no unencrypted PEM private key found",
        ),
        (
            Transport { key_file: other.key_file.clone(), ..good.clone() },
            "--peer-key-file and --peer-cert-file: tls: private key does not match public key",
        ),
        (
            Transport { trusted_ca_file: Some(ours.path("empty")), ..good.clone() },
            "empty: no PEM certificate found",
        ),
        (Transport { crl_file: Some(ours.path("empty")), ..good.clone() }, "--peer-crl-file: "),
    ] {
        let error = Tls::check(&settings(transport)).expect_err("refused");
        assert!(error.to_string().contains(sentence), "{error}");
    }
    Tls::check(&settings(good)).expect("good");
}

#[test]
fn an_unsupported_certificate_is_not_blamed_on_its_key() {
    let ours = Authority::new("ours");
    let transport = ours.sign("m1", &["127.0.0.1"], 1);
    let mut extension = rcgen::CustomExtension::from_oid_content(&[1, 3, 9999], vec![5, 0]);
    extension.set_criticality(true);
    let mut params = CertificateParams::new(Vec::new()).unwrap();
    params.custom_extensions.push(extension);
    let key = KeyPair::generate().unwrap();
    let certificate = params.signed_by(&key, &ours.issuer).unwrap();
    std::fs::write(ours.path("m1.crt"), certificate.pem()).unwrap();
    std::fs::write(ours.path("m1.key"), key.serialize_pem()).unwrap();
    let error = Tls::check(&settings(transport)).expect_err("refused").to_string();
    assert!(error.starts_with("--peer-cert-file: "), "{error}");
    assert!(error.contains("critical extension 1.3.9999") && !error.contains("m1.key"), "{error}");
}

/// The operator learns of them before a client is refused (TLS-5).
#[test]
fn unsupported_certificates_of_a_member_are_named_at_its_start() {
    let ours = Authority::new("ours");
    for (name, cause) in [("rsa-1024", "RSA key of 1024 bits"), ("version-1", "version 1")] {
        let transport = Transport {
            cert_file: Some(fixtures::path(&format!("{name}.crt"))),
            key_file: Some(fixtures::path(&format!("{name}.key"))),
            ..Transport::default()
        };
        let error = Tls::check(&settings(transport)).unwrap_err().to_string();
        assert!(error.starts_with("--peer-cert-file: ") && error.contains(cause), "{error}");
    }
    // The file may have other authorities that work, so this one does not stop the start.
    let clients = Transport {
        trusted_ca_file: Some(fixtures::path("rsa-1024-root.crt")),
        ..ours.sign("m1", &["127.0.0.1"], 1)
    };
    let found = Tls::check(&Settings { clients, ..settings(ours.sign("m2", &[], 2)) }).unwrap();
    let [warning] = &found.clients[..] else { panic!("{found:?}") };
    assert!(warning.contains("rsa-1024-root.crt: ") && warning.contains("1024 bits"), "{warning}");
    assert_eq!(found.peers, [""; 0]);
}

#[test]
fn a_member_reports_when_its_certificates_expire() {
    let ours = Authority::new("ours");
    let transport = ours.sign("m1", &["127.0.0.1"], 1);
    let path = transport.cert_file.clone().unwrap();
    let reported = member(transport.clone()).certificates();
    let default = rcgen::date_time_ymd(4096, 1, 1).unix_timestamp();
    let expected = |expires_at_s| {
        let file = |flag: &str, path, expires_at_s| CertificateFile {
            flag: flag.to_owned(),
            path,
            expires_at_s,
        };
        [
            file("peer-cert-file", path.clone(), expires_at_s),
            file("peer-trusted-ca-file", ours.path("ca.pem"), default),
        ]
    };
    assert_eq!(reported, expected(default));

    // The chain is valid until its first certificate expires.
    let mut params = CertificateParams::new(Vec::new()).unwrap();
    params.not_after = rcgen::date_time_ymd(2030, 1, 1);
    let key = KeyPair::generate().unwrap();
    let intermediate = params.signed_by(&key, &ours.issuer).unwrap().pem();
    let chain = std::fs::read_to_string(&path).unwrap() + &intermediate;
    std::fs::write(&path, chain).unwrap();
    let reported = member(transport).certificates();
    assert_eq!(reported, expected(1_893_456_000));
    assert_eq!(Tls::anonymous().certificates(), []);
}

#[test]
fn a_certificate_that_lacks_the_advertised_host_is_reported() {
    let authority = Authority::new("ca");
    let settings = Settings {
        clients: authority.sign("m1", &["10.0.0.1", "m1.example"], 1),
        peers: authority.sign("m3", &["10.0.0.3"], 2),
        ..Settings::default()
    };
    let tls = Tls::load(&settings, Path::new(""), [&[], &[]]).unwrap();
    let url = |host| vec![Url::parse(&format!("https://{host}:1")).unwrap()];
    assert_eq!(tls.wrong_hosts(&url("m1.example"), &url("10.0.0.3")), [""; 0]);
    let warnings = tls.wrong_hosts(&url("10.0.0.1"), &url("10.0.0.2"));
    let path = authority.path("m3.crt");
    let expected = format!(
        "--peer-cert-file: {} is valid for 10.0.0.3, but this member advertises 10.0.0.2: \
         clients and peers will reject the certificate",
        path.display()
    );
    assert_eq!(warnings, [expected]);
    let cleartext = Url::parse_list("http://10.0.0.2:1").unwrap();
    assert_eq!(tls.wrong_hosts(&cleartext, &cleartext), [""; 0]);
}
