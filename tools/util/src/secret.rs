//! `quorate util secret`: creates a file with a random secret.

use std::io::{self, Write as _};
use std::path::Path;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use quorate_node::random;
use quorate_os::PendingFile;

use crate::output::{Done, named, print};

/// Creates the file, unless it exists.
pub(crate) fn create(file: &Path) -> Done {
    if file.exists() {
        return print(named(file, &"already exists; left unchanged"));
    }
    write(file).map_err(|error| named(file, &error))?;
    print(named(file, &"created"))
}

/// Returns a line with 256 random bits.
pub(crate) fn generate() -> String {
    format!("{}\n", URL_SAFE_NO_PAD.encode(random::<32>()))
}

/// Writes under another name first: a later run would keep a file that a crash has left empty.
fn write(file: &Path) -> io::Result<()> {
    let pending = PendingFile::create(file)?;
    pending.file().write_all(generate().as_bytes())?;
    pending.publish_new()
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::MetadataExt as _;

    #[test]
    fn a_secret_is_random_private_and_never_replaced() {
        let dir = tempfile::tempdir().unwrap();
        let [first, again, other] = ["a", "a", "b"].map(|name| {
            let file = dir.path().join(name);
            super::create(&file).unwrap();
            assert_eq!(file.metadata().unwrap().mode() & 0o777, 0o600);
            fs::read_to_string(file).unwrap()
        });
        assert_eq!((first.len(), &first), (44, &again));
        assert_ne!(first, other);
        assert_eq!(dir.path().read_dir().unwrap().count(), 2);
    }
}
