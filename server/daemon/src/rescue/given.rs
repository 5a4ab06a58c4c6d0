//! The socket through which a rescue reads the sources that its command has opened.
//!
//! It is in the data directory, like the request. Each message is preceded by its length.

use std::fs::{self, File};
use std::io::{self, Read as _, Write as _};
use std::os::fd::AsRawFd as _;
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::time::Duration;

use quorate_backup_io::ScratchDisk;
use quorate_rescue::{Given, Transport, respond};

const SOCKET: &str = "rescue.socket";
/// Timeout of a read, which may have to wait for a slow disk, or for a command that is suspended.
const READ_TIMEOUT: Duration = Duration::from_secs(60);

/// Removes the socket when it is dropped.
pub(super) struct Listening(PathBuf);

impl Drop for Listening {
    fn drop(&mut self) {
        let _ = fs::remove_file(&self.0);
    }
}

/// The command's side. A thread serves one rescue on the directory `path`.
pub(super) fn listen(path: &Path, given: Given<ScratchDisk>) -> io::Result<Listening> {
    // A command that was killed has left it.
    let _ = fs::remove_file(path.join(SOCKET));
    let listener = at_socket(path, |socket| UnixListener::bind(socket))?;
    std::thread::spawn(move || -> io::Result<()> {
        let (stream, _) = listener.accept()?;
        loop {
            send(&stream, &respond(&given, receive(&stream)?.into(), true))?;
        }
    });
    Ok(Listening(path.join(SOCKET)))
}

/// The server's side.
pub(super) fn connect(path: &Path) -> io::Result<Transport> {
    let stream = at_socket(path, |socket| UnixStream::connect(socket))?;
    stream.set_read_timeout(Some(READ_TIMEOUT))?;
    Ok(Rc::new(move |request| {
        let response = send(&stream, &request).and_then(|()| receive(&stream));
        response.map(Into::into).map_err(|error| format!("the command does not respond: {error}"))
    }))
}

/// The path of a socket may have only about 100 bytes. The directory's descriptor gives a short
/// one.
fn at_socket<T>(path: &Path, open: impl Fn(&Path) -> io::Result<T>) -> io::Result<T> {
    match open(&path.join(SOCKET)) {
        Err(error) if error.kind() == io::ErrorKind::InvalidInput => {
            let directory = File::open(path)?;
            open(Path::new(&format!("/proc/self/fd/{}/{SOCKET}", directory.as_raw_fd())))
        }
        result => result,
    }
}

fn send(mut stream: &UnixStream, message: &[u8]) -> io::Result<()> {
    stream.write_all(&(message.len() as u64).to_le_bytes())?;
    stream.write_all(message)
}

fn receive(mut stream: &UnixStream) -> io::Result<Vec<u8>> {
    let mut length = [0; 8];
    stream.read_exact(&mut length)?;
    let mut message = Vec::new();
    stream.take(u64::from_le_bytes(length)).read_to_end(&mut message)?;
    Ok(message)
}
