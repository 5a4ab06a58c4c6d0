//! Measures put latency alone, and beside new TLS connections and logins.

use std::io::{Read as _, Write as _};
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use prost::Message;
use quorate_load::{DIGITS, Keys, Pace, Template, Until, Work};
use quorate_proto::etcdserverpb::auth_client::AuthClient;
use quorate_proto::etcdserverpb::{
    AuthEnableRequest, AuthUserGrantRoleRequest, AuthenticateRequest,
};
use rustls::client::Resumption;
use rustls::crypto::aws_lc_rs;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;
use rustls::{ClientConfig, ClientConnection, RootCertStore, Stream};

use super::beside::{Other, TEN, puts};
use super::cases::put;
use super::pair::{Side, fill, fill_all, run};
use super::results::Figures;
use quorate_testkit::certificates::Authority;
use quorate_testkit::{Member, Port, grpc, http, scratch};

const LOGINS_PER_SECOND: u32 = 20;
/// Each opens one connection after the other: together 200/s.
const TLS_CLIENTS: usize = 10;
const TLS_INTERVAL: Duration = Duration::from_millis(50);
const PASSWORD: &str = "correct horse";

/// Measures a server. Both have the same `--bcrypt-cost`.
pub(super) fn measure(side: &mut Side, time: Duration) -> Result<Figures> {
    fill_all(side, put())?;
    // Quorate caches right passwords, also those that it hashed itself. So each login is the first
    // one of its user, and the server is restarted before: both servers run bcrypt for every login.
    let users: Vec<_> = (0..LOGINS_PER_SECOND * time.as_secs() as u32).collect();
    add_users(side, users.clone())?;
    let dir = scratch();
    let authority = Authority::new(dir.path(), "authority")?;
    let https = add_tls_port(&mut side.member, &authority)?;
    let http = side.member.client.number;

    let login = |name: &str| AuthenticateRequest { name: name.into(), password: PASSWORD.into() };
    let token = grpc::runtime()?.block_on(async {
        let mut client = AuthClient::new(grpc::channel(http)?);
        anyhow::Ok(client.authenticate(login("root")).await?.into_inner().token)
    })?;
    let template = auth("Authenticate", &login(DIGITS));
    let work = Work {
        pace: Pace::Open(LOGINS_PER_SECOND),
        ..Work::closed(template, Keys::Each(users), Until::Elapsed(time))
    };
    let side = &*side;
    let log_in = |_: &AtomicBool| {
        let mut generator = side.connect(TEN, &work.templates[0].1)?;
        Ok(run(side, &mut generator, &work)?.per_second())
    };
    let config = Arc::new(config(&authority)?);
    let connect = |stop: &AtomicBool| connect_until(https.number, &config, stop);
    let mut others: Vec<Other<'_>> = vec![("tls_per_second", &connect); TLS_CLIENTS];
    others.push(("logins_per_second", &log_in));
    puts(side, &put().with_token(&token), time, &others)
}

/// Restarts a member with a second client port, which has TLS, and returns that port.
pub(super) fn add_tls_port(member: &mut Member, authority: &Authority) -> Result<Port> {
    let https = Port::reserve();
    let urls = format!("{},https://127.0.0.1:{}", member.url(), https.number);
    member.flags.extend(authority.server()?.flags(""));
    member.flags.push(format!("--listen-client-urls={urls}"));
    member.restart();
    member.wait_ready();
    Ok(https)
}

/// Adds users whose names are these numbers, and root, and enables authentication.
fn add_users(side: &Side, users: Vec<u32>) -> Result<()> {
    let grant = AuthUserGrantRoleRequest { user: "root".into(), role: "root".into() };
    fill(side, auth("UserAdd", &grpc::new_user(DIGITS, PASSWORD)), users)?;
    fill(side, auth("UserAdd", &grpc::new_user("root", PASSWORD)), vec![0])?;
    fill(side, auth("UserGrantRole", &grant), vec![0])?;
    fill(side, auth("AuthEnable", &AuthEnableRequest {}), vec![0])?;
    Ok(())
}

fn auth(method: &str, message: &impl Message) -> Template {
    let path = format!("/etcdserverpb.Auth/{method}");
    Template::grpc(&path, &message.encode_to_vec(), 0)
}

/// Trusts the authority, and never resumes a session: each connection needs a full handshake.
pub(super) fn config(authority: &Authority) -> Result<ClientConfig> {
    let mut roots = RootCertStore::empty();
    roots.add(CertificateDer::from_pem_file(&authority.file)?)?;
    let builder = ClientConfig::builder_with_provider(aws_lc_rs::default_provider().into());
    let builder = builder.with_safe_default_protocol_versions()?;
    let mut config = builder.with_root_certificates(roots).with_no_client_auth();
    config.resumption = Resumption::disabled();
    Ok(config)
}

/// Opens a connection in each interval, at a random time, and sends one request on it. Returns the
/// connections per second.
fn connect_until(port: u16, config: &Arc<ClientConfig>, stop: &AtomicBool) -> Result<f64> {
    let (start, mut done) = (Instant::now(), 0);
    while !stop.load(Ordering::Relaxed) {
        let due = TLS_INTERVAL * done + TLS_INTERVAL.mul_f64(fastrand::f64());
        std::thread::sleep(due.saturating_sub(start.elapsed()));
        let name = IpAddr::from(Ipv4Addr::LOCALHOST).into();
        let mut connection = ClientConnection::new(config.clone(), name)?;
        let mut socket = http::connect(port)?;
        let mut stream = Stream::new(&mut connection, &mut socket);
        stream.write_all(b"GET /version HTTP/1.0\r\n\r\n")?;
        let mut response = [0; 12];
        stream.read_exact(&mut response)?;
        ensure!(response.ends_with(b" 200"), "{}", response.escape_ascii());
        done += 1;
    }
    Ok(f64::from(done) / start.elapsed().as_secs_f64())
}
