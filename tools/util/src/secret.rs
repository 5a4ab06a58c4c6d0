//! `quorate util secret`: creates a file with a random secret.

use std::fs::{self, OpenOptions};
use std::io::{self, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use quorate_node::random;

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
    let file = std::path::absolute(file)?;
    let temporary = file.with_added_extension(u64::from_le_bytes(random()).to_string());
    let mut options = OpenOptions::new();
    let options = options.write(true).create_new(true).mode(0o600);
    let mut output = options.open(&temporary)?;
    output.write_all(generate().as_bytes())?;
    output.sync_all()?;
    // Unlike a rename, this never replaces the secret of a concurrent run.
    let linked = fs::hard_link(&temporary, &file);
    fs::remove_file(temporary)?;
    linked?;
    quorate_os::sync_parents(&file)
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
