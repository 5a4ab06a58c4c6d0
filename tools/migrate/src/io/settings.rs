//! Converts the arguments of the command to the settings of a client.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use quorate_client::Settings;

use super::errors::note_notice;
use crate::command::Migrate;

impl Migrate {
    /// How to connect to etcd.
    pub(super) fn source(&self) -> Settings {
        let files = [&self.from_cacert, &self.from_cert, &self.from_key];
        self.settings(self.source_urls(), self.from_user.as_ref(), files)
    }

    /// How to connect to the new cluster.
    pub(super) fn target(&self) -> Settings {
        let files = [&self.to_cacert, &self.to_cert, &self.to_key];
        let has_same_users = !self.without_auth && self.prefix.is_none();
        let copied = if has_same_users { self.from_user.as_ref() } else { None };
        self.settings(&self.to, self.to_user.as_ref().or(copied), files)
    }

    /// The settings of a client. `user` may contain the password.
    fn settings(
        &self,
        urls: &str,
        user: Option<&String>,
        files: [&Option<PathBuf>; 3],
    ) -> Settings {
        let [cacert, cert, key] = files.map(Clone::clone);
        Settings {
            endpoints: urls.split(',').map(str::to_owned).collect(),
            // Checksums of large databases take a while.
            request_timeout: self.stall_timeout.max(Duration::from_secs(30)),
            user: user.cloned().unwrap_or_default(),
            cacert,
            cert,
            key,
            on_notice: Some(Arc::new(note_notice)),
            ..Settings::default()
        }
    }
}
