//! Reads the TLS settings, and checks that they are consistent. `quorate_net::tls` reads the files
//! when the server starts.
//!
//! Source: etcd's `transport.TLSInfo` and `embed` (texts included); docs/spec/v3-api.md §3.2, §3.3.

use std::path::Path;

use quorate_net::Url;
use quorate_net::tls::{SUITES, TlsVersion, Transport};

use super::Config;
use super::error::{SettingError, invalid};
use super::settings::Settings;

/// The settings for clients, whose flags have no prefix, or for members (`peer-`).
pub(super) fn transport(settings: &Settings, prefix: &str) -> Transport {
    let flag = |name| format!("{prefix}{name}");
    // etcd's naming is irregular: --cert-file has no prefix, but --client-crl-file does.
    let prefixed = |name| match prefix {
        "" => format!("client-{name}"),
        _ => flag(name),
    };
    Transport {
        cert_file: settings.optional(&flag("cert-file")),
        key_file: settings.optional(&flag("key-file")),
        client_cert_file: settings.optional(&flag("client-cert-file")),
        client_key_file: settings.optional(&flag("client-key-file")),
        client_cert_auth: settings.get(&flag("client-cert-auth")),
        trusted_ca_file: settings.optional(&flag("trusted-ca-file")),
        crl_file: settings.optional(&prefixed("crl-file")),
        allowed_cns: settings.list(&prefixed("cert-allowed-cn")),
        allowed_hostnames: settings.list(&prefixed("cert-allowed-hostname")),
        auto: settings.get(&flag("auto-tls")),
        // The flag for clients has no effect.
        skip_client_san: !prefix.is_empty()
            && settings.get(&prefixed("skip-client-san-verification")),
        skip_verify: false,
    }
}

/// Suites of TLS 1.3, which are always enabled.
const SUITES_13: [&str; 3] =
    ["TLS_AES_128_GCM_SHA256", "TLS_AES_256_GCM_SHA384", "TLS_CHACHA20_POLY1305_SHA256"];
/// Cipher suites that etcd supports and Quorate ignores with a warning, because they are weak.
const WEAK_SUITES: [&str; 16] = [
    "TLS_RSA_WITH_RC4_128_SHA",
    "TLS_RSA_WITH_3DES_EDE_CBC_SHA",
    "TLS_RSA_WITH_AES_128_CBC_SHA",
    "TLS_RSA_WITH_AES_256_CBC_SHA",
    "TLS_RSA_WITH_AES_128_CBC_SHA256",
    "TLS_RSA_WITH_AES_128_GCM_SHA256",
    "TLS_RSA_WITH_AES_256_GCM_SHA384",
    "TLS_ECDHE_ECDSA_WITH_RC4_128_SHA",
    "TLS_ECDHE_ECDSA_WITH_AES_128_CBC_SHA",
    "TLS_ECDHE_ECDSA_WITH_AES_256_CBC_SHA",
    "TLS_ECDHE_RSA_WITH_RC4_128_SHA",
    "TLS_ECDHE_RSA_WITH_3DES_EDE_CBC_SHA",
    "TLS_ECDHE_RSA_WITH_AES_128_CBC_SHA",
    "TLS_ECDHE_RSA_WITH_AES_256_CBC_SHA",
    "TLS_ECDHE_ECDSA_WITH_AES_128_CBC_SHA256",
    "TLS_ECDHE_RSA_WITH_AES_128_CBC_SHA256",
];

/// Checks the TLS settings together with the URLs to listen on. Adds warnings to `settings`.
pub(super) fn check(config: &mut Config, settings: &mut Settings) -> Result<(), SettingError> {
    for (prefix, transport) in [("", &config.tls.clients), ("peer-", &config.tls.peers)] {
        check_transport(prefix, transport)?;
        if transport.auto && transport.cert_file.is_none() && config.tls.self_signed_years == 0 {
            return invalid(format!(
                "--{prefix}auto-tls: selfSignedCertValidity is invalid,it should be greater than 0 \
                 (--self-signed-cert-validity)"
            ));
        }
    }
    check_suites(config, settings)?;
    for (prefix, kind, urls, transport) in [
        ("", "client", &config.listen_client_urls, &config.tls.clients),
        ("", "metrics", &config.listen_metrics_urls, &config.tls.clients),
        ("peer-", "peer", &config.listen_peer_urls, &config.tls.peers),
    ] {
        // The join secret replaces the certificates of peers.
        let has_secret = kind == "peer" && config.join.is_some();
        for listen in urls.iter().filter(|listen| !(has_secret && listen.url.scheme.is_secure())) {
            check_url(settings, prefix, kind, &listen.url, transport)?;
        }
    }
    for (kind, transport) in [("client", &config.tls.clients), ("peer", &config.tls.peers)] {
        if transport.auto && transport.cert_file.is_some() {
            settings.warn_once(format!("ignoring {kind} auto TLS since certs given"));
        }
    }
    Ok(())
}

fn check_transport(prefix: &str, transport: &Transport) -> Result<(), SettingError> {
    let Transport {
        cert_file,
        key_file,
        client_cert_file,
        client_key_file,
        allowed_cns,
        allowed_hostnames,
        ..
    } = transport;
    for (name, cert, key) in
        [("", cert_file, key_file), ("client-", client_cert_file, client_key_file)]
    {
        if cert.is_some() != key.is_some() {
            let key = key.as_deref().unwrap_or(Path::new("")).display();
            let cert = cert.as_deref().unwrap_or(Path::new("")).display();
            return invalid(format!(
                "--{prefix}{name}key-file and --{prefix}{name}cert-file must both be present\
                 [key: {key}, cert: {cert}]"
            ));
        }
    }
    if !allowed_cns.is_empty() && !allowed_hostnames.is_empty() {
        let prefix = if prefix.is_empty() { "client-" } else { prefix };
        return invalid(format!(
            "--{prefix}cert-allowed-cn and --{prefix}cert-allowed-hostname are mutually exclusive \
             (cns={allowed_cns:?}, hostnames={allowed_hostnames:?})"
        ));
    }
    Ok(())
}

/// Checks the versions and the cipher suites, and keeps only the suites of TLS 1.2 that Quorate
/// supports.
fn check_suites(config: &mut Config, settings: &mut Settings) -> Result<(), SettingError> {
    let choice = &mut config.tls;
    let min = choice.min_version;
    let max = choice.max_version;
    if min > max {
        return invalid(format!("min version ({min}) is greater than max version ({max})"));
    }
    if choice.cipher_suites.is_empty() {
        return Ok(());
    }
    if min == TlsVersion::Tls13 {
        return invalid("cipher suites cannot be configured when only TLS1.3 is enabled");
    }
    for name in std::mem::take(&mut choice.cipher_suites) {
        // For two suites, Go also has a name without the suffix `_SHA256`.
        let mut iana = name.to_ascii_uppercase();
        if iana.ends_with("CHACHA20_POLY1305") {
            iana += "_SHA256";
        }
        if SUITES.contains(&iana.as_str()) {
            choice.cipher_suites.push(iana);
        } else if WEAK_SUITES.contains(&iana.as_str()) {
            settings.warn_once(format!(
                "--cipher-suites: {name} is ignored: Quorate only supports suites with forward secrecy and \
                 authenticated encryption"
            ));
        } else if !SUITES_13.contains(&iana.as_str()) {
            return invalid(format!(
                "unexpected TLS cipher suite {name:?} (must be one of: {})",
                SUITES.join(", ")
            ));
        }
    }
    if choice.cipher_suites.is_empty() {
        if max == TlsVersion::Tls12 {
            return invalid("--cipher-suites has no supported suite for TLS 1.2");
        }
        // No TLS 1.2 suite is left, and an empty list would enable the default ones.
        choice.min_version = TlsVersion::Tls13;
    }
    Ok(())
}

fn check_url(
    settings: &mut Settings,
    prefix: &str,
    kind: &str,
    url: &Url,
    transport: &Transport,
) -> Result<(), SettingError> {
    let has_certificate = transport.cert_file.is_some() || transport.auto;
    if url.scheme.is_secure() {
        return if has_certificate {
            Ok(())
        } else {
            invalid(format!(
                "TLS key/cert (--{prefix}cert-file, --{prefix}key-file) must be provided for {kind} \
                 url {url} with HTTPS scheme"
            ))
        };
    }
    if has_certificate && kind != "metrics" {
        settings.warn_once(format!(
            "scheme is HTTP while key and cert files are present; ignoring key and cert \
             files ({kind}-url {url})"
        ));
    }
    if transport.requires_certificates() && kind != "metrics" {
        settings.warn_once(format!(
            "scheme is HTTP while --{prefix}client-cert-auth is enabled; ignoring client cert auth for this \
             URL ({kind}-url {url})"
        ));
    }
    Ok(())
}
