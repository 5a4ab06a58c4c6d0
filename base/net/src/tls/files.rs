//! Files of certificates, keys and revocation lists: read at start and again when they change.
//!
//! A change is noticed by the file's inode, size and times; `reloader` decides when to look. This
//! module verifies no certificate.
//!
//! CERTFILE-1: if a file becomes invalid, its last valid content stays in use, and one log line
//!     says which file is invalid and why.
//! CERTFILE-2: a file that changed within the clock tick in which it was read is read again.

use std::fs;
use std::io;
use std::os::unix::fs::{FileTypeExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use quorate_secret::Secret;
use rustls::crypto::aws_lc_rs;
use rustls::pki_types::{CertificateDer, TrustAnchor};
use rustls::sign::CertifiedKey;

use super::certificate::{self, CertificateId, Validity};
use super::{Pem, TlsError, unsupported};

/// A file that a flag names.
#[derive(Clone, Debug)]
pub(super) struct FlagFile {
    /// The flag, without dashes.
    pub(super) flag: String,
    pub(super) path: PathBuf,
    /// As with `<(command)`. A server looks at its files again, so it must keep such a content.
    is_pipe: bool,
}

impl FlagFile {
    pub(super) fn new(flag: String, path: &Path) -> Self {
        // The read reports why a file is inaccessible.
        let is_pipe = fs::metadata(path).is_ok_and(|data| data.file_type().is_fifo());
        Self { flag, path: path.to_owned(), is_pipe }
    }

    /// Describes this file, which has a certificate with its chain.
    pub(super) fn describe_chain(&self, chain: &[CertificateDer<'_>]) -> Option<CertificateFile> {
        let expires_at_s = chain.iter().filter_map(certificate::expires_at).min()?;
        Some(self.describe(expires_at_s))
    }

    /// Describes this file, which has these authorities.
    pub(super) fn describe_authorities(&self, all: &[Authority]) -> Option<CertificateFile> {
        let certificates: Vec<_> =
            all.iter().map(|authority| authority.certificate.clone()).collect();
        Some(self.describe(certificate::first_authority_expires_at(&certificates)?))
    }

    /// Warnings about this file, which has a certificate with its chain.
    pub(super) fn unsupported_in_chain(
        &self,
        chain: &[CertificateDer<'_>],
        trusted: &[&CertificateDer<'_>],
    ) -> Vec<String> {
        let causes = unsupported::in_chain(chain, trusted).into_iter();
        causes.map(|cause| format!("{}: {cause}", self.path.display())).collect()
    }

    /// Warnings about this file, which has these authorities.
    pub(super) fn unsupported_in_authorities(&self, all: &[&CertificateDer<'_>]) -> Vec<String> {
        let causes = all.iter().flat_map(|authority| unsupported::in_authority(authority));
        causes.map(|cause| format!("{}: {cause}", self.path.display())).collect()
    }

    fn describe(&self, expires_at_s: i64) -> CertificateFile {
        let Self { flag, path, .. } = self.clone();
        CertificateFile { flag, path, expires_at_s }
    }

    pub(super) fn unreadable(&self, error: &io::Error) -> TlsError {
        match error.kind() {
            // This text is Go's.
            io::ErrorKind::NotFound => self.invalid("no such file or directory"),
            io::ErrorKind::PermissionDenied => self.invalid(
                "permission denied: the file must be readable by the user running the server",
            ),
            _ => self.invalid(error),
        }
    }

    fn pem(&self) -> Result<Pem, TlsError> {
        let pem = if self.is_pipe {
            Secret::read(&self.path).map(|content| Pem::parse(content.bytes()))
        } else {
            fs::read(&self.path).map(|bytes| Pem::parse(&bytes))
        };
        pem.map_err(|error| self.unreadable(&error))
    }

    pub(super) fn invalid(&self, reason: impl ToString) -> TlsError {
        TlsError::File {
            flag: self.flag.clone(),
            path: self.path.clone(),
            reason: reason.to_string(),
        }
    }
}

pub(super) type Read<T> = fn(&[FlagFile]) -> Result<T, TlsError>;

/// The last valid content of some files.
pub(super) struct Reloading<T> {
    files: Vec<FlagFile>,
    read: Read<T>,
    value: Arc<T>,
    /// Stamps of the files when they were last read, whether they were valid or not.
    stamps: Option<Vec<Stamp>>,
    /// Why the newest content is invalid.
    error: Option<String>,
}

// Not derived, because that would require `T: Clone`.
impl<T> Clone for Reloading<T> {
    fn clone(&self) -> Self {
        Self {
            files: self.files.clone(),
            read: self.read,
            value: self.value.clone(),
            stamps: self.stamps.clone(),
            error: self.error.clone(),
        }
    }
}

impl<T> Reloading<T> {
    /// Reads the files for the first time.
    ///
    /// # Errors
    /// [`TlsError`].
    pub(super) fn open(files: Vec<FlagFile>, read: Read<T>) -> Result<Self, TlsError> {
        // Take the stamps first, so that a change during the read is noticed by the next check.
        let stamps = stamps(&files);
        let value = Arc::new(read(&files)?);
        Ok(Self { files, read, value, stamps, error: None })
    }

    pub(super) fn value(&self) -> &Arc<T> {
        &self.value
    }

    /// Why the newest content is not in use.
    pub(super) fn error(&self) -> Option<String> {
        self.error.clone()
    }

    /// The first file, and its flag.
    pub(super) fn first_file(&self) -> &FlagFile {
        &self.files[0]
    }

    /// Reads the files again if they may have changed. Returns whether there is a new value.
    ///
    /// This may hang, so call it on a clone instead of under a lock.
    pub(super) fn refresh(&mut self) -> bool {
        let now = stamps(&self.files);
        if now.is_some() && now == self.stamps {
            return false;
        }
        self.stamps = now;
        match (self.read)(&self.files) {
            Ok(value) => {
                self.value = Arc::new(value);
                if self.error.take().is_some() {
                    tracing::info!(files = self.names(), "TLS files are valid again");
                }
                true
            }
            // The last valid content stays in use, and each error is logged once (CERTFILE-1).
            Err(error) => {
                let error = error.to_string();
                if self.error.as_ref() != Some(&error) {
                    tracing::error!("{error}; still using the last valid version");
                }
                self.error = Some(error);
                false
            }
        }
    }

    /// The paths, for the log.
    pub(super) fn names(&self) -> String {
        let names = self.files.iter().map(|file| file.path.display().to_string());
        names.collect::<Vec<_>>().join(", ")
    }
}

/// Identifies the content of a file: it changes whenever the file changes.
#[derive(Clone, Eq, PartialEq)]
struct Stamp {
    device: u64,
    inode: u64,
    bytes: u64,
    modified: (i64, i64),
    changed: (i64, i64),
}

/// Longer than the resolution of any file system's timestamps.
const SETTLED: Duration = Duration::from_secs(2);

/// Returns `None` if a file is missing, or changed so recently that another change could leave its
/// stamp the same (CERTFILE-2).
fn stamps(files: &[FlagFile]) -> Option<Vec<Stamp>> {
    let now = SystemTime::now();
    files
        .iter()
        .map(|file| {
            let data = fs::metadata(&file.path).ok()?;
            // Use ctime: unlike mtime, it cannot be preserved by tools such as `cp -p`.
            let changed = SystemTime::UNIX_EPOCH
                .checked_add(Duration::from_secs(u64::try_from(data.ctime()).ok()?))?;
            let settled = now.duration_since(changed).ok()? > SETTLED;
            settled.then(|| Stamp {
                device: data.dev(),
                inode: data.ino(),
                bytes: data.size(),
                modified: (data.mtime(), data.mtime_nsec()),
                changed: (data.ctime(), data.ctime_nsec()),
            })
        })
        .collect()
}

/// Reads a certificate with its chain, and its key.
pub(super) fn identity(files: &[FlagFile]) -> Result<CertifiedKey, TlsError> {
    let [cert_file, key_file] = files else {
        unreachable!("a certificate and a key are two files")
    };
    let chain = cert_file.pem()?.certificates().map_err(|error| cert_file.invalid(error))?;
    if let Some(cause) = unsupported::in_leaf(&chain[0]).first() {
        return Err(cert_file.invalid(cause));
    }
    let key = key_file.pem()?.private_key().map_err(|error| key_file.invalid(error))?;
    CertifiedKey::from_der(chain, key, &aws_lc_rs::default_provider()).map_err(|error| {
        if let rustls::Error::InvalidCertificate(reason) = &error {
            return cert_file.invalid(format!("the certificate cannot be used: {reason}"));
        }
        if !matches!(error, rustls::Error::InconsistentKeys(_)) {
            return key_file.invalid(format!("the key cannot be used: {error}"));
        }
        TlsError::OtherKey {
            key_flag: key_file.flag.clone(),
            key: key_file.path.clone(),
            cert_flag: cert_file.flag.clone(),
            cert: cert_file.path.clone(),
        }
    })
}

/// Reads the certificates of authorities; at least one.
pub(super) fn authorities(files: &[FlagFile]) -> Result<Authorities, TlsError> {
    let [file] = files else { unreachable!("the authorities are in one file") };
    parse_authorities(file, &file.pem()?)
}

/// As [`authorities`], for a server's file that is not also its file of revocation lists. A list in
/// it would let revoked clients in, so the file is refused, as etcd does.
pub(super) fn only_authorities(files: &[FlagFile]) -> Result<Authorities, TlsError> {
    let [file] = files else { unreachable!("the authorities are in one file") };
    let pem = file.pem()?;
    let all = parse_authorities(file, &pem)?;
    if pem.has_revocation_list() {
        return Err(file.invalid(
            "a revocation list has no effect in a CA file: move it to the file of \
             --client-crl-file or --peer-crl-file",
        ));
    }
    Ok(all)
}

fn parse_authorities(file: &FlagFile, pem: &Pem) -> Result<Authorities, TlsError> {
    let certificates = pem.certificates().map_err(|error| file.invalid(error))?;
    let mut all = Authorities::new();
    for (certificate, number) in certificates.into_iter().zip(1..) {
        let authority = Authority::new(certificate)
            .map_err(|error| file.invalid(format!("certificate {number} is invalid: {error}")))?;
        all.push(authority);
    }
    Ok(all)
}

pub(super) type Authorities = Vec<Authority>;

/// A certificate whose signatures are trusted during its validity period.
#[derive(Debug)]
pub(super) struct Authority {
    /// The part that webpki uses, which has no validity period.
    pub(super) anchor: TrustAnchor<'static>,
    pub(super) validity: Validity,
    /// The other side may present this certificate as its own.
    pub(super) certificate: CertificateDer<'static>,
}

impl Authority {
    pub(super) fn new(certificate: CertificateDer<'static>) -> Result<Self, rustls::Error> {
        let mut store = rustls::RootCertStore::empty();
        store.add(certificate.clone())?;
        Ok(Self {
            anchor: store.roots.pop().expect("it was just added"),
            validity: Validity::of(&certificate).ok_or(rustls::CertificateError::BadEncoding)?,
            certificate,
        })
    }
}

/// Reads the authorities that the system trusts. Other programs share that file, so an entry that
/// cannot be used is only logged.
pub(super) fn system_authorities(files: &[FlagFile]) -> Result<Authorities, TlsError> {
    let mut all = Authorities::new();
    for file in files {
        let pem = file.pem()?;
        for certificate in pem.each_certificate() {
            let certificate = certificate.map_err(|error| file.invalid(error));
            match certificate.and_then(|der| Ok(Authority::new(der)?)) {
                Ok(authority) => all.push(authority),
                Err(error) => tracing::warn!(%error, "skipped an entry of the system CA bundle"),
            }
        }
        if all.is_empty() {
            pem.certificates().map_err(|error| file.invalid(error))?;
        }
    }
    Ok(all)
}

/// The file with the authorities that the system trusts.
pub(super) fn system_file() -> Option<PathBuf> {
    const PATHS: [&str; 5] = [
        "/etc/ssl/certs/ca-certificates.crt",
        "/etc/pki/tls/certs/ca-bundle.crt",
        "/etc/ssl/ca-bundle.pem",
        "/etc/pki/ca-trust/extracted/pem/tls-ca-bundle.pem",
        "/etc/ssl/cert.pem",
    ];
    let named = std::env::var_os("SSL_CERT_FILE").map(PathBuf::from);
    let mut paths = named.into_iter().chain(PATHS.map(PathBuf::from));
    paths.find(|path| path.is_file())
}

/// Reads which certificates are revoked. A file may have several lists.
pub(super) fn revoked(files: &[FlagFile]) -> Result<Revoked, TlsError> {
    let mut all = Revoked::new();
    for file in files {
        for list in file.pem()?.revocation_lists().map_err(|error| file.invalid(error))? {
            all.extend(certificate::revoked_ids(list).map_err(|error| file.invalid(error))?);
        }
    }
    Ok(all)
}

pub(super) type Revoked = std::collections::HashSet<CertificateId>;

/// A file with certificates that this process presents or trusts.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct CertificateFile {
    /// The flag that names its file, without dashes.
    pub flag: String,
    /// Its file.
    pub path: PathBuf,
    /// When the first certificate that is still needed expires, in seconds since 1970.
    pub expires_at_s: i64,
}
