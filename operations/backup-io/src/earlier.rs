//! Finds the locations that a cluster from `quorate init` had before its backup key was changed.
//!
//! `quorate init` and `install.sh` copy `settings` and `backup.key` to a subfolder `old-N` before
//! they change them.

use std::fs;
use std::path::Path;

use quorate_backup::KeyFile;

use crate::location::Location;

impl Location {
    /// The earlier locations that the folder of `file` records, with their keys, newest first.
    /// `file` is a key or a certificate from `quorate init`. Unreadable records are skipped.
    pub fn earlier(file: &Path) -> Vec<Self> {
        let file = std::path::absolute(file).unwrap_or_default();
        let current_key = fs::read(file.with_file_name("backup.key")).ok();
        let folders = (1..u32::MAX).map(|number| file.with_file_name(format!("old-{number}")));
        let mut locations = Vec::<Self>::new();
        for folder in folders.take_while(|folder| folder.exists()) {
            let key_file = folder.join("backup.key");
            // A change of addresses keeps the key. So does the repetition of an interrupted change.
            if let Some(url) = backup_to(&folder.join("settings"))
                && fs::read(&key_file).ok() != current_key
                && locations.iter().all(|location| location.url != url)
            {
                locations.insert(0, Self { url, key_file: Some(KeyFile::new(key_file)) });
            }
        }
        locations
    }
}

/// `quorate init` allows no character in the value that needs an escape.
fn backup_to(settings: &Path) -> Option<String> {
    let text = fs::read_to_string(settings).ok()?;
    let value = text.lines().rev().find_map(|line| line.strip_prefix("ETCD_BACKUP_TO="))?;
    let url = value.trim().trim_matches(['"', '\'']);
    (!url.is_empty()).then(|| url.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_earlier_location_is_listed_once_with_its_key() {
        let dir = tempfile::tempdir().unwrap();
        let records = [("/a", "a"), ("/a", "a"), ("'/b'", "b"), ("/b", "c"), ("/c", "c")];
        for (number, (url, key)) in (1..).zip(records) {
            let folder = dir.path().join(format!("old-{number}"));
            fs::create_dir(&folder).unwrap();
            let settings = format!("ETCD_BACKUP_TO=/overridden\nETCD_BACKUP_TO={url}\n");
            fs::write(folder.join("settings"), settings).unwrap();
            fs::write(folder.join("backup.key"), key).unwrap();
        }
        fs::write(dir.path().join("backup.key"), "c").unwrap();
        let expected = [("/b", "old-3"), ("/a", "old-1")].map(|(url, folder)| Location {
            url: url.to_owned(),
            key_file: Some(KeyFile::new(dir.path().join(folder).join("backup.key"))),
        });
        assert_eq!(Location::earlier(&dir.path().join("ca.crt")), expected);
    }
}
