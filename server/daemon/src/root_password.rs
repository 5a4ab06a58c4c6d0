//! `--root-password-file`: creates the user root and enables authentication in a cluster that has
//! no users.
//!
//! That takes four commands. Every member derives the next one from the replicated state, so all
//! may work at once, and any of them finishes the work of one that died. The store refuses or
//! ignores a command that another member has already proposed.
//!
//! ROOT-1: a member serves no client while the cluster has no users, or these commands are half
//!     done.
//! ROOT-2: only `quorate util reset-root-password` changes an existing user, and authentication
//!     that was disabled stays disabled.
//! ROOT-3: an unusable file stops only a member that would have to create the user.

use std::error::Error;
use std::path::{Path, PathBuf};
use std::time::Duration;

use quorate_net::task::spawn_blocking;
use quorate_node::{Node, Unavailable};
use quorate_secret::{Flaw, Secret};
use quorate_store::auth::{Change, ROOT, Refusal as AuthRefusal};
use quorate_store::{Auth, Operation, Refusal, Requester};

use crate::config::Config;

/// bcrypt ignores further bytes.
const MAX_BYTES: usize = 72;
const RETRY_INTERVAL: Duration = Duration::from_millis(200);

/// The content of `--root-password-file`.
pub(crate) struct RootPassword {
    /// The password for a new user root, or why there is none.
    text: Result<String, RootPasswordError>,
    pub(crate) flaw: Option<Flaw>,
}

/// Why the file with the password cannot be used.
#[derive(Clone, Debug, thiserror::Error)]
pub enum RootPasswordError {
    /// It cannot be read, or is not UTF-8.
    #[error("cannot read --root-password-file {0}: {1}")]
    Read(PathBuf, String),
    /// It is empty, too long, or has several lines.
    #[error("--root-password-file {0} must contain a single line of 1 to {MAX_BYTES} bytes")]
    Invalid(PathBuf),
}

impl RootPassword {
    /// Reads the file now, because it may be a pipe. An error matters only later (ROOT-3).
    pub(crate) fn read(path: &Path) -> Self {
        match Secret::read(path) {
            Ok(secret) => {
                Self { text: single_line(path, &secret), flaw: secret.flaw_of_password() }
            }
            Err(error) => {
                let error = RootPasswordError::Read(path.into(), error.to_string());
                Self { text: Err(error), flaw: None }
            }
        }
    }

    pub(crate) fn text(&self) -> Result<&str, RootPasswordError> {
        self.text.as_deref().map_err(Clone::clone)
    }

    /// Returns once this member may serve clients (ROOT-1). Needs a quorum only if its state has no
    /// users yet.
    pub(crate) async fn establish(&self, node: &Node) -> Result<(), RootPasswordError> {
        let mut logged = None;
        // This is a local read, so a member that already has users does not wait for a quorum.
        while next_step(node).await.is_some() {
            let error = match self.advance(node).await {
                // Another member may have been faster.
                Ok(())
                | Err(StepError::Refused(Refusal::Auth(
                    AuthRefusal::RoleExists(_) | AuthRefusal::UserExists(_),
                ))) => continue,
                Err(StepError::Password(error)) => return Err(error),
                Err(error) => error.to_string(),
            };
            if logged.as_ref() != Some(&error) {
                tracing::warn!(error, "cannot create root user yet; not serving clients");
                logged = Some(error);
            }
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
        Ok(())
    }

    /// Logs a warning if root has another password. Waits for a leader, because this member may
    /// have missed a change.
    pub(crate) async fn warn_if_different(&self, node: &Node) {
        let password = match self.text() {
            Ok(password) => password,
            Err(error) => return tracing::warn!(%error, "continuing with the existing users"),
        };
        while node.cluster().status().leader.is_none() || node.reader().read_index().await.is_err()
        {
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
        let passwords = &node.logins().identities().passwords;
        let Some(hash) = stored_hash(node).await else {
            return;
        };
        let compared = &node.metrics().passwords_compared;
        if let Ok(false) = passwords.verify(ROOT, Some(hash), password, compared).await {
            tracing::warn!(
                "--root-password-file does not match the root password. Fix the file, or run \
                 `quorate util reset-root-password` on this member"
            );
        }
    }

    /// Proposes the next command, if there is one.
    async fn advance(&self, node: &Node) -> Result<(), StepError> {
        // A new member of an old cluster has no users only because it is behind.
        node.reader().wait_for_read_index().await?;
        let Some(mut change) = next_step(node).await else { return Ok(()) };
        assert!(
            matches!(
                change,
                Change::AddRole { .. }
                    | Change::AddUser { .. }
                    | Change::GrantRole { .. }
                    | Change::Enable
            ),
            "ROOT-2: only a reset changes an existing user"
        );
        if let Change::AddUser { password, .. } = &mut change {
            let hash = node.logins().identities().passwords.hash(ROOT, self.text()?);
            *password = Some(hash.await.expect("its length was checked"));
        }
        let is_last = change == Change::Enable;
        let operation = Operation::Auth(change);
        // Propose as the member, since there is no client whose permissions could be checked.
        let outcome = node.proposer().propose(&Requester::Member, operation).await?;
        if is_last && outcome.result.is_ok() {
            tracing::info!("enabled authentication using --root-password-file");
        }
        outcome.result.map(drop).map_err(StepError::Refused)
    }
}

/// Why a command was not applied.
#[derive(Debug, thiserror::Error)]
enum StepError {
    #[error("{0}")]
    Unavailable(#[from] Unavailable),
    #[error("{0}")]
    Refused(Refusal),
    #[error("{0}")]
    Password(#[from] RootPasswordError),
}

fn single_line(path: &Path, secret: &Secret) -> Result<String, RootPasswordError> {
    let line = secret.password();
    let line = line.map_err(|error| RootPasswordError::Read(path.into(), error.to_string()))?;
    if (1..=MAX_BYTES).contains(&line.len()) && !line.contains('\n') {
        Ok(line.to_owned())
    } else {
        Err(RootPasswordError::Invalid(path.into()))
    }
}

/// Performs `quorate util reset-root-password`. `node` is the server's member, if that runs.
pub(crate) async fn reset(
    node: Option<Node>,
    config: &Config,
) -> Result<(), Box<dyn Error + Send + Sync>> {
    let file = config.root_password_file.clone();
    let file = file.ok_or("restart this server with --root-password-file first")?;
    let node = &node.ok_or("this server's member is not running: see the server's log")?;
    // The file may have changed since the start.
    let password = spawn_blocking(move || RootPassword::read(&file).text).await??;
    if let Err(error) = node.reader().wait_for_read_index().await {
        return Err(format!("{error}. Check that a majority of the members is running").into());
    }
    if stored_hash(node).await.is_none() {
        return Err("the root user does not exist or was created with --no-password".into());
    }
    let hash = node.logins().identities().passwords.hash(ROOT, &password);
    let operation = Operation::Auth(Change::SetPassword {
        name: ROOT.into(),
        password: hash.await.expect("its length was checked"),
    });
    let outcome = node.proposer().propose(&Requester::Member, operation).await?;
    outcome.result.map(drop).map_err(|refusal| refusal.to_string().into())
}

async fn stored_hash(node: &Node) -> Option<String> {
    let hash = node.view_cluster(|state| state.store().auth().users().get(ROOT)?.password.clone());
    hash.await.as_deref().map(String::from)
}

/// The first command that is still missing. The caller must add the password to `AddUser`.
async fn next_step(node: &Node) -> Option<Change> {
    node.view_cluster(|state| step_after(state.store().auth())).await
}

fn step_after(auth: &Auth) -> Option<Change> {
    if auth.is_enabled() {
        return None;
    }
    if auth.users().is_empty() {
        if !auth.roles().contains_key(ROOT) {
            return Some(Change::AddRole { name: ROOT.into() });
        }
        return Some(Change::AddUser { name: ROOT.into(), password: None });
    }
    // The work is half done only if root is the only user, and nothing but its role has followed
    // its creation (ROOT-2). Each change increases the auth revision, and disabling authentication
    // also ends all earlier logins.
    if auth.users().len() != 1 {
        return None;
    }
    let root = auth.users().get(ROOT)?;
    let created = root.password_revision();
    let has_role = root.roles.contains(ROOT);
    let is_half_done =
        auth.revision() == created + u64::from(has_role) && auth.is_logged_in(ROOT, created);
    if !is_half_done {
        return None;
    }
    if !has_role {
        return Some(Change::GrantRole { user: ROOT.into(), role: ROOT.into() });
    }
    Some(Change::Enable)
}

#[cfg(test)]
mod tests {
    use super::RootPassword;

    #[test]
    fn the_file_has_one_line_that_bcrypt_can_hash() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let read = |text: &str| {
            std::fs::write(&file, text).unwrap();
            RootPassword::read(file.path()).text.ok()
        };
        assert_eq!(read(" a b \r\n").as_deref(), Some(" a b "));
        for invalid in ["", "\n", "a\nb", &"a".repeat(73)] {
            assert_eq!(read(invalid), None, "{invalid:?}");
        }
    }
}
