//! Reads the history in a snapshot, to repeat it in another cluster.

use quorate_proto::mvccpb::KeyValue;
use quorate_store::Auth;

use super::bolt::Database;
use super::database::{Metadata, Row};
use super::error::ImportError;

/// A snapshot's versions of all keys.
pub struct History<'a> {
    database: &'a Database,
    metadata: Metadata,
}

impl<'a> History<'a> {
    /// Reads everything but the versions.
    ///
    /// # Errors
    /// [`ImportError`].
    pub fn new(database: &'a Database) -> Result<Self, ImportError> {
        Ok(Self { database, metadata: Metadata::read(database)? })
    }

    /// The revision of the last compaction; -1 if there was none.
    pub fn compacted(&self) -> i64 {
        self.metadata.compacted
    }

    /// The users and roles.
    pub fn auth(&self) -> &Auth {
        &self.metadata.auth
    }

    /// Passes all versions that the snapshot has kept to `out`, in the order in which they were
    /// written, each with its number within its revision. Returns the latest revision.
    ///
    /// # Errors
    /// [`ImportError`].
    pub fn versions(&mut self, out: &mut dyn FnMut(KeyValue, u32)) -> Result<i64, ImportError> {
        let last = self.metadata.versions(self.database, &mut |row| {
            let sub = row.version.sub();
            out(key_value(row), sub);
            Ok(())
        })?;
        let last = i64::try_from(last).expect("higher revisions are refused");
        Ok(last.max(self.metadata.compacted).max(1))
    }
}

fn key_value(row: Row) -> KeyValue {
    KeyValue {
        key: row.key,
        create_revision: row.version.create().to_wire(),
        mod_revision: row.version.revision().to_wire(),
        version: i64::try_from(row.version.count()).expect("it is not above the revision"),
        value: row.value,
        lease: row.version.expiry().lease(),
    }
}
