//! A certificate authority in two files, for the commands that create certificates. No file is ever
//! overwritten.

use std::error::Error;
use std::fmt::Display;
use std::fs::{self, OpenOptions, Permissions};
use std::io::Write as _;
use std::os::unix::fs::{OpenOptionsExt as _, PermissionsExt as _};
use std::path::Path;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa,
    Issuer, KeyPair, KeyUsagePurpose, PKCS_ECDSA_P256_SHA256, PublicKeyData as _,
};
use rustls::pki_types::PrivateKeyDer;
use x509_parser::prelude::{FromDer as _, X509Certificate};

use super::pem::{self, Pem};

/// The error names the file, and is for the operator.
type Result<T> = std::result::Result<T, Box<dyn Error>>;

const HOUR: Duration = Duration::from_secs(3_600);
/// Validity. Apple's systems refuse a server's certificate that is valid for longer.
const DAYS: u32 = 825;
const AUTHORITY_DAYS: u32 = 3_650;

/// Signs certificates.
pub struct Authority {
    issuer: Issuer<'static, KeyPair>,
    certificate: String,
    key: String,
}

/// The subject of a certificate.
#[derive(Clone, Copy, Debug)]
pub enum Holder<'a> {
    /// A client.
    Client,
    /// A server with these hosts, which is also a client.
    Member(&'a [String]),
}

impl Authority {
    /// Reads an authority. Also returns a warning if it expires before a new certificate.
    ///
    /// # Errors
    /// If a file is invalid, the two do not match, or the authority has expired.
    pub fn read(cert: &Path, key: &Path) -> Result<(Self, Option<String>)> {
        let chain = read_pem(cert)?.certificates().map_err(|error| named(cert, error))?;
        let key_der = read_pem(key)?.private_key().map_err(|error| named(key, error))?;
        let pair = KeyPair::try_from(&key_der).map_err(|error| named(key, error))?;
        let der = &chain[0];
        let (_, parsed) = X509Certificate::from_der(der).map_err(|error| named(cert, error))?;
        // With the wrong key, signing would succeed, but nobody could verify the certificates.
        if parsed.public_key().subject_public_key.data != pair.der_bytes() {
            return Err(named(key, format!("key does not match {}", cert.display())));
        }
        let now_s = SystemTime::now().duration_since(UNIX_EPOCH)?.as_secs().cast_signed();
        let days = (parsed.validity().not_after.timestamp() - now_s).div_euclid(24 * 3_600);
        if days < 0 {
            let error = "the CA has expired, so its certificates will be rejected. Renew it, \
                         or use an empty directory to create a new CA";
            return Err(named(cert, error));
        }
        let warning = (days < i64::from(DAYS)).then(|| {
            let cert = cert.display();
            format!(
                "warning: {cert} expires in {days} days; the new certificates will stop working \
                 then"
            )
        });
        let issuer = Issuer::from_ca_cert_der(der, pair).map_err(|error| named(cert, error))?;
        // Members get this text, so it must not have a key that is in the same file.
        let certificate = chain.iter().map(|der| pem::encode("CERTIFICATE", der)).collect();
        Ok((Self { issuer, certificate, key: encode_key(&key_der) }, warning))
    }

    /// Creates an authority, and writes its files.
    ///
    /// # Errors
    /// If a file exists, or cannot be written.
    pub fn create(cert: &Path, key: &Path) -> Result<Self> {
        let mut params = describe("Quorate CA", &[], AUTHORITY_DAYS)?;
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        let pair = generate_key()?;
        let certificate = params.self_signed(&pair)?.pem();
        let key_text = pair.serialize_pem();
        write_new(key, 0o600, &key_text)?;
        write_new(cert, 0o644, &certificate)?;
        let issuer = Issuer::new(params, pair);
        Ok(Self { issuer, certificate, key: key_text })
    }

    /// Its own certificate, in PEM.
    pub fn certificate(&self) -> &str {
        &self.certificate
    }

    /// Its private key, in PEM.
    pub fn key(&self) -> &str {
        &self.key
    }

    /// Writes a certificate and its key.
    ///
    /// # Errors
    /// If a file exists or cannot be written, or a host is invalid.
    pub fn issue(
        &self,
        cert: &Path,
        key: &Path,
        common_name: &str,
        holder: Holder<'_>,
    ) -> Result<()> {
        let hosts = match holder {
            Holder::Member(hosts) => hosts,
            Holder::Client => &[],
        };
        let mut params = describe(common_name, hosts, DAYS)?;
        params.use_authority_key_identifier_extension = true;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
        if matches!(holder, Holder::Member(_)) {
            params.extended_key_usages.push(ExtendedKeyUsagePurpose::ServerAuth);
        }
        // Check both files up front, to avoid leaving a new key next to an old certificate.
        if let Some(file) = [cert, key].into_iter().find(|file| file.exists()) {
            let error = "already exists; delete it first to create a new certificate";
            return Err(named(file, error));
        }
        let pair = generate_key()?;
        let signed = params.signed_by(&pair, &self.issuer)?;
        write_new(key, 0o600, &pair.serialize_pem())?;
        write_new(cert, 0o644, &signed.pem())
    }
}

fn read_pem(file: &Path) -> Result<Pem> {
    Ok(Pem::parse(&fs::read(file).map_err(|error| named(file, error))?))
}

fn encode_key(key: &PrivateKeyDer<'_>) -> String {
    let label = match key {
        PrivateKeyDer::Pkcs1(_) => "RSA PRIVATE KEY",
        PrivateKeyDer::Sec1(_) => "EC PRIVATE KEY",
        _ => "PRIVATE KEY",
    };
    pem::encode(label, key.secret_der())
}

/// Every client supports P-256, and its handshakes are much faster than with rcgen's default.
fn generate_key() -> Result<KeyPair> {
    Ok(KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?)
}

fn describe(common_name: &str, hosts: &[String], days: u32) -> Result<CertificateParams> {
    let mut params = CertificateParams::new(hosts)?;
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, common_name);
    let now = SystemTime::now().duration_since(UNIX_EPOCH)?;
    let now = rcgen::date_time_ymd(1970, 1, 1) + now;
    // The clocks of other machines may be behind.
    params.not_before = now - HOUR;
    params.not_after = now + HOUR * 24 * days;
    Ok(params)
}

/// Writes a new file durably, with the permissions `mode`, regardless of the umask.
///
/// # Errors
/// If the file exists, or cannot be written.
pub fn write_new(path: &Path, mode: u32, content: &(impl AsRef<[u8]> + ?Sized)) -> Result<()> {
    let mut options = OpenOptions::new();
    // Pass the mode at creation too, so that a key is never briefly readable by others.
    let file = options.write(true).create_new(true).mode(mode).open(path);
    let written = file.and_then(|mut file| {
        file.set_permissions(Permissions::from_mode(mode))?;
        file.write_all(content.as_ref())?;
        file.sync_all()?;
        quorate_os::sync_parents(path)
    });
    written.map_err(|error| named(path, error))
}

fn named(file: &Path, error: impl Display) -> Box<dyn Error> {
    format!("{}: {error}", file.display()).into()
}
