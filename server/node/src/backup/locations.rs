//! The file in which a member records the backup locations that its cluster has used (BACKUP-19).
//!
//! Format: docs/formats/data-dir.md.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;

use quorate_backup::{BackupError, LocationUse};
use quorate_backup_io::Location;
use quorate_store::TimelineId;

use crate::data_dir::BACKUP_LOCATIONS_FILE;

/// Stands for the timeline if that is not known.
const UNKNOWN_TIMELINE: &str = "-";

/// Reads what the member in `directory` knows about a location.
///
/// `previous` is the location of the server's last start. It counts as used if there is no file,
/// because earlier builds have recorded nothing else. So this creates the file.
pub fn load_location_use(
    directory: &Path,
    location: &Location,
    previous: Option<&Location>,
) -> LocationUse {
    let path = directory.join(BACKUP_LOCATIONS_FILE);
    let text = match fs::read_to_string(&path) {
        Ok(text) => text,
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            let text = previous.map(|previous| line(UNKNOWN_TIMELINE, previous));
            let text = text.unwrap_or_default();
            if let Err(error) = replace(directory, &text) {
                tracing::warn!(%error, path = %path.display(), "cannot record the backup location");
            }
            text
        }
        Err(error) => {
            tracing::warn!(%error, path = %path.display(), "assuming that the backup exists");
            return LocationUse::Used(None);
        }
    };
    let url = location.normalized_url();
    let mut location_use = LocationUse::None;
    for line in text.lines() {
        match line.split_once(' ') {
            Some((timeline, used)) if used == url => {
                return LocationUse::Used(timeline.parse().ok());
            }
            Some(_) => location_use = LocationUse::Other,
            // The damaged line may have named this location.
            None => return LocationUse::Used(None),
        }
    }
    location_use
}

/// Replaces the line of a location.
pub(super) fn record(
    directory: &Path,
    location: &Location,
    location_use: LocationUse,
) -> Result<(), BackupError> {
    let LocationUse::Used(timeline) = location_use else { return Ok(()) };
    let path = directory.join(BACKUP_LOCATIONS_FILE);
    let url = location.normalized_url();
    let mut text =
        line(&timeline.map_or(UNKNOWN_TIMELINE.to_owned(), |id| id.to_string()), location);
    // The current location matters most, so an unreadable file is replaced.
    for line in fs::read_to_string(&path).unwrap_or_default().lines() {
        if line.split_once(' ').is_some_and(|(_, used)| used != url) {
            text += &format!("{line}\n");
        }
    }
    replace(directory, &text).map_err(|error| BackupError::File(path, error))
}

/// The same number on all members that have the same URL; never 0.
pub(super) fn hash(location: &Location) -> u64 {
    TimelineId::derive(location.normalized_url().bytes().map(u64::from)).0
}

fn line(timeline: &str, location: &Location) -> String {
    format!("{timeline} {}\n", location.normalized_url())
}

fn replace(directory: &Path, text: &str) -> io::Result<()> {
    let path = directory.join(BACKUP_LOCATIONS_FILE);
    let temporary = path.with_extension("tmp");
    let mut file =
        File::options().write(true).create(true).truncate(true).mode(0o600).open(&temporary)?;
    file.write_all(text.as_bytes())?;
    file.sync_all()?;
    fs::rename(temporary, path)?;
    File::open(directory)?.sync_all()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn location(url: &str) -> Location {
        Location { url: url.to_owned(), key_file: None }
    }

    #[test]
    fn every_used_location_is_remembered_in_any_spelling() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path();
        let load = |url| load_location_use(path, &location(url), Some(&location("/a")));
        assert_eq!(load_location_use(path, &location("/a"), None), LocationUse::None);
        assert_eq!(load("/a"), LocationUse::None, "a start is no use");
        let used = LocationUse::Used(Some(TimelineId::derive([1])));
        record(path, &location("/a"), used).unwrap();
        assert_eq!(load("s3://b"), LocationUse::Other);
        record(path, &location("s3://b"), used).unwrap();
        assert_eq!(["/a/", "file:///a", "s3://b/"].map(load), [used; 3]);
    }

    #[test]
    fn the_location_of_an_earlier_build_and_a_damaged_file_count_as_used() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path();
        let previous = location("/a");
        assert_eq!(load_location_use(path, &location("/b"), Some(&previous)), LocationUse::Other);
        assert_eq!(load_location_use(path, &previous, None), LocationUse::Used(None));
        for content in [&[0, 0][..], &[0xff]] {
            fs::write(path.join(BACKUP_LOCATIONS_FILE), content).unwrap();
            assert_eq!(load_location_use(path, &location("/b"), None), LocationUse::Used(None));
        }
    }

    #[test]
    fn the_file_keeps_its_bytes() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path();
        record(path, &location("/a"), LocationUse::Used(None)).unwrap();
        record(path, &location("s3://b"), LocationUse::Used(Some(TimelineId(0xc1 << 56)))).unwrap();
        let text = fs::read_to_string(path.join(BACKUP_LOCATIONS_FILE)).unwrap();
        let number = format!("directory {}", quorate_log::FORMAT_VERSION);
        quorate_encodings::check(&number, "backup", |section| {
            section.text(BACKUP_LOCATIONS_FILE, format!("{text:?}"));
        });
    }
}
