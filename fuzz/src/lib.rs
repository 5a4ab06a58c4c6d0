//! Edits of files, a file without a name, and stores for commands.

use bytes::Bytes;
use quorate_log::{Disk, MemoryDisk};
use quorate_member::DiskValues;
use quorate_store::command::{Blob, Operation, Proposal, Put, RequestId};
use quorate_store::{
    ClusterTime, Command, LogPosition, ReplicatedState, Requester, Revision, UnixMs, mirror,
};

/// Applies an entry to a store with a key and to a new mirror, and then continues to use both.
pub fn apply(entry: &Bytes) {
    let encode = |operation: Operation| {
        let proposal =
            Proposal::requested_by(&Requester::Member, RequestId::default(), UnixMs(0), &operation);
        proposal.stamp(ClusterTime(u64::MAX))
    };
    let put = encode(Operation::Put(Put {
        key: "/a".into(),
        value: Blob::new("value".into()),
        lease: 0,
        prev_kv: false,
        ignore_value: false,
        ignore_lease: false,
    }));
    let begin = encode(Operation::Mirror(mirror::Change::Begin {
        source: 1,
        complete_at: Revision::FIRST,
        attempt: 0,
    }));
    let values = DiskValues(MemoryDisk::default());
    // After a value that cannot be read, a member applies nothing more.
    let apply = |state: &mut ReplicatedState, entry: &Bytes| {
        let command = Command::decode(entry).ok()?;
        state.apply(command, LogPosition::default(), &values).ok()
    };
    for first in [&put, &begin] {
        let mut state = ReplicatedState::default();
        apply(&mut state, first);
        if apply(&mut state, entry).is_none() {
            continue;
        }
        let (revision, v2) = (state.store().revision(), mirror::V2Tree::default());
        let attempt = state.store().mirror().map_or(0, |mirror| mirror.attempt);
        let end = encode(Operation::Mirror(mirror::Change::End { revision, v2, attempt }));
        let revision = revision.to_wire();
        let (expire, compact) =
            (encode(Operation::Expire), encode(Operation::Compact { revision }));
        for entry in [&end, &put, &put, &expire, &compact] {
            apply(&mut state, entry);
        }
        while state.purge(100) {}
    }
}

/// Writes `bytes` at `at` in a file, without making it longer.
///
/// # Panics
/// If there is no such file.
pub fn overwrite(disk: &MemoryDisk, name: &str, at: usize, bytes: &[u8]) {
    let len = usize::try_from(disk.len(name).expect("the file exists")).expect("a small file");
    let at = at.min(len);
    let bytes = &bytes[..bytes.len().min(len - at)];
    disk.write_at(name, at as u64, bytes).expect("memory");
}

/// Changes bytes where `edits` says: a place of three bytes, a length, then as many bytes.
pub fn edit(file: &mut [u8], mut edits: &[u8]) {
    while let Some((&[low, middle, high, len], rest)) = edits.split_first_chunk::<4>() {
        let (new, rest) = rest.split_at(usize::from(len % 64).min(rest.len()));
        let at = u32::from_le_bytes([low, middle, high, 0]) as usize % file.len().max(1);
        let len = new.len().min(file.len() - at);
        file[at..at + len].copy_from_slice(&new[..len]);
        edits = rest;
    }
}

/// A file without a name, for what reads no other.
///
/// # Errors
/// Those of the system.
pub fn scratch() -> std::io::Result<std::fs::File> {
    let path = std::env::temp_dir().join(format!("quorate-fuzz-{}", std::process::id()));
    let mut open = std::fs::File::options();
    let file = open.read(true).write(true).create_new(true).open(&path)?;
    std::fs::remove_file(&path)?;
    Ok(file)
}
