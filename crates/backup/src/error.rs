//! The errors of backups and restores.

use std::path::PathBuf;

use quorate_log::LogError;

use crate::RecoveryTarget;
use crate::secrets::without_secrets;

/// Why a backup cannot be written or restored.
#[derive(Debug, thiserror::Error)]
pub enum BackupError {
    /// The URL is invalid.
    #[error(
        "the location of backups must be a directory, s3://BUCKET/PATH, gs://BUCKET/PATH or az://CONTAINER/PATH, \
         without credentials or parameters"
    )]
    Url,
    /// An environment variable is invalid.
    #[error("cannot use the variable {0}: {1}")]
    Variable(String, String),
    /// The store refuses conditional writes, with this error.
    #[error(
        "the object store refuses conditional writes: set AWS_CONDITIONAL_PUT=disabled on all \
         members ({})", with_cause(.0)
    )]
    NoConditionalWrites(object_store::Error),
    /// Another cluster has written this object to claim an empty location.
    #[error(
        "another cluster is claiming this location: set --backup-to to an empty location, or \
         delete the object {0} if that cluster no longer runs"
    )]
    Contested(String),
    /// BACKUP-7.
    #[error(
        "the key file {} {}, and a restore needs the key that it had when this server started: put \
         that key back, or restart all members with the new key and an empty location for \
         --backup-to", .0.display(), .1
    )]
    KeyChanged(PathBuf, String),
    /// The key file or a directory cannot be used.
    #[error("{}: {}", .0.display(), .1)]
    File(PathBuf, std::io::Error),
    /// The object store is unreachable, or refuses a request.
    #[error("{}", with_cause(.0))]
    Store(#[from] object_store::Error),
    /// The key is missing or wrong.
    #[error("{0}")]
    Key(&'static str),
    /// An object, named first, is missing or invalid.
    #[error("the object {0} is corrupt: {1}")]
    Corrupt(String, String),
    /// A later version of Quorate wrote this object.
    #[error("the object {0} was written by a newer version of Quorate: upgrade this one")]
    Newer(String),
    /// BACKUP-4.
    #[error(
        "this location has the backups of another cluster, or of this one before a restore, \
         --force-new-cluster or a loss of writes: set --backup-to to an empty location"
    )]
    OtherCluster,
    /// There is nothing to restore from.
    #[error("there is no complete full copy at this location")]
    NoCopy,
    /// The moment is before or after the backup, or in a gap.
    #[error("the backup does not contain {0}")]
    NotCovered(RecoveryTarget),
    /// The new data directory cannot be written.
    #[error("cannot write the restored data: {0}")]
    Log(#[from] LogError),
}

impl BackupError {
    pub(crate) fn corrupt(name: &str, why: impl ToString) -> Self {
        Self::Corrupt(name.to_owned(), why.to_string())
    }
}

/// The text of an HTTP error omits its cause, such as a refused connection or an unknown certificate.
fn with_cause(error: &dyn std::error::Error) -> String {
    let text = error.to_string().replace('\n', " ");
    let cause = std::iter::successors(error.source(), |error| error.source()).last();
    let text = match cause.map(|cause| cause.to_string().replace('\n', " ")) {
        Some(cause) if !text.contains(&cause) => format!("{text}: {cause}"),
        _ => text,
    };
    let text = without_secrets(&text);
    let hints = [
        (
            "certificate",
            "; install CA certificates, or name a file with them in SSL_CERT_FILE",
        ),
        (
            "x-amz-checksum",
            "; if the store supports no checksums, set AWS_CHECKSUM_ALGORITHM=disabled",
        ),
        (
            "scheme is not allowed",
            "; without TLS, set AWS_ALLOW_HTTP=true or AZURE_ALLOW_HTTP=true",
        ),
    ];
    let hint = hints.into_iter().find(|(cause, _)| text.contains(cause));
    text + hint.map_or("", |(_, hint)| hint)
}
