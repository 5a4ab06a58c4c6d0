//! Selection with TLS: by the client's certificate, and by the server name.

use std::net::SocketAddr;
use std::sync::Arc;

use futures_util::stream::{FuturesUnordered, StreamExt as _};
use quorate_embedded::{Member, block_on};
use quorate_net::Scheme;
use quorate_net::tls::{Transport, client_config};
use quorate_store::tenant::{Change, Limit};
use quorate_testkit::certificates::Authority;
use serde_json::json;
use tempfile::TempDir;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

use super::client::{
    ANONYMOUS, CONTRADICTORY, Client, HANG_TIMEOUT, NOT_SERVED, assert_refused, change, create,
    start_with,
};

const A: &str = "quorate://tenant/a";
const B: &str = "quorate://tenant/b";
/// An address is not sent as a server name.
const NO_NAME: &str = "127.0.0.1";

/// A member that requires certificates, with the tenants `a` and `b`, which are not open.
struct Setup {
    member: Member,
    authority: Authority,
    _directory: TempDir,
}

impl Setup {
    async fn start() -> Self {
        let directory = TempDir::new().expect("a directory");
        let authority = Authority::new(directory.path(), "ca").expect("an authority");
        let server = authority.server().expect("a certificate");
        let member = start_with(|config| {
            config.tls.clients = Transport {
                cert_file: Some(server.cert),
                key_file: Some(server.key),
                trusted_ca_file: Some(authority.file.clone()),
                client_cert_auth: true,
                ..Transport::default()
            };
            config.member.client_cert_auth = true;
            config.listen_client_urls[0].url.scheme = Scheme::Https;
            config.listen_metrics_urls[0].url.scheme = Scheme::Https;
            let secure = config.listen_client_urls[0].url.clone();
            config.member.advertise_client_urls.push(secure);
        });
        let member = member.await;
        create(&member.node, 0xa, "a", false).await;
        create(&member.node, 0xb, "b", false).await;
        Self { member, authority, _directory: directory }
    }

    /// Connects with a certificate for root that has `uris`.
    async fn tls(&self, to: SocketAddr, server_name: &str, uris: &[&str]) -> TlsStream<TcpStream> {
        let identity = self.authority.sign("client", "root", uris);
        let identity = identity.expect("a certificate");
        let config = client_config(None, Some((&identity.cert, &identity.key)), true);
        let connector = TlsConnector::from(Arc::new(config.expect("its files")));
        let socket = TcpStream::connect(to).await.expect("it listens");
        let name = server_name.to_owned().try_into().expect("a name");
        connector.connect(name, socket).await.expect("a handshake")
    }

    async fn connect(&self, server_name: &str, uris: &[&str]) -> Client {
        let stream = self.tls(self.member.client.address, server_name, uris);
        Client::over(stream.await, server_name).await.0
    }
}

/// SELECT-1, SELECT-2.
#[test]
fn a_certificate_selects_its_tenant_or_is_refused() {
    block_on(async {
        let setup = Setup::start().await;
        for (uris, name) in [(&[][..], "default"), (&[A], "a"), (&[B], "b")] {
            setup.connect(NO_NAME, uris).await.put(name).await.unwrap();
        }
        let invalid = Err("exactly one URI");
        for (server_name, uris, expected) in [
            (NO_NAME, &["spiffe://x/y"][..], Ok("default")),
            (NO_NAME, &["spiffe://x/y", A], Ok("a")),
            ("b.m1.etcd.test", &[B], Ok("b")),
            ("b.etcd.test", &[A], Err(CONTRADICTORY)),
            ("unknown.etcd.test", &[A], Err(CONTRADICTORY)),
            ("a.etcd.test", &[], Err(NOT_SERVED)),
            ("a.etcd.test", &["quorate://tenant/c"], Err(NOT_SERVED)),
            (NO_NAME, &["quorate://tenant/c"], Err(NOT_SERVED)),
            (NO_NAME, &[A, B], invalid),
            (NO_NAME, &[A, A], invalid),
            (NO_NAME, &["quorate://tenant/A"], invalid),
            (NO_NAME, &["quorate://tenant/0a"], invalid),
            (NO_NAME, &["quorate://tenant/+a"], invalid),
            (NO_NAME, &["quorate://tenant/0"], invalid),
            (NO_NAME, &["quorate://tenant/a/"], invalid),
            (NO_NAME, &["QUORATE://tenant/a"], invalid),
            (NO_NAME, &["quorate://other/a"], invalid),
        ] {
            let value = setup.connect(server_name, uris).await.get().await;
            match expected {
                Ok(name) => assert_eq!(value.unwrap(), name, "{server_name} {uris:?}"),
                Err(text) => assert_refused(value, text),
            }
        }
        // Twice, because the first request of a connection takes another path.
        for uris in [&[][..], &[A]] {
            let client = setup.connect(NO_NAME, uris).await;
            for _ in 0..2 {
                assert_refused(client.at("b.etcd.test").get().await, CONTRADICTORY);
                assert_refused(client.at("b.etcd.test").get().await, CONTRADICTORY);
                client.at("any").get().await.unwrap();
            }
        }
        let client = setup.connect(NO_NAME, &[A]).await;
        let list = client.ok("Cluster/MemberList", json!({})).await;
        let secure = setup.member.url.replace("http", "https");
        assert_eq!(list["members"][0]["clientURLs"], json!([secure]));
        drop(client);
        let client = setup.connect("a.etcd.test", &[A]).await;
        let list = client.ok("Cluster/MemberList", json!({})).await.to_string();
        assert!(list.contains("https://a.") && !list.contains("http://"));
        drop(client);
        setup.member.stop().await;
    });
}

#[test]
fn a_connection_counts_for_its_tenant_from_the_handshake_on() {
    block_on(async {
        let setup = Setup::start().await;
        super::limits::set(&setup.member, Limit::Connections, 1).await;
        let (address, node) = (setup.member.client.address, &setup.member.node);
        let store = node.view_cluster(|state| state.find_by_id(0xa)).await.unwrap();
        let mut silent = Vec::new();
        for _ in 0..20 {
            silent.push(setup.tls(address, NO_NAME, &[A]).await);
        }
        let is_counted = async {
            while node.state().load(store).usage.total.refused < 19 {
                tokio::task::yield_now().await;
            }
        };
        timeout(HANG_TIMEOUT, is_counted).await.unwrap();
        // Only a connection that has reached its own timeout gets a response.
        let mut ends: FuturesUnordered<_> =
            silent.iter_mut().map(|stream| stream.read_u8()).collect();
        for _ in 0..19 {
            ends.next().await.unwrap().unwrap_err();
        }
        setup.connect(NO_NAME, &[B]).await.put("1").await.unwrap();
        setup.member.stop().await;
    });
}

/// ISSUER-1.
#[test]
fn a_common_name_is_a_user_only_in_the_store_of_its_certificate() {
    block_on(async {
        let setup = Setup::start().await;
        for uris in [&[A][..], &[]] {
            let client = setup.connect(NO_NAME, uris).await;
            client.enable().await;
            client.put("root").await.unwrap();
            assert_eq!(client.http("GET", "/v2/keys", "").await.0, 200);
        }
        let client = setup.connect("a.etcd.test", &[]).await;
        assert_refused(client.get().await, ANONYMOUS);
        assert_eq!(client.http("GET", "/v2/keys", "").await.0, 401);
        assert_eq!(client.log_in("root").await.get().await.unwrap(), "root");
        change(&setup.member.node, Change::Delete { id: 0xa }).await;
        create(&setup.member.node, 0xc, "a", true).await;
        for server_name in [NO_NAME, "a.etcd.test"] {
            assert_refused(setup.connect(server_name, &[A]).await.get().await, NOT_SERVED);
        }
        setup.member.stop().await;
    });
}

#[test]
fn a_certificate_of_a_tenant_is_refused_at_other_ports() {
    block_on(async {
        let setup = Setup::start().await;
        for (uris, is_served) in [(&[][..], true), (&[A], false), (&[A, B], false)] {
            let mut stream = setup.tls(setup.member.metrics.address, NO_NAME, uris).await;
            let _ = stream.write_all(b"GET /metrics HTTP/1.1\r\n\r\n").await;
            assert_eq!(stream.read_u8().await.is_ok(), is_served, "{uris:?}");
        }
        setup.member.stop().await;
    });
}
