//! Converts the arguments of the command to the settings of a client.

use std::ffi::OsString;
use std::path::PathBuf;

use clap::{Args as _, Command, FromArgMatches as _};
use quorate_client::settings::Settings;

use crate::command::Migrate;

impl Migrate {
    /// How to connect to etcd.
    pub(super) fn source(&self) -> Settings {
        let files = [&self.from_cacert, &self.from_cert, &self.from_key];
        Settings {
            tenant: self.from_tenant.clone(),
            ..self.settings(self.source_urls(), self.from_user.as_ref(), files)
        }
    }

    /// How to connect to the new cluster.
    pub(super) fn target(&self) -> Settings {
        let files = [&self.to_cacert, &self.to_cert, &self.to_key];
        let tenant = self.target_tenant().cloned();
        let has_same_users = !self.without_auth && self.prefix.is_none() && tenant.is_none();
        let copied = self.from_user.as_ref().filter(|_| has_same_users);
        Settings {
            tenant,
            ..self.settings(&self.to, self.to_user.as_ref().or(copied), files)
        }
    }

    /// The settings of a client, whose defaults are those of `quoratectl`.
    fn settings(
        &self,
        urls: &str,
        user: Option<&String>,
        files: [&Option<PathBuf>; 3],
    ) -> Settings {
        // Checksums of large databases take a while.
        let timeout = format!("--command-timeout={}s", self.stall_timeout.max(30));
        let words = ["", &timeout, "--endpoints", urls];
        let mut words = Vec::from_iter(words.map(OsString::from));
        if let Some(user) = user {
            words.extend(["--user".into(), user.into()]);
        }
        for (flag, file) in ["--cacert", "--cert", "--key"].into_iter().zip(files) {
            if let Some(file) = file {
                words.extend([flag.into(), file.into()]);
            }
        }
        let matches = Settings::augment_args(Command::new("")).get_matches_from(words);
        Settings::from_arg_matches(&matches).expect("flags with a value each")
    }
}
