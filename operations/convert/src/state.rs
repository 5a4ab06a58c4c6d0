//! Converts the states and commands of 0.1.0 (command formats 1 to 3) and of commit 66da0ce8 (up to
//! 6).
//!
//! Members convert on their own, and their checkpoints are at different positions of the log. So
//! the order of converting and applying must not matter. Whatever today's rules would add to a
//! state, but an old checkpoint lacks, a command of the [`CONVERTED_FORMAT`] does not add either.
//! The first command of a new leader then names the timeline, as after an import.
//!
//! CONVERT-1: converting a state after some commands gives the same rows as applying the converted
//!     commands to the converted state.
//! CONVERT-2: a converted command has its values at their old offsets.

use bytes::Bytes;
use quorate_member::StateMachine;
use quorate_store::codec::{DecodeError, Read, Wire as _, Write as _};
use quorate_store::command::CONVERTED_FORMAT;
use quorate_store::{Ancestry, KeyVersion, Loader, Requester, key_row, key_versions};

/// The data format of a converted state. No older build reads it, so it needs no consent. It does
/// not follow later formats, because the members of a cluster may convert with different builds.
pub(crate) const DATA_FORMAT: u8 = 7;
/// The newest format that the old builds wrote.
const MAX_OLD_FORMAT: u8 = 6;
/// The format of all commands of tenants, and of no others.
const TENANTS_FORMAT: u8 = 5;

/// The length of a command up to its requester.
const HEADER_BYTES: usize = 44;
/// Kinds of commands.
const TICK: u8 = 9;
const MEMBER_CHANGE: u8 = 10;
/// The membership change that named the folder of the cluster's backup.
const NAME_HISTORY: u8 = 12;

/// Kinds of rows.
const HEAD: u8 = 1;
const KEY: u8 = 4;
const ALARM: u8 = 6;
const MIRROR: u8 = 12;
const ORIGIN: u8 = 17;
const ANCESTRY: u8 = 18;
/// The author of an alarm that concerned a tenant.
const BY_TENANT: u8 = 2;
/// The length of a head without the digest of past writes.
const SHORT_HEAD_BYTES: usize = 17;
/// The length of a mirror's row before its cut-over.
const SHORT_MIRROR_BYTES: usize = 27;

/// Why a state or a command cannot be converted.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
pub enum StateError {
    /// The data is intact, but today's builds have no place for it.
    #[error(
        "it has tenants, which have been removed. To keep their data, save a snapshot of each \
         store with Quorate at commit 1fee46a0, and restore each snapshot as a cluster of its own"
    )]
    Tenants,
    /// The members could not agree on a digest.
    #[error(
        "a development build before 0.1.0 has created this cluster, so its members have no common \
         digest. Save a snapshot with the build that last ran it, and restore that snapshot"
    )]
    NoDigest,
    /// The bytes are corrupt.
    #[error(transparent)]
    Invalid(#[from] DecodeError),
}

/// Builds today's state from an old checkpoint. References to values are kept as they are.
#[derive(Debug)]
pub struct OldState {
    meta: Vec<u8>,
    loader: Loader,
}

impl OldState {
    /// Begins with the checkpoint's metadata.
    ///
    /// # Errors
    /// [`StateError::Invalid`].
    pub fn new(old_meta: &[u8]) -> Result<Self, StateError> {
        Ok(Self { meta: meta(old_meta)?, loader: Loader::default() })
    }

    /// Reads the next row.
    ///
    /// # Errors
    /// [`StateError`].
    pub fn row(&mut self, old_row: Bytes) -> Result<(), StateError> {
        Ok(self.loader.row(row(old_row)?)?)
    }

    /// Returns the state, whose last entry has this index and term.
    ///
    /// # Errors
    /// [`StateError::Invalid`].
    pub fn finish(self, applied: (u64, u64)) -> Result<StateMachine, StateError> {
        StateMachine::load(applied, &self.meta, self.loader).map_err(|halt| match halt {
            quorate_member::Halt::State(error) => error.into(),
            other => unreachable!("loading applies no entry: {other}"),
        })
    }
}

/// Converts the metadata of a checkpoint or of a full copy.
pub(crate) fn meta(old: &[u8]) -> Result<Vec<u8>, DecodeError> {
    let mut read = Read::new(Bytes::copy_from_slice(old));
    // A cluster keeps the format of tenants after its last one was deleted. Only the rows count.
    if read.u8()? > MAX_OLD_FORMAT {
        return Err(DecodeError::Bad("format of an old state"));
    }
    let mut meta = vec![DATA_FORMAT];
    meta.u64(read.u64()?);
    // The fingerprint of the last command is unknown.
    meta.u64(0);
    // The ages of the revisions, if there are any.
    meta.extend_from_slice(&read.rest());
    Ok(meta)
}

/// Converts a row to exactly one row.
pub(crate) fn row(old: Bytes) -> Result<Bytes, StateError> {
    match old[..] {
        [14..=16, ..] | [ALARM, .., BY_TENANT] => Err(StateError::Tenants),
        [HEAD, ..] if old.len() == SHORT_HEAD_BYTES => Err(StateError::NoDigest),
        [KEY, ..] => Ok(mark_v2_versions(old)?),
        [MIRROR, ..] if old.len() == SHORT_MIRROR_BYTES => {
            let mut row = old.to_vec();
            // No attempt, no last copied revision, and no paused TTLs.
            row.u64(0);
            row.u64(0);
            row.bool(false);
            Ok(row.into())
        }
        // It named the folder of the old backup, which is never continued.
        [ORIGIN, ..] => {
            let mut row = vec![ANCESTRY];
            Ancestry::default().encode(&mut row);
            Ok(row.into())
        }
        [ANCESTRY, ..] => Err(DecodeError::Bad("row of an old state").into()),
        _ => Ok(old),
    }
}

fn mark_v2_versions(old: Bytes) -> Result<Bytes, DecodeError> {
    let (key, mut versions) = key_versions(&old)?.expect("it is the row of a key");
    for version in &mut versions {
        let mut fields = version.fields();
        fields.v2_event = fields.v2_event.converted(&fields.expiry);
        *version = fields.into();
    }
    let versions: Vec<&KeyVersion> = versions.iter().collect();
    let mut row = Vec::with_capacity(old.len());
    key_row(&key, &versions, &mut row);
    Ok(row.into())
}

/// Converts the data of a log entry (CONVERT-2). An empty one stays empty.
///
/// # Errors
/// [`StateError::Tenants`], [`StateError::Invalid`].
pub fn command(old: Bytes) -> Result<Bytes, StateError> {
    match old.first() {
        None => return Ok(old),
        Some(&TENANTS_FORMAT) => return Err(StateError::Tenants),
        Some(1..=MAX_OLD_FORMAT) => {}
        Some(_) => return Err(DecodeError::Bad("format of an old command").into()),
    }
    let mut command = old.to_vec();
    command[0] = CONVERTED_FORMAT;
    // A tick keeps the cluster time of the command.
    if let Some(body_offset) = offset_of_naming(&old)? {
        command[1] = TICK;
        command.truncate(body_offset);
    }
    Ok(command.into())
}

/// The offset of a command's body, if that is a [`NAME_HISTORY`].
fn offset_of_naming(command: &Bytes) -> Result<Option<usize>, DecodeError> {
    if command.len() < HEADER_BYTES {
        return Err(DecodeError::Truncated);
    }
    if command[1] != MEMBER_CHANGE {
        return Ok(None);
    }
    let mut read = Read::new(command.slice(HEADER_BYTES..));
    Requester::decode(&mut read)?;
    let body_offset = HEADER_BYTES + read.offset();
    let _member_id = read.u64()?;
    Ok((read.u8()? == NAME_HISTORY).then_some(body_offset))
}
