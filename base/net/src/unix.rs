//! Unix sockets, for clients and members on the same machine.
//!
//! Connections are converted to `TcpStream`. Reading, writing, peeking and shutting down use the
//! same system calls for both kinds of sockets, and options that only TCP has (keepalive, no delay)
//! fail harmlessly.

use std::fs;
use std::io;
use std::net;
use std::os::fd::OwnedFd;
use std::os::unix::fs::FileTypeExt as _;
use std::os::unix::net::UnixStream as StdUnixStream;
use std::path::{Path, PathBuf};

use tokio::net::{TcpStream, UnixListener, UnixStream};

/// A listening socket. Its file is removed when this is dropped.
pub(crate) struct Listener {
    socket: UnixListener,
    path: PathBuf,
}

impl Listener {
    /// Listens at `path`. Replaces the socket file that a killed server has left there.
    ///
    /// # Errors
    /// `AddrInUse` if a server listens there, or the file is not a socket.
    pub(crate) fn bind(path: &Path) -> io::Result<Self> {
        let bound = match UnixListener::bind(path) {
            Err(error) if error.kind() == io::ErrorKind::AddrInUse && is_abandoned(path) => {
                fs::remove_file(path)?;
                UnixListener::bind(path)
            }
            bound => bound,
        };
        Ok(Self { socket: bound?, path: path.to_owned() })
    }

    /// Accepts a connection.
    pub(crate) async fn accept(&self) -> io::Result<TcpStream> {
        let (stream, _) = self.socket.accept().await?;
        into_tcp(stream)
    }
}

impl Drop for Listener {
    fn drop(&mut self) {
        // Ignore a failure: the next server removes the file.
        let _ = fs::remove_file(&self.path);
    }
}

fn is_abandoned(path: &Path) -> bool {
    // Connecting to a regular file can be refused too, and such a file must not be deleted.
    let is_socket = fs::metadata(path).is_ok_and(|file| file.file_type().is_socket());
    let refused = |error: io::Error| error.kind() == io::ErrorKind::ConnectionRefused;
    is_socket && StdUnixStream::connect(path).is_err_and(refused)
}

/// Connects to the socket at `path`.
pub(crate) async fn connect(path: &str) -> io::Result<TcpStream> {
    into_tcp(UnixStream::connect(path).await?)
}

fn into_tcp(stream: UnixStream) -> io::Result<TcpStream> {
    let descriptor = OwnedFd::from(stream.into_std()?);
    TcpStream::from_std(net::TcpStream::from(descriptor))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(flavor = "current_thread")]
    async fn only_an_abandoned_socket_is_replaced() {
        let directory = tempfile::tempdir().expect("a directory");
        let path = directory.path().join("q.sock");
        let in_use = |path| {
            let error = Listener::bind(path).err().expect("it is not free");
            assert_eq!(error.kind(), io::ErrorKind::AddrInUse);
        };
        let first = Listener::bind(&path).expect("it is free");
        in_use(&path);
        drop(first);
        assert!(!path.exists());

        // Leaves a socket file behind, as `kill -9` does.
        drop(std::os::unix::net::UnixListener::bind(&path).expect("it is free"));
        assert!(path.exists());
        drop(Listener::bind(&path).expect("nobody listens"));

        fs::write(&path, "precious").expect("a file");
        in_use(&path);
        assert_eq!(fs::read(&path).expect("it is there"), b"precious");
    }
}
