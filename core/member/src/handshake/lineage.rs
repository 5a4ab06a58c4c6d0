//! Tells apart clusters that have the same id.
//!
//! A cluster's id follows from its settings and from the data that it was restored from. If a
//! cluster is created or restored again in the same way, a member that was left out has the same
//! cluster id and member id as its replacement. Only the data directories differ. The state records
//! a member's directory at its first start and never changes it, so two members of one cluster
//! never disagree about one. Two quorums of the same members have a member in common, so two
//! working clusters do disagree.
//!
//! A member with a wiped directory has no record of itself. It therefore passes this check, and
//! is then refused for good (P7). So is a newly restored member, but it stops only if the one that
//! refuses it has a leader. Otherwise it waits for the others that were restored with it.

use std::collections::BTreeMap;

use quorate_store::MemberInfo;
use sha2::{Digest as _, Sha256};

/// A hash of the directory id of each member that has started. The ids themselves are secret.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub struct Lineage(BTreeMap<u64, u64>);

impl Lineage {
    /// The lineage of a cluster with these members.
    pub fn of<'a>(members: impl Iterator<Item = &'a MemberInfo>) -> Self {
        let mut lineage = Self::default();
        for member in members.filter(|member| member.storage.directory != 0) {
            lineage.insert(member.id, member.storage.directory);
        }
        lineage
    }

    /// Whether this records another directory for `member`.
    pub(super) fn excludes(&self, member: u64, directory: u128) -> bool {
        self.0.get(&member).is_some_and(|recorded| *recorded != hash(directory))
    }

    /// Whether it has a directory with this [`Self::hash`].
    pub(crate) fn has_hash(&self, hash: u64) -> bool {
        self.0.values().any(|recorded| *recorded == hash)
    }

    /// What any server may learn about the id of a directory.
    pub(crate) fn hash(directory: u128) -> u64 {
        hash(directory)
    }

    pub(super) fn insert(&mut self, member: u64, directory: u128) {
        self.0.insert(member, hash(directory));
    }

    /// Returns a member that the two know with different directories.
    pub fn conflict(&self, other: &Self) -> Option<u64> {
        let differs = |id: &u64| other.0.get(id).is_some_and(|hash| *hash != self.0[id]);
        self.0.keys().copied().find(differs)
    }

    /// Returns `ID=HASH,...`, in hexadecimal.
    pub fn encode(&self) -> String {
        let pairs = self.0.iter().map(|(id, hash)| format!("{id:x}={hash:x}"));
        pairs.collect::<Vec<_>>().join(",")
    }

    /// Reads the text of [`Self::encode`].
    pub fn decode(text: &str) -> Option<Self> {
        let number = |text| u64::from_str_radix(text, 16).ok();
        let pairs = text.split_terminator(',').map(|pair| {
            let (id, hash) = pair.split_once('=')?;
            Some((number(id)?, number(hash)?))
        });
        pairs.collect::<Option<_>>().map(Self)
    }
}

fn hash(directory: u128) -> u64 {
    let digest = Sha256::digest(directory.to_be_bytes());
    let (head, _) = digest.split_first_chunk().expect("a SHA-256 has 32 bytes");
    u64::from_be_bytes(*head)
}

#[cfg(test)]
mod tests {
    use quorate_store::StorageId;

    use super::*;

    /// Members 1, 2, ... with these directories; 0 for one that has not started.
    fn members(directories: &[u128]) -> BTreeMap<u64, MemberInfo> {
        let member = |(id, &directory)| MemberInfo {
            id,
            name: if directory == 0 { "" } else { "started" }.to_owned(),
            storage: StorageId { directory, incarnation: 1 },
            ..MemberInfo::default()
        };
        let members = (1..).zip(directories).map(member);
        members.map(|member| (member.id, member)).collect()
    }

    fn lineage(directories: &[u128]) -> Lineage {
        Lineage::of(members(directories).values())
    }

    /// HANDSHAKE-1
    #[test]
    fn only_different_directories_of_one_member_conflict() {
        let ours = lineage(&[7, 8, 0]);
        for same_cluster in [&[][..], &[0, 0, 0], &[7, 0, 0], &[7, 8, 9, 10]] {
            assert_eq!(ours.conflict(&lineage(same_cluster)), None);
        }
        let earlier = lineage(&[0, 5, 6]);
        assert_eq!(ours.conflict(&earlier), Some(2));
        assert_eq!(earlier.conflict(&ours), Some(2));
    }

    #[test]
    fn encoding_round_trips_and_malformed_text_is_refused() {
        for lineage in [lineage(&[]), lineage(&[7, 0, 9])] {
            assert_eq!(Lineage::decode(&lineage.encode()), Some(lineage));
        }
        for text in ["1", "1=", "x=1", "1=2,,"] {
            assert_eq!(Lineage::decode(text), None, "{text}");
        }
    }
}
