//! Refuses the certificates of tenants, a retired feature (020).
//!
//! Their URI `quorate://tenant/ID` confined them to one tenant. If it were ignored, their common
//! name, which may be `root`, would name a user of the whole cluster.

use std::path::Path;

use quorate_store::retired::TENANTS_REMOVED;
use rustls::pki_types::CertificateDer;
use x509_parser::prelude::GeneralName;

use super::certificate;
use super::error::TlsError;
use super::files::{self, FlagFile};

const URI_SCHEME: &[u8] = b"quorate:";

/// [`check`] for the file that `--cert` names.
pub(super) fn check_file(cert: &Path) -> Result<(), TlsError> {
    let flag = "cert".to_owned();
    let chain = files::certificates(&FlagFile::new(flag.clone(), cert))?;
    let checked = chain.first().map_or(Ok(()), check);
    checked.map_err(|reason| TlsError::File { flag, path: cert.to_owned(), reason })
}

/// Returns the reason for the refusal if the certificate has a URI with the retired scheme.
pub(super) fn check(der: &CertificateDer<'_>) -> Result<(), String> {
    if has_retired_uri(der) {
        return Err(format!("the certificate has a quorate://tenant/ URI: {TENANTS_REMOVED}"));
    }
    Ok(())
}

fn has_retired_uri(der: &CertificateDer<'_>) -> bool {
    let certificate = certificate::read(der);
    let Some(Ok(extension)) = certificate.as_ref().map(|parsed| parsed.subject_alternative_name())
    else {
        // The names cannot be parsed, so search the raw bytes to fail closed.
        return mentions_scheme(der);
    };
    let mut names = extension.iter().flat_map(|list| &list.value.general_names);
    names.any(|name| match name {
        GeneralName::URI(uri) => {
            uri.trim_start().as_bytes().get(..URI_SCHEME.len()).is_some_and(mentions_scheme)
        }
        GeneralName::Invalid(_, bytes) => mentions_scheme(bytes),
        _ => false,
    })
}

fn mentions_scheme(bytes: &[u8]) -> bool {
    bytes.windows(URI_SCHEME.len()).any(|part| part.eq_ignore_ascii_case(URI_SCHEME))
}
