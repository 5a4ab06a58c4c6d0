//! Compares the members' states at the same applied index, about once per election timeout.
//!
//! The leader asks all members for a digest at its applied index; each answers once it has applied
//! that index. `consensus::repair` handles members whose state differs from the majority's.

use std::collections::{BTreeMap, VecDeque};

use quorate_planted::test_assert;

use crate::progress::quorum;

/// Number of entries whose digests are kept.
const MAX_DIGESTS: usize = 4_096;

/// This member's digests, and the comparison in progress.
#[derive(Debug, Default)]
pub(crate) struct Agreement {
    /// Of the entries up to `applied`, newest last.
    digests: VecDeque<u64>,
    applied: u64,
    /// The leader that asked, and the index.
    request: Option<(u64, u64)>,
    /// This member has applied an index that a leader asked for, or has led a comparison.
    has_caught_up: bool,
    /// Index and digest of the last response: the verdict may arrive after `digests` has lost it.
    last_response: Option<(u64, u64)>,
    /// Index of the comparison that this leader has started, and the responses by member.
    poll: Option<(u64, BTreeMap<u64, u64>)>,
    /// The voters that did not answer in the last comparison, if a majority agreed without them.
    absent: Vec<u64>,
}

/// The result of a comparison.
#[derive(Debug, Default, Eq, PartialEq)]
pub(crate) struct Comparison {
    /// The digest of a majority of voters, if there is one.
    pub(crate) majority: Option<u64>,
    /// Members with another digest.
    pub(crate) differing: Vec<u64>,
    /// All members that can answer have done so, and it is still unknown whose state is wrong.
    pub(crate) is_split: bool,
    /// The largest group with another digest, if it is at least as large as the one with this
    /// member's.
    pub(crate) rival_group: Vec<u64>,
    /// `rival_group` is larger than the group with this member's digest.
    pub(crate) is_outnumbered: bool,
}

impl Agreement {
    /// Starts with the digest of a loaded state, so that it can be compared before another entry is
    /// applied.
    pub(crate) fn starting_at(applied: u64, digest: u64) -> Self {
        Self { digests: VecDeque::from([digest]), applied, ..Self::default() }
    }

    /// Adds the digests of applied entries, up to `applied`.
    pub(crate) fn applied(&mut self, applied: u64, digests: &[u64]) {
        assert!(applied == self.applied + digests.len() as u64, "each entry has a digest");
        self.applied = applied;
        self.digests.extend(digests);
        let excess = self.digests.len().saturating_sub(MAX_DIGESTS);
        self.digests.drain(..excess);
        self.has_caught_up |= self.request.is_some() && !self.is_behind();
    }

    /// The digest at an index; `None` if it is no longer kept, or the index is not applied yet.
    fn digest_at(&self, index: u64) -> Option<u64> {
        // The last digest belongs to `applied`, so count from the back.
        let back = usize::try_from(self.applied.checked_sub(index)?).ok()?;
        let at = self.digests.len().checked_sub(back + 1)?;
        self.digests.get(at).copied()
    }

    /// Notes the leader's request.
    pub(crate) fn note_request(&mut self, leader: u64, index: u64) {
        self.request = Some((leader, index));
        self.has_caught_up |= !self.is_behind();
    }

    /// The response to send, once its index is applied: leader, index, digest.
    pub(crate) fn take_response(&mut self) -> Option<(u64, u64, u64)> {
        let (leader, index) = self.request.filter(|(_, index)| *index <= self.applied)?;
        // Respond at most once. If the digest is gone, the leader counts this member as silent.
        self.request = None;
        let digest = self.digest_at(index)?;
        self.last_response = Some((index, digest));
        Some((leader, index, digest))
    }

    /// Whether the leader has asked for an index that this member has not applied yet.
    pub(crate) fn is_behind(&self) -> bool {
        self.request.is_some_and(|(_, index)| index > self.applied)
    }

    /// Whether this member has been up to date since it started.
    pub(crate) fn has_caught_up(&self) -> bool {
        self.has_caught_up
    }

    /// Whether a majority agreed without this voter in this leader's last comparison.
    pub(crate) fn was_absent(&self, member: u64) -> bool {
        self.absent.contains(&member)
    }

    /// Whether this member answered with another digest at that index.
    pub(crate) fn differs(&self, index: u64, majority: u64) -> bool {
        self.last_response.is_some_and(|(at, local_digest)| at == index && local_digest != majority)
    }

    /// Starts a comparison at the applied index; `None` if nothing was applied yet.
    pub(crate) fn begin(&mut self, local_id: u64) -> Option<u64> {
        self.has_caught_up = true;
        let index = self.applied;
        let digest = self.digest_at(index)?;
        self.poll = Some((index, BTreeMap::from([(local_id, digest)])));
        Some(index)
    }

    /// Notes a member's response.
    pub(crate) fn add_digest(&mut self, member: u64, index: u64, digest: u64) {
        // A late response to an earlier comparison is ignored.
        if let Some((poll_index, responses)) = &mut self.poll
            && *poll_index == index
        {
            responses.insert(member, digest);
        }
    }

    /// Drops the comparison, because this member no longer leads.
    pub(crate) fn cancel(&mut self) {
        self.poll = None;
        self.absent.clear();
    }

    /// Ends the comparison. `lagging` are members that cannot answer before they receive a state.
    pub(crate) fn end(
        &mut self,
        local_id: u64,
        voters: &[u64],
        lagging: &[u64],
    ) -> Option<(u64, Comparison)> {
        let (index, responses) = self.poll.take()?;
        let comparison = compare(&responses, local_id, voters, lagging);
        let is_absent = |id: &u64| comparison.majority.is_some() && !responses.contains_key(id);
        self.absent = voters.iter().copied().filter(is_absent).collect();
        Some((index, comparison))
    }
}

fn compare(
    responses: &BTreeMap<u64, u64>,
    local_id: u64,
    voters: &[u64],
    lagging: &[u64],
) -> Comparison {
    // Group the voters by digest. Learners can be found to differ, but do not count for a majority.
    let mut groups: BTreeMap<u64, Vec<u64>> = BTreeMap::new();
    for voter in voters {
        if let Some(digest) = responses.get(voter) {
            groups.entry(*digest).or_default().push(*voter);
        }
    }
    let local_digest = responses.get(&local_id);
    let local_group_len = local_digest.and_then(|digest| groups.get(digest)).map_or(0, Vec::len);
    // The rival is the largest group that disagrees with this member. A smaller one than this
    // member's own is no reason to doubt its state.
    let others = groups.iter().filter(|(digest, _)| Some(*digest) != local_digest);
    let rivals = others.filter(|(_, members)| members.len() >= local_group_len);
    let largest = rivals.max_by_key(|(_, members)| members.len());
    let rival_group = largest.map_or_else(Vec::new, |(_, members)| members.clone());
    let is_majority = |(_, members): &(&u64, &Vec<u64>)| members.len() >= quorum(voters.len());
    let majority = groups.iter().find(is_majority).map(|(digest, _)| *digest);
    // Without a majority, nobody is declared wrong.
    let differing = responses
        .iter()
        .filter(|(_, digest)| majority.is_some_and(|majority| majority != **digest));
    test_assert!(!rival_group.contains(&local_id), "REPAIR-4: a leader is not its own rival");
    let is_outnumbered = rival_group.len() > local_group_len;
    // While voters have not answered, it may still be decided whose state is wrong. Lagging members
    // do not help: they will agree with the member that sends them its state.
    let silent: Vec<_> = voters.iter().filter(|voter| !responses.contains_key(voter)).collect();
    let is_decidable = if silent.is_empty() {
        is_outnumbered
    } else {
        let is_tie = rival_group.len() == local_group_len;
        !is_tie || silent.iter().any(|voter| !lagging.contains(voter))
    };
    Comparison {
        majority,
        differing: differing.map(|(member, _)| *member).collect(),
        is_split: majority.is_none() && groups.len() > 1 && !is_decidable,
        is_outnumbered,
        rival_group,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn result(responses: &[(u64, u64)], voters: &[u64]) -> (Vec<u64>, bool) {
        let result = compare(&responses.iter().copied().collect(), 1, voters, &[]);
        (result.differing, result.is_split)
    }

    #[test]
    fn rival_group_is_reported_before_a_majority_agrees() {
        let rival_group = |responses: &[(u64, u64)], lagging: &[u64]| {
            let responses = responses.iter().copied().collect();
            let result = compare(&responses, 1, &[1, 2, 3, 4, 5], lagging);
            (result.rival_group, result.is_outnumbered, result.is_split)
        };
        assert_eq!(rival_group(&[(1, 7)], &[2, 3, 4, 5]), (vec![], false, false));
        assert_eq!(rival_group(&[(1, 7), (2, 8)], &[3]), (vec![2], false, false));
        assert_eq!(rival_group(&[(1, 7), (2, 8)], &[3, 4, 5]), (vec![2], false, true));
        let three = [(1, 7), (2, 8), (3, 8)];
        assert_eq!(rival_group(&three, &[4, 5]), (vec![2, 3], true, false));
        let three = [(1, 7), (2, 8), (3, 7)];
        assert_eq!(rival_group(&three, &[4, 5]), (vec![], false, false));
    }

    #[test]
    fn only_a_majority_of_voters_declares_a_member_diverged() {
        let voters = [1, 2, 3];
        assert_eq!(result(&[(1, 7), (2, 7), (3, 7)], &voters), (vec![], false));
        assert_eq!(result(&[(1, 7), (2, 8), (3, 7)], &voters), (vec![2], false));
        assert_eq!(result(&[(1, 8), (2, 7), (3, 7)], &voters), (vec![1], false));
        // One has not answered yet.
        assert_eq!(result(&[(1, 7), (2, 8)], &voters), (vec![], false));
        assert_eq!(result(&[(1, 7), (2, 8), (3, 9)], &voters), (vec![], true));
        // A learner does not count.
        let four = [(1, 7), (2, 7), (4, 8)];
        assert_eq!(result(&four, &voters), (vec![4], false));
        assert_eq!(result(&[(1, 7), (4, 8)], &voters), (vec![], false));
        assert_eq!(result(&[(1, 7), (2, 8)], &[1, 2]), (vec![], true));
    }

    #[test]
    fn digest_is_sent_once_after_its_index_is_applied() {
        let mut agreement = Agreement::starting_at(9, 1);
        agreement.applied(10, &[2]);
        agreement.note_request(5, 11);
        assert_eq!(agreement.take_response(), None);
        agreement.applied(12, &[3, 4]);
        assert_eq!(agreement.take_response(), Some((5, 11, 3)));
        assert_eq!(agreement.take_response(), None, "once");
        agreement.note_request(5, 8);
        assert_eq!(agreement.take_response(), None, "it is not known what it was");
        assert_eq!(agreement.begin(1), Some(12));
        agreement.add_digest(2, 11, 9);
        agreement.add_digest(3, 12, 4);
        let (index, result) = agreement.end(1, &[1, 2, 3], &[]).expect("it was begun");
        assert_eq!(
            (index, result),
            (12, Comparison { majority: Some(4), ..Comparison::default() }),
            "an old answer does not count"
        );
    }

    #[test]
    fn only_the_newest_digests_are_kept() {
        let mut agreement = Agreement::starting_at(0, 0);
        let last = 100 * MAX_DIGESTS as u64;
        agreement.applied(last, &(1..=last).collect::<Vec<_>>());
        let oldest = last + 1 - MAX_DIGESTS as u64;
        assert_eq!(agreement.digest_at(oldest), Some(oldest));
        assert_eq!(agreement.digest_at(oldest - 1), None);
    }
}
