//! The file of join secrets, and the connections that were proved with them.
//!
//! The file is read again before each handshake and once a second, if it has changed. A connection
//! remembers all secrets that both sides had at its handshake. `authority` has the cryptography.
//!
//! JOINSECRET-3: a connection ends once none of the secrets that it proved is in the file.
//! JOINSECRET-4: no error, log line or `Debug` output contains a secret.
//!
//! Source: docs/decisions/017-join-secret.md.

#[cfg(test)]
mod tests;

use std::net::{Shutdown, TcpStream};
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::{fmt, io};

use quorate_secret::{Flaw, Secret};
use rustls::{AlertDescription, CertificateError, Error, InvalidMessage};

use super::TlsError;
use super::authority::{Authority, AuthorityId, MAX_SECRETS, SecretHandshake};
use super::files::{FlagFile, Reloading};

const MIN_CHARACTERS: usize = 32;
const CREATE_ADVICE: &str = "create a secret with `quorate util secret FILE`";

/// Why a connection with the join secret failed. The texts have no varying parts, so that callers
/// can log each only once.
#[derive(Clone, Copy, Debug, Eq, PartialEq, thiserror::Error)]
pub(crate) enum SecretError {
    #[error(
        "the join secrets differ: this member and the peer have no secret in common. Copy the \
         --join-secret-file from an existing member; no restart is needed"
    )]
    Mismatch,
    #[error(
        "the peer does not accept a join secret: start it with --join-secret-file, and check that \
         this is its peer URL, not its client URL"
    )]
    NotAccepted,
    #[error(
        "the peer presented no join secret, which is required for TLS on this URL: if it is a \
         member, start it with --join-secret-file"
    )]
    NotPresented,
    #[error("this connection's join secret was removed from --join-secret-file")]
    Removed,
}

impl SecretError {
    /// Explains a failed handshake, from this side's verification or from the peer's alert.
    pub(super) fn of(error: &io::Error) -> Option<Self> {
        match error.get_ref()?.downcast_ref()? {
            Error::InvalidCertificate(CertificateError::UnknownIssuer)
            | Error::AlertReceived(AlertDescription::UnknownCA) => Some(Self::Mismatch),
            // A port with other certificates, or one that responds in cleartext.
            Error::AlertReceived(
                AlertDescription::NoApplicationProtocol | AlertDescription::ProtocolVersion,
            )
            | Error::InvalidMessage(InvalidMessage::InvalidContentType) => Some(Self::NotAccepted),
            Error::NoCertificatesPresented => Some(Self::NotPresented),
            _ => None,
        }
    }
}

/// The join secrets of this member.
pub(super) struct JoinSecrets(Mutex<State>);

struct State {
    file: Reloading<Content>,
    connections: Vec<Weak<Proof>>,
}

/// What the file contains.
struct Content {
    authorities: Arc<Vec<Authority>>,
    flaw: Option<Flaw>,
}

impl JoinSecrets {
    /// Checks the file.
    pub(super) fn check(path: &Path) -> Result<(), TlsError> {
        read(&[flag_file(path)]).map(drop)
    }

    /// Reads the file.
    pub(super) fn open(path: &Path) -> Result<Arc<Self>, TlsError> {
        Ok(Arc::new(Self(Mutex::new(State {
            file: Reloading::open(vec![flag_file(path)], read)?,
            connections: Vec::new(),
        }))))
    }

    /// The path of the file, for the log.
    pub(super) fn file_name(&self) -> String {
        self.state().file.names()
    }

    /// Why the newest content of the file is not in use.
    pub(super) fn reload_error(&self) -> Option<String> {
        self.state().file.error()
    }

    /// The flaw of the secrets that are in use.
    pub(super) fn flaw(&self) -> Option<Flaw> {
        self.state().file.value().flaw
    }

    /// Reads the file again if it has changed. Blocks. Only one thread may call this.
    pub(super) fn refresh(&self) {
        // Work on a copy, so that handshakes can take the lock while the volume hangs (CERTFILE-3).
        let mut file = self.state().file.clone();
        file.refresh();
        let mut state = self.state();
        let before = state.ids();
        state.file = file;
        if state.ids() != before {
            let secrets = state.ids().len();
            let closed_connections = state.revoke_connections();
            tracing::info!(secrets, closed_connections, "the join secrets changed");
        }
    }

    /// Begins a handshake with the last valid secrets.
    pub(super) fn handshake(&self) -> Arc<SecretHandshake> {
        SecretHandshake::new(self.state().file.value().authorities.clone())
    }

    /// Registers the connection of a successful handshake, until the result is dropped.
    pub(super) fn register(
        &self,
        handshake: &SecretHandshake,
        socket: &TcpStream,
    ) -> io::Result<Arc<Proof>> {
        let proof = Arc::new(Proof {
            shared: handshake.shared().to_vec(),
            socket: socket.try_clone()?,
            is_revoked: AtomicBool::new(false),
        });
        let mut state = self.state();
        // Weak, because the proof holds a descriptor that would keep a dropped connection open.
        state.connections.push(Arc::downgrade(&proof));
        // The secret may have been removed during the handshake.
        state.revoke_connections();
        proof.check()?;
        Ok(proof)
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl State {
    fn ids(&self) -> Vec<AuthorityId> {
        let authorities = self.file.value().authorities.iter();
        authorities.map(|authority| authority.id).collect()
    }

    /// Ends the connections whose secrets are all gone (JOINSECRET-3), and returns their number.
    fn revoke_connections(&mut self) -> usize {
        let ids = self.ids();
        let mut revoked = 0;
        self.connections.retain(|connection| {
            let Some(proof) = connection.upgrade() else {
                return false;
            };
            let is_valid = proof.shared.iter().any(|id| ids.contains(id));
            if !is_valid {
                proof.revoke();
                revoked += 1;
            }
            is_valid
        });
        revoked
    }
}

/// The secrets that the peer of a connection has proved. The connection's socket owns this, so it
/// also covers a connection that was upgraded and has moved to another task.
pub(super) struct Proof {
    shared: Vec<AuthorityId>,
    /// A second descriptor of the socket, by which any thread can end the connection.
    socket: TcpStream,
    is_revoked: AtomicBool,
}

impl Proof {
    /// Fails once the connection is revoked, so that no buffered input is read from the socket.
    pub(super) fn check(&self) -> io::Result<()> {
        if self.is_revoked.load(Relaxed) {
            Err(io::Error::new(io::ErrorKind::ConnectionAborted, SecretError::Removed))
        } else {
            Ok(())
        }
    }

    fn revoke(&self) {
        self.is_revoked.store(true, Relaxed);
        // Wakes the tasks that wait for the socket. It fails only if the connection has ended.
        let _ = self.socket.shutdown(Shutdown::Both);
    }
}

impl fmt::Debug for Proof {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("Proof").finish_non_exhaustive()
    }
}

fn flag_file(path: &Path) -> FlagFile {
    FlagFile::new("join-secret-file".to_owned(), path)
}

/// Reads one secret from each line that is not blank. Errors name only the line (JOINSECRET-4).
fn read(files: &[FlagFile]) -> Result<Content, TlsError> {
    let [file] = files else { unreachable!("the secrets are in one file") };
    let invalid = |reason: &str| file.invalid(format!("{reason}; {CREATE_ADVICE}"));
    let secret = Secret::read(&file.path).map_err(|error| file.unreadable(&error))?;
    let mut authorities = Vec::new();
    for (number, line) in secret.lines().map_err(|error| invalid(&error.to_string()))? {
        // A comment would otherwise become a secret that is easy to guess.
        if line.starts_with('#') && line.contains(char::is_whitespace) {
            let reason = format!("line {number} looks like a comment; only secrets are allowed");
            return Err(file.invalid(reason));
        }
        if line.chars().count() < MIN_CHARACTERS {
            let reason = format!("line {number} has fewer than {MIN_CHARACTERS} characters");
            return Err(invalid(&reason));
        }
        if authorities.len() == MAX_SECRETS {
            let reason = format!("more than {MAX_SECRETS} secrets; remove the old ones");
            return Err(file.invalid(reason));
        }
        authorities.push(Authority::derive(line));
    }
    if authorities.is_empty() {
        return Err(invalid("no secret found"));
    }
    Ok(Content { authorities: Arc::new(authorities), flaw: secret.flaw_of_list() })
}
