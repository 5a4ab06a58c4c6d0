//! Converts the contents of log chunks, and of the parts of full copies.

use bytes::Bytes;
use quorate_backup::{BackupError, LogEntries, Response, StoreResult, Trailer};
use quorate_store::codec::{DecodeError, Read, Wire as _, Write as _};
use quorate_store::{Epoch, Revision};

use crate::state::{self, StateError};

pub(super) const LOG: &str = "log";
const PARTS: &str = "parts";
/// The items of a frame.
const VALUE: u8 = 1;
const ROW: u8 = 2;
const END: u8 = 3;
const TENANT: u8 = 4;

/// Converts the response to a get of the object that has this name today.
pub(super) fn convert(name: &str, response: StoreResult) -> StoreResult {
    let content = match response {
        Ok(Response::Object(Some(content))) => content,
        // A restore looks the name up in its catalog.
        Err(BackupError::Corrupt(_, reason)) => return Err(BackupError::corrupt(name, reason)),
        response => return response,
    };
    let converted = match (name.split('/').nth(1), &numbers(name)[..]) {
        (Some(LOG), &[index, revision, _, first, _]) => chunk(content, first, index, revision),
        (Some(PARTS), &[_, _, number]) => part(content, number == 0),
        // The digest of a full copy.
        _ => Ok(content),
    };
    match converted {
        Ok(content) => Ok(Response::Object(Some(content))),
        Err(StateError::Invalid(error)) => Err(BackupError::corrupt(name, error)),
        Err(error @ (StateError::Tenants | StateError::NoDigest)) => {
            Err(BackupError::Unconvertible(error.to_string()))
        }
    }
}

/// The numbers in the last part of a name; none if it has anything else.
pub(super) fn numbers(name: &str) -> Vec<u64> {
    let last_part = name.rsplit('/').next().unwrap_or_default();
    last_part.split('-').map(str::parse).collect::<Result<_, _>>().unwrap_or_default()
}

/// `revision` is that after the entry at `last_index`.
fn chunk(
    old: Bytes,
    first_index: u64,
    last_index: u64,
    revision: u64,
) -> Result<Bytes, StateError> {
    let mut content = Vec::with_capacity(old.len());
    let mut read = Read::new(old);
    for _ in first_index..=last_index {
        let term = read.varint()?;
        LogEntries::encode(term, &state::command(read.bytes()?)?, &mut content);
    }
    let digest = Option::<u64>::decode(&mut read)?;
    read.finish()?;
    // The old builds counted no writes. They compared indexes to see whether a cluster still ran.
    let client_writes = if revision > Revision::FIRST.get() { last_index } else { 0 };
    let trailer = digest.map(|digest| Trailer { digest, client_writes, epoch: Epoch::default() });
    trailer.encode(&mut content);
    Ok(content.into())
}

fn part(old: Bytes, has_head: bool) -> Result<Bytes, StateError> {
    let mut content = Vec::with_capacity(old.len());
    let mut read = Read::new(old);
    if has_head {
        content.bytes(&head(read.bytes()?)?);
    }
    while !read.is_empty() {
        content.bytes(&frame(&read.bytes()?)?);
    }
    Ok(content.into())
}

fn head(old: Bytes) -> Result<Vec<u8>, DecodeError> {
    let mut read = Read::new(old);
    // The format of the frames, an index and a term.
    let mut head = vec![read.u8()?];
    head.u64(read.u64()?);
    head.u64(read.u64()?);
    head.bytes(&state::meta(&read.bytes()?)?);
    read.finish()?;
    Ok(head)
}

fn frame(old: &Bytes) -> Result<Vec<u8>, StateError> {
    let mut frame = Vec::with_capacity(old.len());
    let mut read = Read::new(old.clone());
    while !read.is_empty() {
        let item = read.u8()?;
        frame.u8(item);
        match item {
            VALUE => {
                // A revision, a checksum, a key and its value.
                frame.u64(read.u64()?);
                frame.u32(read.u32()?);
                frame.bytes(&read.bytes()?);
                frame.bytes(&read.bytes()?);
            }
            ROW => frame.bytes(&state::row(read.bytes()?)?),
            END => frame.u64(read.u64()?),
            TENANT => return Err(StateError::Tenants),
            _ => return Err(DecodeError::Bad("item of a state").into()),
        }
    }
    Ok(frame)
}
