//! Digests of single versions, which [`crate::Store::digest`] sums up.

use core::ops::Bound::Unbounded;

use crate::{DirVersion, ExpiresBy, FileVersion, Key, Store, Value};

impl Store {
    /// Like [`Self::digest`], but also covers past versions, the compacted revision and alarms.
    ///
    /// Visits all versions, so it is meant for stores that do not serve clients.
    pub fn digest_with_history(&self) -> u64 {
        let mut digest = parts([self.digest(), self.compacted as u64]);
        let mut add = |part: u64| digest = mix(digest ^ part);
        let (oldest, last) = (self.oldest(), self.revision);
        for (key, chain) in self.files.range((Unbounded, Unbounded)) {
            let versions = chain.between(chain.removed_up_to(oldest), last);
            versions.for_each(|version| add(of_file(key, version)));
        }
        for (path, chain) in self.dirs.range((Unbounded, Unbounded)) {
            let versions = chain.between(chain.removed_up_to(oldest), last);
            versions.for_each(|version| add(of_dir(path, version)));
        }
        for alarm in self.alarms.keys() {
            add(parts([alarm.member, alarm.kind as u64]));
        }
        digest
    }
}

pub(crate) fn of_file(key: &Key, version: &FileVersion) -> u64 {
    let (len, value) = match &version.value {
        Value::Inline(bytes) => (bytes.len() as u64, crc(bytes)),
        Value::Logged(at) => (at.len.into(), at.crc.into()),
    };
    let (kind, expiry) = match version.expiry.ends() {
        None => (0, 0),
        Some(ExpiresBy::Lease(id)) => (1, *id as u64),
        Some(ExpiresBy::Deadline(deadline)) => (2, deadline.at.0),
    };
    parts([
        crc(key) << 32 | key.len() as u64,
        version.revision.get(),
        version.create.get(),
        version.count,
        len << 32 | value,
        expiry << 2 | kind,
    ])
}

pub(crate) fn of_dir(path: &Key, version: &DirVersion) -> u64 {
    let due = version.deadline.as_ref().map_or(0, |due| due.at.0);
    parts([
        !(crc(path) << 32 | path.len() as u64),
        version.revision.get(),
        version.created.get(),
        version.modified.get(),
        due,
    ])
}

fn crc(bytes: &[u8]) -> u64 {
    crc_fast::crc32_iscsi(bytes).into()
}

fn parts<const N: usize>(parts: [u64; N]) -> u64 {
    parts.into_iter().fold(0, |digest, part| mix(digest ^ part))
}

/// The finalizer of SplitMix64: every input bit flips about half of the output bits.
pub(crate) fn mix(number: u64) -> u64 {
    let mut mixed = number.wrapping_add(0x9e37_79b9_7f4a_7c15);
    mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    mixed ^ (mixed >> 31)
}
