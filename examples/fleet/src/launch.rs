//! Decides the user, directory and environment of a unit's command.
//!
//! Everyone who may write below `/fleet/` controls a [`Work`], so only the agent's flags grant more
//! than the rights of an unprivileged user.
//!
//! LAUNCH-1: A command inherits no variable of the agent, and gets its login only on request.
//! LAUNCH-2: If the agent is root, each unit runs as its own user id, or as an allowed user.
//!
//! The owner of the directory `units/NAME` records the unit's user id across restarts of the agent.

use std::collections::BTreeSet;
use std::fs::{self, DirBuilder, Permissions};
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::io;
use std::ops::RangeInclusive;
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _, PermissionsExt as _, chown};
use std::path::{Path, PathBuf, absolute};

use nix::unistd::{Group, User, geteuid};
use quorate_client::Settings;
use serde::{Deserialize, Serialize};

use crate::schedule::Work;
use crate::unit::Environment;

const PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

#[derive(clap::Args)]
#[group(skip)]
pub(crate) struct Flags {
    /// Directory for command output and unit directories.
    #[arg(long, default_value = "/var/lib/quorate-fleet")]
    pub(crate) dir: PathBuf,
    /// Allow units to run as this user; may be repeated.
    #[arg(long = "allow-user", value_name = "NAME")]
    allowed_users: Vec<String>,
    /// UID and GID range for units without a `user`. IDs of existing accounts are skipped.
    #[arg(long, value_name = "FIRST-LAST", default_value = "50000-59999", value_parser = id_range)]
    unit_ids: RangeInclusive<u32>,
}

fn id_range(text: &str) -> Result<RangeInclusive<u32>, &'static str> {
    let bounds = text.split_once('-');
    match bounds.map(|(first, last)| (first.parse(), last.parse())) {
        Some((Ok(first), Ok(last))) if 0 < first && first <= last && last < u32::MAX => {
            Ok(first..=last)
        }
        _ => Err("expected FIRST-LAST, such as 50000-59999"),
    }
}

/// Everything that a keeper needs to start a command.
#[derive(Deserialize, Serialize)]
pub(crate) struct Launch {
    pub(crate) command: Vec<String>,
    pub(crate) environment: Environment,
    /// The unit's own directory.
    pub(crate) home: PathBuf,
    /// The working directory, if it is not `home`.
    pub(crate) directory: Option<PathBuf>,
    /// User and group id; `None` for those of the agent.
    pub(crate) ids: Option<(u32, u32)>,
}

impl Flags {
    /// Creates the agent's directories. Units can pass through them, but not list them.
    pub(crate) fn create_directories(&self) -> io::Result<()> {
        for path in [self.dir.clone(), self.units()] {
            if !path.is_dir() {
                fs::create_dir_all(&path).map_err(|error| at(&path, &error))?;
                fs::set_permissions(&path, Permissions::from_mode(0o711))?;
            }
        }
        Ok(())
    }

    /// Prepares a unit's user and directory. `settings` are the agent's.
    pub(crate) fn launch(
        &self,
        unit: &str,
        work: &Work,
        settings: &Settings,
    ) -> io::Result<Launch> {
        let home = absolute(self.units().join(unit))?;
        let user = work.user.as_ref().map(|name| self.allowed_user(name));
        let user = user.transpose()?;
        // Under root, each unit gets its own user id, or that of an allowed user (LAUNCH-2).
        let ids = match &user {
            _ if !geteuid().is_root() => None,
            Some(user) => Some((user.uid.as_raw(), user.gid.as_raw())),
            None => Some(self.unit_id(unit).map(|id| (id, id))?),
        };
        let created = DirBuilder::new().recursive(true).mode(0o700).create(&home);
        let (uid, gid) = ids.unzip();
        let owned = created.and_then(|()| chown(&home, uid, gid));
        owned.map_err(|error| at(&home, &error))?;

        // The command inherits no variable of the agent (LAUNCH-1).
        let mut environment = Environment::new();
        environment.insert("PATH".to_owned(), PATH.to_owned());
        environment.insert("HOME".to_owned(), home.display().to_string());
        environment.extend(user.map(|user| ("USER".to_owned(), user.name)));
        if work.login {
            environment.extend(login(settings));
        }
        environment.extend(work.environment.clone());
        Ok(Launch {
            command: work.command.clone(),
            environment,
            home,
            directory: work.directory.clone(),
            ids,
        })
    }

    fn units(&self) -> PathBuf {
        self.dir.join("units")
    }

    fn allowed_user(&self, name: &String) -> io::Result<User> {
        let refuse = |reason| Err(io::Error::other(format!("cannot run as {name:?}: {reason}")));
        if !self.allowed_users.contains(name) {
            return refuse("not permitted by the agent's --allow-user");
        }
        match User::from_name(name)? {
            None => refuse("no such user on this machine"),
            Some(user) if geteuid().is_root() || user.uid == geteuid() => Ok(user),
            Some(_) => refuse("the agent is not running as root"),
        }
    }

    /// Returns the id that owns the unit's directory, or one that nothing uses yet.
    fn unit_id(&self, unit: &str) -> io::Result<u32> {
        let owner = fs::metadata(self.units().join(unit)).map(|home| home.uid());
        if let Ok(id) = owner
            && self.unit_ids.contains(&id)
            && !has_name(id)
        {
            return Ok(id);
        }
        let owners = fs::read_dir(self.units())?.map(|entry| Ok(entry?.metadata()?.uid()));
        let owners = owners.collect::<io::Result<BTreeSet<_>>>()?;
        let id = free_id(unit, &self.unit_ids, |id| !owners.contains(&id) && !has_name(id));
        id.ok_or_else(|| {
            io::Error::other(format!(
                "all of the agent's --unit-ids are in use: enlarge the range, or delete the \
                 directories of destroyed units in {}",
                self.units().display()
            ))
        })
    }
}

/// Starts the search at a hash of the name, so that a new unit is unlikely to get the id of a
/// deleted one, and with it the files that it has left elsewhere.
fn free_id(unit: &str, ids: &RangeInclusive<u32>, is_free: impl Fn(u32) -> bool) -> Option<u32> {
    let mut hasher = DefaultHasher::new();
    unit.hash(&mut hasher);
    let first = *ids.start();
    let last = *ids.end();
    let start = first + hasher.finish() as u32 % (last - first + 1);
    (start..=last).chain(first..start).find(|id| is_free(*id))
}

fn has_name(id: u32) -> bool {
    matches!(User::from_uid(id.into()), Ok(Some(_)))
        || matches!(Group::from_gid(id.into()), Ok(Some(_)))
}

/// The variables with which `quoratectl` connects like the agent.
fn login(settings: &Settings) -> impl Iterator<Item = (String, String)> {
    let file = |path: &Option<PathBuf>| {
        let path = path.as_ref().and_then(|path| absolute(path).ok());
        path.unwrap_or_default().display().to_string()
    };
    let switch = |is_set: bool, value: &str| if is_set { value } else { "" }.to_owned();
    let transport = switch(settings.tls_by_default, "false");
    let skips_verify = switch(settings.insecure_skip_tls_verify, "true");
    let variables = [
        ("ENDPOINTS", settings.endpoints.join(",")),
        ("USER", settings.user.clone()),
        ("PASSWORD", settings.password.clone()),
        ("AUTH_JWT_TOKEN", settings.token.clone()),
        ("CACERT", file(&settings.cacert)),
        ("CERT", file(&settings.cert)),
        ("KEY", file(&settings.key)),
        ("INSECURE_TRANSPORT", transport),
        ("INSECURE_SKIP_TLS_VERIFY", skips_verify),
    ];
    let variables = variables.into_iter().filter(|(_, value)| !value.is_empty());
    variables.map(|(name, value)| (format!("ETCDCTL_{name}"), value))
}

fn at(path: &Path, error: &io::Error) -> io::Error {
    io::Error::other(format!("cannot create {}: {error}", path.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_login_includes_the_token_of_the_agent() {
        let line = ["quorate-fleet", "--auth-jwt-token=t", "engine"].map(Into::into);
        let flags = crate::parse(line.to_vec(), []).unwrap().connection;
        let settings = flags.resolve().await.unwrap();
        let variables = login(&settings).collect::<Environment>();
        assert_eq!(variables["ETCDCTL_AUTH_JWT_TOKEN"], "t");
    }

    /// LAUNCH-2
    #[test]
    fn units_get_different_ids_until_the_range_is_used_up() {
        let mut used = BTreeSet::new();
        for number in 0..1_000 {
            let id = free_id(&format!("u{number}"), &(10..=19), |id| !used.contains(&id));
            assert_eq!(id.is_some(), number < 10);
            used.extend(id);
        }
        assert_eq!(used, (10..=19).collect());
        for text in ["0-9", "9-1", "7", "1-4294967295"] {
            assert!(id_range(text).is_err(), "{text}");
        }
    }
}
