//! Certificates that etcd accepts and Quorate cannot verify: who names the cause, and when.

use std::fs;

use anyhow::Result;
use quorate_testkit::certificates::{Authority, Identity};
use quorate_testkit::{Member, Port, program, run};
use rcgen::{CertificateParams, DnType, GeneralSubtree, Issuer, KeyPair, NameConstraints};

const CAUSE: &str = "\"CN=constrained\" has name constraints for directory names";

/// A running member that trusts an ordinary CA, and one with constraints for directory names.
struct Site {
    member: Member,
    port: Port,
    cacert: String,
    ordinary: Identity,
    constrained: Identity,
}

impl Site {
    fn start() -> Result<Self> {
        let [mut member] = Member::group();
        let authority = Authority::new(&member.path(""), "ca")?;
        let mut params = CertificateParams::default();
        params.distinguished_name.push(DnType::CommonName, "constrained");
        params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
        let name = CertificateParams::default().distinguished_name;
        params.name_constraints = Some(NameConstraints {
            permitted_subtrees: vec![GeneralSubtree::DirectoryName(name)],
            excluded_subtrees: Vec::new(),
        });
        let issuer_key = KeyPair::generate()?;
        let cacert = member.path("both.pem").display().to_string();
        fs::write(&cacert, params.self_signed(&issuer_key)?.pem() + &authority.pem)?;

        let constrained = authority.sign("constrained", "app", &[])?;
        let key = KeyPair::generate()?;
        let issuer = Issuer::new(params, issuer_key);
        fs::write(&constrained.cert, CertificateParams::default().signed_by(&key, &issuer)?.pem())?;
        fs::write(&constrained.key, key.serialize_pem())?;

        let port = Port::reserve();
        let mut flags = authority.server()?.flags("");
        flags.push(format!("--trusted-ca-file={cacert}"));
        flags.push(format!("--listen-client-urls={},{}", member.url(), https(&port)));
        member.start(&flags.iter().map(String::as_str).collect::<Vec<_>>());
        member.wait_ready();
        let ordinary = authority.sign("ordinary", "app", &[])?;
        Ok(Self { member, port, cacert, ordinary, constrained })
    }

    fn flags(&self, prefix: &str, identity: &Identity) -> [String; 3] {
        [
            format!("--{prefix}cacert={}", self.cacert),
            format!("--{prefix}cert={}", identity.cert.display()),
            format!("--{prefix}key={}", identity.key.display()),
        ]
    }
}

fn https(port: &Port) -> String {
    port.url().replace("http", "https")
}

/// The TLS library's own error does not name the cause (TLS-5).
#[test]
fn the_start_the_log_and_the_client_name_an_unsupported_feature() {
    let mut site = Site::start().unwrap();
    site.member.process().wait_for_log("both.pem: the certificate");
    let mut get = program("quoratectl");
    get.args(["get", "a", "--command-timeout=2s", "--endpoints", &https(&site.port)]);
    let error = run(get.args(site.flags("", &site.constrained))).failure();
    assert!(error.contains(CAUSE), "{error}");
    site.member.process().wait_for_log("rejected connection");
    let log = site.member.log();
    let line = log.lines().find(|line| line.contains("rejected connection")).unwrap();
    assert!(line.contains("name constraints for directory names"), "{line}");
}

#[test]
fn a_cut_over_waits_for_a_decision_on_unsupported_certificates() {
    let source = Site::start().unwrap();
    let [mut target] = Member::group();
    target.start(&[]);
    target.wait_ready();
    source.member.put("key", "copied");
    let mut migrate = program("quorate");
    migrate.args(["migrate", "--cut-over", "--prefix=key", "--from", &https(&source.port)]);
    migrate.args(["--to", &target.url()]).args(source.flags("from-", &source.ordinary));
    let error = run(&mut migrate).failure();
    for text in [CAUSE, "cannot see etcd's --trusted-ca-file", "--confirm-certificates"] {
        assert!(error.contains(text), "{error}");
    }
    assert_eq!(target.get("key"), None);
    run(migrate.arg("--confirm-certificates")).success();
    assert!(target.get("key").is_some());
}
