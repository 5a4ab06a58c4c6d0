//! The error of a single setting, or of a combination of settings.

use quorate_net::UrlError;
use quorate_proto::duration::DurationError;
use quorate_proto::size::SizeError;

/// Why a setting is invalid. The text is etcd's if etcd has one.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
pub enum SettingError {
    /// Any other reason. It may quote a rejected value, which can be any URL (REDACT-1).
    #[error("{}", quorate_net::redact(.0))]
    Invalid(String),
    /// An invalid URL.
    #[error(transparent)]
    Url(#[from] UrlError),
    /// An invalid duration.
    #[error(transparent)]
    Duration(#[from] DurationError),
    /// An invalid size.
    #[error(transparent)]
    Size(#[from] SizeError),
}

/// Returns a [`SettingError`].
pub(super) fn invalid<T>(text: impl Into<String>) -> Result<T, SettingError> {
    Err(SettingError::Invalid(text.into()))
}
