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
//!
//! LINEAGE-1: a refusal by another cluster never stops a member of a working quorum.

use std::collections::BTreeMap;

use quorate_store::{Member, Role};
use sha2::{Digest as _, Sha256};

/// A hash of the directory id of each member that has started. The ids themselves are secret.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub(crate) struct Lineage(BTreeMap<u64, u64>);

impl Lineage {
    pub(super) fn of<'a>(members: impl Iterator<Item = &'a Member>) -> Self {
        let mut lineage = Self::default();
        for member in members.filter(|member| member.has_started()) {
            lineage.insert(member.id, member.storage.directory);
        }
        lineage
    }

    pub(super) fn insert(&mut self, member: u64, directory: u128) {
        let digest = Sha256::digest(directory.to_be_bytes());
        let (head, _) = digest.split_first_chunk().expect("a SHA-256 has 32 bytes");
        self.0.insert(member, u64::from_be_bytes(*head));
    }

    /// Returns a member that the two know with different directories.
    pub(super) fn conflict(&self, other: &Self) -> Option<u64> {
        let differs = |id: &u64| other.0.get(id).is_some_and(|hash| *hash != self.0[id]);
        self.0.keys().copied().find(differs)
    }

    /// Returns `ID=HASH,...`, in hexadecimal.
    pub(super) fn encode(&self) -> String {
        let pairs = self.0.iter().map(|(id, hash)| format!("{id:x}={hash:x}"));
        Vec::from_iter(pairs).join(",")
    }

    pub(super) fn decode(text: &str) -> Option<Self> {
        let number = |text| u64::from_str_radix(text, 16).ok();
        let pairs = text.split_terminator(',').map(|pair| {
            let (id, hash) = pair.split_once('=')?;
            Some((number(id)?, number(hash)?))
        });
        pairs.collect::<Option<_>>().map(Self)
    }
}

/// Whether a member whose state has these `members` believes `peer` that it was removed.
///
/// A cluster forgets the directories of removed members, so a [`Lineage`] may show no conflict.
/// If a quorum has started without `peer`, it may be left from an earlier cluster. After a real
/// removal, the members of that quorum report it, too.
pub(super) fn may_report_removal(members: &BTreeMap<u64, Member>, peer: u64) -> bool {
    let voters = members.values().filter(|member| member.role == Role::Voter);
    let started = voters.clone().filter(|voter| voter.has_started());
    let has_quorum = started.count() > voters.count() / 2;
    !has_quorum || members.get(&peer).is_some_and(Member::has_started)
}

#[cfg(test)]
mod tests {
    use quorate_store::StorageId;

    use super::*;

    /// Members 1, 2, ... with these directories; 0 for one that has not started.
    fn members(directories: &[u128]) -> BTreeMap<u64, Member> {
        let member = |(id, &directory)| Member {
            id,
            name: if directory == 0 { "" } else { "started" }.to_owned(),
            storage: StorageId {
                directory,
                incarnation: 1,
            },
            ..Member::default()
        };
        let members = (1..).zip(directories).map(member);
        members.map(|member| (member.id, member)).collect()
    }

    fn lineage(directories: &[u128]) -> Lineage {
        Lineage::of(members(directories).values())
    }

    /// LINEAGE-1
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

    /// LINEAGE-1
    #[test]
    fn a_quorum_ignores_a_removal_by_a_member_that_never_joined_it() {
        assert!(!may_report_removal(&members(&[7, 8, 0]), 3));
        assert!(may_report_removal(&members(&[7, 8, 0]), 2));
        assert!(may_report_removal(&members(&[7, 0, 0]), 3));
        assert!(may_report_removal(&members(&[]), 3));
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
