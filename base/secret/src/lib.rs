//! Reads keys, join secrets and passwords, for the server and all tools.
//!
//! Backups are encrypted with these bytes, and passwords are hashed from them. So a secret is never
//! decoded as other text is: without its byte order mark, a key would no longer open its backup.
//! Instead, [`Flaw`] names the invisible bytes, and the caller decides whether to refuse them.
//!
//! SECRET-1: the same file always gives the same secret, also if it has a flaw.
//! SECRET-2: a process reads a pipe only once.

mod flaw;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::io::{self, BufRead};
use std::os::unix::fs::FileTypeExt as _;
use std::path::{self, Path, PathBuf};
use std::sync::{Mutex, PoisonError};
use std::{fmt, fs};

pub use flaw::Flaw;

/// The pipes that were read. A server reads its secrets again to notice a change, and several flags
/// may name the same pipe. The second read would find it empty, or block.
static PIPES: Mutex<BTreeMap<PathBuf, Secret>> = Mutex::new(BTreeMap::new());

/// The bytes of a secret, as they were saved. `Debug` omits them.
#[derive(Clone, Eq, PartialEq)]
pub struct Secret(Vec<u8>);

/// Why a secret is not UTF-8 text.
#[derive(Clone, Copy, Debug, Eq, PartialEq, thiserror::Error)]
pub enum TextError {
    /// Windows PowerShell's `>` writes this.
    #[error("the text is in UTF-16, not UTF-8")]
    Utf16,
    /// It is binary, or has another encoding.
    #[error("not a text file")]
    Other,
}

impl Secret {
    /// Reads a file. A pipe keeps its first content (SECRET-2).
    ///
    /// # Errors
    /// Those of the system.
    pub fn read(file: &Path) -> io::Result<Self> {
        if !fs::metadata(file)?.file_type().is_fifo() {
            return fs::read(file).map(Self);
        }
        let file = path::absolute(file)?;
        let mut pipes = PIPES.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(secret) = pipes.get(&file) {
            return Ok(secret.clone());
        }
        let secret = Self(fs::read(&file)?);
        pipes.insert(file, secret.clone());
        Ok(secret)
    }

    /// Reads one line, and leaves the rest of `input` to the command.
    ///
    /// # Errors
    /// Those of the system.
    pub fn read_line(mut input: impl BufRead) -> io::Result<Self> {
        let mut line = Vec::new();
        input.read_until(b'\n', &mut line)?;
        Ok(Self(line))
    }

    /// All bytes, for a copy of the file, or for a secret that etcd reads in this way.
    pub fn bytes(&self) -> &[u8] {
        &self.0
    }

    /// As a backup key: text without the white space around it, or all bytes of a binary file.
    pub fn key(&self) -> &[u8] {
        self.text().map_or(&self.0, |text| text.trim().as_bytes())
    }

    /// As a password: the text without its final line endings. Spaces are part of it.
    ///
    /// # Errors
    /// [`TextError`].
    pub fn password(&self) -> Result<&str, TextError> {
        Ok(self.text()?.trim_end_matches(['\r', '\n']))
    }

    /// As a list of join secrets: each line that is not blank, with its number from 1, and without
    /// the white space around it.
    ///
    /// # Errors
    /// [`TextError`].
    pub fn lines(&self) -> Result<impl Iterator<Item = (usize, &str)>, TextError> {
        let lines = (1..).zip(self.text()?.lines().map(str::trim));
        Ok(lines.filter(|(_, line)| !line.is_empty()))
    }

    /// The flaw of a key. A binary key has none.
    pub fn flaw(&self) -> Option<Flaw> {
        Flaw::find(&self.0)
    }

    /// The flaw of a password. Unlike a key, it keeps the blank lines around it.
    pub fn flaw_of_password(&self) -> Option<Flaw> {
        let has_several_lines = self.password().is_ok_and(|text| text.contains(['\r', '\n']));
        self.flaw().or(has_several_lines.then_some(Flaw::SeveralLines))
    }

    /// The flaw of a list. It has several lines during a rotation, and their endings do not matter.
    pub fn flaw_of_list(&self) -> Option<Flaw> {
        self.flaw().filter(|flaw| *flaw != Flaw::SeveralLines)
    }

    fn text(&self) -> Result<&str, TextError> {
        str::from_utf8(&self.0).map_err(|_| {
            if self.flaw() == Some(Flaw::Utf16) { TextError::Utf16 } else { TextError::Other }
        })
    }
}

impl From<Vec<u8>> for Secret {
    fn from(bytes: Vec<u8>) -> Self {
        Self(bytes)
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("Secret").finish_non_exhaustive()
    }
}
