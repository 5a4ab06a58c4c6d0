//! Converts the arguments of the command to the settings of a client.

use std::env;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use quorate_client::cli::terminal::password_of;
use quorate_client::{Settings, check_endpoint};
use quorate_secret::Secret;

use super::errors::note_notice;
use crate::command::Migrate;

/// Has no `Debug`, because both fields may contain a password.
#[derive(Clone)]
struct Login {
    /// NAME or NAME:PASSWORD; empty for none.
    user: String,
    /// Empty if it is in `user`, or needs a prompt.
    password: String,
}

impl Login {
    fn from_flags(user: Option<&str>, password_file: Option<&Path>) -> Result<Self, String> {
        let password = password_file.map(read_password).transpose()?.unwrap_or_default();
        Ok(Self { user: user.unwrap_or_default().to_owned(), password })
    }

    /// The login that `quoratectl` would use.
    fn from_variables() -> Self {
        Self {
            user: env::var("ETCDCTL_USER").unwrap_or_default(),
            password: env::var("ETCDCTL_PASSWORD").unwrap_or_default(),
        }
    }
}

fn variable(name: &str) -> Option<String> {
    env::var(name).ok().filter(|value| !value.is_empty())
}

fn read_password(file: &Path) -> Result<String, String> {
    let name = file.display().to_string();
    let secret = Secret::read(file).map_err(|error| format!("cannot read {name}: {error}"))?;
    let password = password_of(&secret, &name).map_err(|failure| failure.text)?;
    if password.is_empty() {
        return Err(format!("the password file {name} is empty"));
    }
    Ok(password)
}

impl Migrate {
    /// How to connect to etcd, and to the new cluster. Fails if a URL is invalid, or a password
    /// file is unreadable or empty.
    pub(super) fn connections(&self) -> Result<[Settings; 2], String> {
        // Failed connections are retried forever.
        for (flag, urls) in [("--from", self.source_urls()), ("--to", self.target_urls())] {
            for url in urls.split(',') {
                check_endpoint(url).map_err(|error| format!("invalid {flag}: {error}"))?;
            }
        }
        let from =
            Login::from_flags(self.from_user.as_deref(), self.from_password_file.as_deref())?;
        let to = self.target_login(&from)?;
        let files = [&self.from_cacert, &self.from_cert, &self.from_key];
        Ok([self.settings(self.source_urls(), from, files), self.target(to)?])
    }

    fn target(&self, login: Login) -> Result<Settings, String> {
        let files = [&self.to_cacert, &self.to_cert, &self.to_key];
        let mut settings = self.settings(self.target_urls(), login, files);
        // Before the switch, the variables may still describe etcd.
        let is_like_ctl = self.confirm_switch && self.to.is_none();
        if is_like_ctl && let Some(urls) = variable("ETCDCTL_ENDPOINTS") {
            if quorate_net::has_secret_url(&urls) {
                return Err("ETCDCTL_ENDPOINTS has a URL with a login or a query: remove it".into());
            }
            settings.endpoints = urls.split(',').map(str::to_owned).collect();
        }
        if is_like_ctl && settings.cert.is_none() {
            settings.cert = variable("ETCDCTL_CERT").map(PathBuf::from);
            settings.key = variable("ETCDCTL_KEY").map(PathBuf::from);
        }
        if settings.cacert.is_none() && (is_like_ctl || self.target_urls().contains("https://")) {
            settings.cacert = variable("ETCDCTL_CACERT").map(PathBuf::from);
        }
        Ok(settings)
    }

    fn target_login(&self, source_login: &Login) -> Result<Login, String> {
        if self.to_user.is_some() {
            return Login::from_flags(self.to_user.as_deref(), self.to_password_file.as_deref());
        }
        // Once the users are copied, only etcd's password works, whatever the variable says.
        let has_same_users = !self.without_auth && self.prefix.is_none();
        if has_same_users && self.from_user.is_some() {
            return Ok(source_login.clone());
        }
        Ok(Login::from_variables())
    }

    fn settings(&self, urls: &str, login: Login, files: [&Option<PathBuf>; 3]) -> Settings {
        let [cacert, cert, key] = files.map(Clone::clone);
        Settings {
            endpoints: urls.split(',').map(str::to_owned).collect(),
            // Checksums of large databases take a while.
            request_timeout: self.stall_timeout.max(Duration::from_secs(30)),
            user: login.user,
            password: login.password,
            cacert,
            cert,
            key,
            on_notice: Some(Arc::new(note_notice)),
            ..Settings::default()
        }
    }
}
