//! The Unix socket through which a command reaches the server of a data directory.
//!
//! These commands are for times when nobody can log in, so access to the data is the only authority
//! that can be checked. The server accepts one command at a time, and first sends its version. A
//! command that has given up before then has sent nothing. Each message is preceded by its length.
//!
//! SOCKET-1: only root, the server's user and the directory's owner can send a request.

use std::fs;
use std::io::{self, ErrorKind, Read as _, Write as _};
use std::os::unix::fs::{MetadataExt as _, lchown};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::thread::sleep;
use std::time::{Duration, Instant};

use quorate_net::task::spawn_blocking;
use quorate_node::VERSION;
use quorate_node::data_dir::SOCKET_FILE;
use quorate_node::disk::{DirLock, FsDisk};
use quorate_os::{effective_user, with_short_path};
use quorate_store::codec::{Read, Wire};
use tokio::net::UnixListener;
use tokio::time::timeout;

const RETRY_INTERVAL: Duration = Duration::from_millis(250);
/// How often a server checks that its socket exists, or tries to create it.
pub(crate) const BIND_INTERVAL: Duration = Duration::from_secs(5);
/// Timeout for a server to accept a command.
const ACCEPT_TIMEOUT: Duration = Duration::from_secs(15);
/// Timeout for a server's next message. It may read and write all data, over a slow network.
const MESSAGE_TIMEOUT: Duration = Duration::from_hours(4);
/// Timeout for a command's reply, which may have to wait for a slow disk.
const REPLY_TIMEOUT: Duration = Duration::from_secs(60);

/// Why a command has not sent its request.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ConnectError {
    #[error(
        "the server did not accept the command ({0}), so nothing was changed. It may be starting, \
         busy with another command, or of an older version: see its log. Repeat the command as \
         root or the server's user, or stop the server first"
    )]
    NotAccepted(#[from] io::Error),
    #[error(
        "the server runs version {0}, and this command is version {VERSION}, so nothing was \
         changed. Restart the server with this version, or stop it, and repeat the command"
    )]
    OtherVersion(String),
}

/// Either end of a connection. All calls block.
pub(crate) struct Connection(UnixStream);

impl Connection {
    /// Connects to the server of a directory; `None` if it has none.
    pub(crate) fn open(disk: &FsDisk) -> Result<Option<Self>, ConnectError> {
        let began = Instant::now();
        let connection = loop {
            match at_socket(disk.path(), |socket| UnixStream::connect(socket)) {
                Ok(stream) => break Self(stream),
                Err(_) if !is_in_use(disk) => return Ok(None),
                Err(error) if began.elapsed() > ACCEPT_TIMEOUT => return Err(error.into()),
                Err(_) => sleep(RETRY_INTERVAL),
            }
        };
        connection.0.set_read_timeout(Some(ACCEPT_TIMEOUT))?;
        let version: String = connection.receive()?;
        if version != VERSION {
            return Err(ConnectError::OtherVersion(version));
        }
        connection.0.set_read_timeout(Some(MESSAGE_TIMEOUT))?;
        Ok(Some(connection))
    }

    /// The server's side: sends its version, and returns the command's request.
    pub(crate) fn greet<T: Wire>(&self) -> io::Result<T> {
        self.0.set_nonblocking(false)?;
        self.0.set_read_timeout(Some(REPLY_TIMEOUT))?;
        self.0.set_write_timeout(Some(REPLY_TIMEOUT))?;
        self.send(&VERSION.to_owned())?;
        self.receive()
    }

    pub(crate) fn send(&self, message: &impl Wire) -> io::Result<()> {
        let mut bytes = Vec::new();
        message.encode(&mut bytes);
        let frame = [&(bytes.len() as u64).to_le_bytes(), &bytes[..]].concat();
        (&self.0).write_all(&frame).inspect_err(|_| self.close())
    }

    pub(crate) fn receive<T: Wire>(&self) -> io::Result<T> {
        self.read_frame().inspect_err(|_| self.close())
    }

    /// After a timeout, a late reply must not pass for the reply to the next message.
    fn close(&self) {
        let _ = self.0.shutdown(std::net::Shutdown::Both);
    }

    fn read_frame<T: Wire>(&self) -> io::Result<T> {
        let mut length = [0; 8];
        (&self.0).read_exact(&mut length).map_err(|error| match error.kind() {
            ErrorKind::WouldBlock => ErrorKind::TimedOut,
            kind => kind,
        })?;
        let mut bytes = Vec::new();
        (&self.0).take(u64::from_le_bytes(length)).read_to_end(&mut bytes)?;
        let mut read = Read::new(bytes.into());
        // Two builds between releases have the same version, but may not have the same fields.
        let message = T::decode(&mut read).map_err(io::Error::other)?;
        read.finish().map_err(io::Error::other)?;
        Ok(message)
    }
}

/// Whether a server runs on this directory. It holds the lock, except for a moment while it
/// restarts its member.
pub(crate) fn is_in_use(disk: &FsDisk) -> bool {
    if DirLock::take_to_read(disk).is_err() {
        return true;
    }
    sleep(RETRY_INTERVAL);
    DirLock::take_to_read(disk).is_err()
}

/// The server's socket in a directory that it has locked. Dropping it removes the file.
pub(crate) struct Listener {
    socket: UnixListener,
    directory: PathBuf,
    /// The user who owns the directory.
    owner: u32,
}

impl Listener {
    /// Replaces the socket that a killed server has left. Blocks.
    pub(crate) fn bind(directory: &Path) -> io::Result<Self> {
        let _ = fs::remove_file(directory.join(SOCKET_FILE));
        let socket = at_socket(directory, |socket| UnixListener::bind(socket))?;
        let owner = directory.metadata()?.uid();
        // Root's commands act as the owner. If this fails, those of the server's user still work.
        if effective_user() == 0 && owner != 0 {
            let _ = lchown(directory.join(SOCKET_FILE), Some(owner), None);
        }
        Ok(Self { socket, directory: directory.to_owned(), owner })
    }

    /// Waits for a command, and fails if the file is removed meanwhile.
    pub(crate) async fn accept(&self) -> io::Result<Connection> {
        loop {
            let Ok(accepted) = timeout(BIND_INTERVAL, self.socket.accept()).await else {
                let file = self.directory.join(SOCKET_FILE);
                // Not on this thread, which runs Raft: the disk may stall.
                spawn_blocking(move || file.metadata()).await??;
                continue;
            };
            let (stream, _) = accepted?;
            match stream.peer_cred().map(|peer| peer.uid()) {
                Ok(user) if self.allows(user) => return Ok(Connection(stream.into_std()?)),
                user => tracing::warn!(?user, "refused a command: not the directory's owner"),
            }
        }
    }

    fn allows(&self, user: u32) -> bool {
        [0, effective_user(), self.owner].contains(&user)
    }
}

impl Drop for Listener {
    fn drop(&mut self) {
        // If this fails, the next server replaces the file.
        let _ = fs::remove_file(self.directory.join(SOCKET_FILE));
    }
}

/// The path of a socket may have only about 100 bytes.
fn at_socket<T>(directory: &Path, open: impl Fn(&Path) -> io::Result<T>) -> io::Result<T> {
    match open(&directory.join(SOCKET_FILE)) {
        Err(error) if error.kind() == ErrorKind::InvalidInput => {
            with_short_path(directory, |short| open(&short.join(SOCKET_FILE)))
        }
        result => result,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_server_replaces_a_stale_socket_in_a_long_path_and_removes_its_own() {
        let dir = tempfile::Builder::new().prefix(&"long".repeat(40)).tempdir().unwrap();
        let disk = FsDisk::open(dir.path()).unwrap();
        drop(at_socket(dir.path(), |socket| UnixListener::bind(socket)).unwrap());
        assert!(Connection::open(&disk).unwrap().is_none());

        let listener = Listener::bind(dir.path()).unwrap();
        std::thread::spawn(move || Connection::open(&disk).unwrap().unwrap().send(&7_u64));
        assert_eq!(listener.accept().await.unwrap().greet::<u64>().unwrap(), 7);
        drop(listener);
        assert_eq!(dir.path().read_dir().unwrap().count(), 0);
    }

    #[tokio::test]
    async fn a_command_sends_nothing_to_another_version() {
        let dir = tempfile::tempdir().unwrap();
        let disk = FsDisk::open(dir.path()).unwrap();
        let listener = Listener::bind(dir.path()).unwrap();
        let command = std::thread::spawn(move || Connection::open(&disk).err().unwrap());
        let connection = listener.accept().await.unwrap();
        connection.send(&"0.0.1".to_owned()).unwrap();
        let error = command.join().unwrap();
        assert!(error.to_string().starts_with("the server runs version 0.0.1"), "{error}");
    }

    /// SOCKET-1: the socket's mode depends on the umask, so it is not the only check.
    #[tokio::test]
    async fn only_root_the_server_and_the_owner_may_send_a_request() {
        let dir = tempfile::tempdir().unwrap();
        let mut listener = Listener::bind(dir.path()).unwrap();
        listener.owner = effective_user() + 1;
        assert!([0, effective_user(), listener.owner].iter().all(|user| listener.allows(*user)));
        assert!(!listener.allows(listener.owner + 1));
    }
}
