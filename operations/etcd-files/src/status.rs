//! Summary of a snapshot, as etcdctl and etcdutl print it.

use std::collections::BTreeSet;

use crc_fast::{CrcAlgorithm, Digest};
use prost::Message as _;
use quorate_proto::mvccpb::KeyValue;
use quorate_proto::size::size;

use super::bolt::{Database, ReadError};
use super::buckets;
use super::error::{ImportError, invalid};

/// Summary of a snapshot.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct SnapshotStatus {
    /// CRC32C over all names, keys and values.
    pub hash: u32,
    /// The last revision.
    pub revision: u64,
    /// Items of all buckets; from [`etcdutl_status`], the live keys.
    pub total_keys: u64,
    /// Length of its pages.
    pub total_bytes: u64,
    /// The storage version, only from [`etcdutl_status`]. Empty if the snapshot has none.
    pub version: Option<String>,
}

/// Reads all of a snapshot.
///
/// # Errors
/// [`ReadError`] for a corrupt page.
pub fn status(database: &Database) -> Result<SnapshotStatus, ReadError> {
    let mut digest = Digest::new(CrcAlgorithm::Crc32Iscsi);
    let mut revision = 0;
    let mut total_keys = 0;
    let mut roots = database.items(&database.root())?;
    while let Some(root) = roots.next()? {
        digest.update(root.key);
        let mut items = database.items(&database.bucket_of(&root)?)?;
        while let Some(item) = items.next()? {
            digest.update(item.key);
            digest.update(item.value);
            total_keys += 1;
            if root.key == buckets::KEY
                && let Some((found, _, _)) = buckets::decode_revision_key(item.key)
            {
                revision = found;
            }
        }
    }
    Ok(SnapshotStatus {
        hash: u32::try_from(digest.finalize()).expect("a CRC32 has 32 bits"),
        revision,
        total_keys,
        total_bytes: database.bytes(),
        version: None,
    })
}

/// As [`status`], with the fields of etcdutl 3.7.
///
/// # Errors
/// [`ImportError`] for a corrupt page or key.
pub fn etcdutl_status(database: &Database) -> Result<SnapshotStatus, ImportError> {
    let mut live_keys = BTreeSet::<Vec<u8>>::new();
    let mut version = String::new();
    let mut roots = database.items(&database.root())?;
    while let Some(root) = roots.next()? {
        let mut items = database.items(&database.bucket_of(&root)?)?;
        while let Some(item) = items.next()? {
            if root.key == buckets::META && item.key == buckets::STORAGE_VERSION {
                // As in etcd, anything but a version counts as none.
                if item.value.iter().all(|byte| b"0123456789.".contains(byte)) {
                    version = String::from_utf8_lossy(item.value).into_owned();
                }
            } else if root.key == buckets::KEY {
                let (.., is_tombstone) = buckets::decode_revision_key(item.key)
                    .ok_or_else(|| invalid("key", format!("not a revision: {:?}", item.key)))?;
                let pair = KeyValue::decode(item.shared_value())
                    .map_err(|error| invalid("key", error.to_string()))?;
                if is_tombstone {
                    live_keys.remove(&pair.key[..]);
                } else {
                    live_keys.insert(pair.key.to_vec());
                }
            }
        }
    }
    Ok(SnapshotStatus {
        total_keys: live_keys.len() as u64,
        version: Some(version),
        ..status(database)?
    })
}

impl SnapshotStatus {
    /// One line of comma-separated values.
    pub fn simple(&self) -> String {
        self.cells().join(", ")
    }

    /// One line of JSON.
    pub fn json(&self) -> String {
        let version = self.version.as_ref();
        let version = version.map_or(String::new(), |text| format!(r#","version":"{text}""#));
        format!(
            r#"{{"hash":{},"revision":{},"totalKey":{},"totalSize":{}{version}}}"#,
            self.hash, self.revision, self.total_keys, self.total_bytes
        )
    }

    /// One line for each value.
    pub fn fields(&self) -> String {
        let mut text = format!(
            "\"Hash\" : {}\n\"Revision\" : {}\n\"Keys\" : {}\n\"Size\" : {}",
            self.hash, self.revision, self.total_keys, self.total_bytes
        );
        if let Some(version) = &self.version {
            text += &format!("\n\"Version\" : {version}");
        }
        text
    }

    /// A table with one row.
    pub fn table(&self) -> String {
        let titles = ["HASH", "REVISION", "TOTAL KEYS", "TOTAL SIZE", "VERSION"];
        let mut line = String::new();
        let mut head = String::new();
        let mut row = String::new();
        for (title, cell) in titles.iter().zip(self.cells()) {
            let width = title.len().max(cell.len());
            line += &format!("+{}", "-".repeat(width + 2));
            head += &format!("| {title:^width$} ");
            row += &format!("| {cell:>width$} ");
        }
        format!("{line}+\n{head}|\n{line}+\n{row}|\n{line}+")
    }

    fn cells(&self) -> Vec<String> {
        let mut cells = vec![
            format!("{:x}", self.hash),
            self.revision.to_string(),
            self.total_keys.to_string(),
            size(self.total_bytes),
        ];
        cells.extend(self.version.clone());
        cells
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;
    use crate::{HashCheck, open};

    #[test]
    fn output_matches_etcdctl() {
        // What etcdctl 3.4.23 printed for this file.
        let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("testdata/etcd-3.4.23.snapshot");
        let found = status(&open(&path, HashCheck::Required).unwrap()).unwrap();
        assert_eq!(found.simple(), "445475a6, 6, 12, 20 kB");
        let json = r#"{"hash":1146385830,"revision":6,"totalKey":12,"totalSize":20480}"#;
        assert_eq!(found.json(), json);
        let table = "\
+----------+----------+------------+------------+
|   HASH   | REVISION | TOTAL KEYS | TOTAL SIZE |
+----------+----------+------------+------------+
| 445475a6 |        6 |         12 |      20 kB |
+----------+----------+------------+------------+";
        assert_eq!(found.table(), table);
    }

    #[test]
    fn sizes_are_formatted_as_in_etcdctl() {
        for (bytes, text) in [
            (0, "0 B"),
            (9, "9 B"),
            (32, "32 B"),
            (1_500, "1.5 kB"),
            (12_288, "12 kB"),
            (99_999, "100 kB"),
            (2_147_483_648, "2.1 GB"),
        ] {
            assert_eq!(size(bytes), text);
        }
    }
}
