//! Creates a client with the usual settings.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use crate::client::Client;
use crate::error::Error;
use crate::settings::{Notice, Settings};

/// Configures a [`Client`]. [`Settings`] has the defaults, and the rarer options.
#[derive(Clone)]
#[must_use]
pub struct Builder(Settings);

impl Client {
    /// Begins a client of the cluster at these URLs, such as `https://10.0.0.1:2379`.
    pub fn builder(endpoints: impl IntoIterator<Item = impl Into<String>>) -> Builder {
        Builder(Settings {
            endpoints: endpoints.into_iter().map(Into::into).collect(),
            ..Settings::default()
        })
    }
}

impl Builder {
    /// Logs in with this password, again whenever the token expires.
    pub fn user(mut self, name: impl Into<String>, password: impl Into<String>) -> Self {
        self.0.user = name.into();
        self.0.password = password.into();
        self
    }

    /// Trusts the CA certificates in this file, instead of those of the system.
    pub fn cacert(mut self, file: impl Into<PathBuf>) -> Self {
        self.0.cacert = Some(file.into());
        self
    }

    /// Presents the client certificate in these files.
    pub fn identity(mut self, cert: impl Into<PathBuf>, key: impl Into<PathBuf>) -> Self {
        self.0.cert = Some(cert.into());
        self.0.key = Some(key.into());
        self
    }

    /// Sets the timeout for connecting to one endpoint.
    pub fn dial_timeout(mut self, timeout: Duration) -> Self {
        self.0.dial_timeout = timeout;
        self
    }

    /// Sets the timeout for a request, including connecting, logging in and retries.
    pub fn request_timeout(mut self, timeout: Duration) -> Self {
        self.0.request_timeout = timeout;
        self
    }

    /// Passes connection attempts and retries to `handler`, which must not block.
    pub fn on_notice(mut self, handler: impl Fn(Notice<'_>) + Send + Sync + 'static) -> Self {
        self.0.on_notice = Some(Arc::new(handler));
        self
    }

    /// Creates the client. It connects when the first request is sent.
    ///
    /// # Errors
    /// As [`Client::new`].
    pub fn build(self) -> Result<Client, Error> {
        Client::new(self.0)
    }
}
