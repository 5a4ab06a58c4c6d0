//! The members of the cluster, and the rules for changing them.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;

use quorate_planted::planted;

use crate::{Alarm, AlarmBy, ClusterSize, MemberChange, MemberInfo, Refusal, Role};

type Alarms = BTreeMap<Alarm, AlarmBy>;

/// The current and the removed members of the cluster.
#[derive(Debug, Default)]
pub struct Membership {
    pub(crate) members: BTreeMap<u64, MemberInfo>,
    pub(crate) size: Option<ClusterSize>,
    /// Shared with walks, because it grows with each replacement.
    pub(crate) removed: Arc<BTreeSet<u64>>,
}

impl Membership {
    /// The members, by id.
    pub fn members(&self) -> &BTreeMap<u64, MemberInfo> {
        &self.members
    }

    /// Whether the member with this id is a read replica.
    pub fn is_replica(&self, id: u64) -> bool {
        (self.members.get(&id)).is_some_and(|member| member.role == Role::Replica)
    }

    /// Whether the member with this id has a vote.
    #[inline]
    pub fn is_voter(&self, id: u64) -> bool {
        self.members.get(&id).is_some_and(|member| member.role == Role::Voter)
    }

    /// Ids of the voting members.
    pub fn voters(&self) -> impl Iterator<Item = u64> + '_ {
        let voting = self.members.values().filter(|member| member.role == Role::Voter);
        voting.map(|member| member.id)
    }

    /// Ids of the members that do not vote.
    pub fn learners(&self) -> impl Iterator<Item = u64> + '_ {
        let learners = self.members.values().filter(|member| member.role != Role::Voter);
        learners.map(|member| member.id)
    }

    /// Ids of the members that were removed.
    pub fn removed(&self) -> &BTreeSet<u64> {
        &self.removed
    }

    /// The size that the cluster keeps by itself; `None` if no member was started with `--join`.
    pub fn cluster_size(&self) -> Option<&ClusterSize> {
        self.size.as_ref()
    }

    /// Returns the id of the member that a server of this name would replace by joining, if any
    /// (MEMBERSHIP-4). Whether that member is still alive, only the leader knows.
    ///
    /// # Errors
    /// [`Refusal::NoClusterSize`], [`Refusal::NameRemoved`], [`Refusal::ClusterFull`];
    /// [`Refusal::MemberExists`] if a replica has the name of a member with another role.
    pub fn check_join(&self, name: &str, is_replica: bool) -> Result<Option<u64>, Refusal> {
        let size = self.size.as_ref().ok_or(Refusal::NoClusterSize)?;
        let namesake = self.members.values().find(|member| member.name == name);
        if is_replica {
            return match namesake {
                Some(member) if member.role != Role::Replica => Err(Refusal::MemberExists),
                _ => Ok(namesake.map(|replica| replica.id)),
            };
        }
        // A server that replaces a learner would get a vote that the learner did not have.
        if let Some(voter) = namesake.filter(|member| member.role.is_voting()) {
            return Ok(Some(voter.id));
        }
        let mut is_removed = size.removed_names.contains(name);
        if planted!(ReadmitsRemovedName) {
            is_removed = false;
        }
        if is_removed {
            return Err(Refusal::NameRemoved);
        }
        if self.count_voting() < size.voters {
            Ok(namesake.map(|learner| learner.id))
        } else {
            Err(Refusal::ClusterFull(size.voters))
        }
    }

    /// Applies a change, and drops the `alarms` of the members that it removes.
    pub(crate) fn change(
        &mut self,
        id: u64,
        change: MemberChange,
        alarms: &mut Alarms,
    ) -> Result<(), Refusal> {
        // Before all other checks, so that the caller learns that this id will never work again.
        if self.removed.contains(&id) {
            return Err(Refusal::MemberRemoved { id });
        }
        match change {
            MemberChange::Add { peer_urls, role, max_learners } => {
                self.add_member(id, peer_urls, role, max_learners)
            }
            MemberChange::Remove => {
                let MemberInfo { name, role, .. } = self.remove_member(id, alarms)?;
                let is_barred = !name.is_empty() && role != Role::Replica;
                if is_barred && let Some(size) = &mut self.size {
                    size.removed_names.insert(name);
                }
                Ok(())
            }
            MemberChange::Update { peer_urls } => {
                // As a separate step, so that an unknown id is reported before a conflict of URLs.
                self.known_member(id)?;
                self.check_peer_urls(id, &peer_urls)?;
                self.known_member(id)?.peer_urls = peer_urls;
                Ok(())
            }
            MemberChange::Promote => {
                let member = self.known_member(id)?;
                let mut is_replica = member.role == Role::Replica;
                if planted!(PromotesReplica) {
                    is_replica = false;
                }
                if member.role == Role::Voter || is_replica {
                    return Err(Refusal::NotLearner);
                }
                // The leader has checked that the learner has caught up. The store cannot know
                // that.
                if core::mem::replace(&mut member.role, Role::Voter) == Role::Learner {
                    self.raise_size();
                }
                Ok(())
            }
            MemberChange::Alone => {
                // The survivor may have been a learner.
                self.known_member(id)?.role = Role::Voter;
                let others = self.members.extract_if(.., |other, _| *other != id);
                Arc::make_mut(&mut self.removed).extend(others.map(|(other, _)| other));
                assert_eq!(self.members.len(), 1, "only {id:x} stays");
                forget_alarms(alarms, |member| member != id);
                Ok(())
            }
            MemberChange::Publish { name, client_urls, storage } => {
                let member = self.known_member(id)?;
                // Refuse a start from another directory, or from an older copy of this one (promise
                // P7).
                member.storage.check(&storage)?;
                member.name = name;
                member.client_urls = client_urls;
                member.storage = storage;
                Ok(())
            }
            MemberChange::Announce { peer_urls } => self.announce(id, peer_urls),
            MemberChange::Join { is_replica, name, peer_urls } => {
                self.join(id, is_replica, name, peer_urls, alarms)
            }
            MemberChange::BecomeReplica => {
                let member = self.known_member(id)?;
                if member.role != Role::Voter {
                    member.role = Role::Replica;
                }
                Ok(())
            }
            MemberChange::Resize { voters } => {
                let size = self.size.as_mut().ok_or(Refusal::NoClusterSize)?;
                if core::mem::replace(&mut size.voters, voters) < voters {
                    size.removed_names.clear();
                }
                Ok(())
            }
            MemberChange::Branch { .. } => unreachable!("the state applies it to its ancestry"),
        }
    }

    fn remove_member(&mut self, id: u64, alarms: &mut Alarms) -> Result<MemberInfo, Refusal> {
        let is_voter = self.known_member(id)?.role == Role::Voter;
        if is_voter && self.voters().count() == 1 {
            return Err(Refusal::LastVoter);
        }
        let member = self.members.remove(&id).expect("it is known");
        let has_voter = self.voters().next().is_some();
        assert!(has_voter || !is_voter, "MEMBERSHIP-3: {id:x} was the last");
        // MEMBERSHIP-1: the id is remembered, so that the member is refused if it returns.
        Arc::make_mut(&mut self.removed).insert(id);
        forget_alarms(alarms, |member| member == id);
        Ok(member)
    }

    fn announce(&mut self, id: u64, peer_urls: Vec<String>) -> Result<(), Refusal> {
        self.known_member(id)?;
        // Other members lose these URLs (MEMBERSHIP-2). A refusal would block two members that have
        // swapped their addresses.
        for member in self.members.values_mut() {
            member.peer_urls.retain(|url| !peer_urls.contains(url));
        }
        self.known_member(id)?.peer_urls = peer_urls;
        let voters = self.count_voting();
        let size =
            self.size.get_or_insert_with(|| ClusterSize { voters, ..ClusterSize::default() });
        // An operator has added this name again.
        size.removed_names.remove(&self.members[&id].name);
        Ok(())
    }

    fn join(
        &mut self,
        id: u64,
        is_replica: bool,
        name: String,
        peer_urls: Vec<String>,
        alarms: &mut Alarms,
    ) -> Result<(), Refusal> {
        if self.members.contains_key(&id) {
            return Err(Refusal::MemberExists);
        }
        if let Some(replaced) = self.check_join(&name, is_replica)? {
            self.remove_member(replaced, alarms)?;
        }
        let member = MemberInfo {
            id,
            // Recorded before its first start, so that its successor can replace it at any time.
            name,
            role: if is_replica { Role::Replica } else { Role::Joining },
            ..MemberInfo::default()
        };
        self.members.insert(id, member);
        self.announce(id, peer_urls)
    }

    /// Makes room for a voter that an operator has added. Otherwise the leader would remove one.
    fn raise_size(&mut self) {
        let voting = self.count_voting();
        if let Some(size) = &mut self.size {
            size.voters = size.voters.max(voting);
        }
    }

    /// Number of members that vote, or will once they have caught up.
    fn count_voting(&self) -> u32 {
        let voting = self.members.values().filter(|member| member.role.is_voting());
        u32::try_from(voting.count()).unwrap_or(u32::MAX)
    }

    fn add_member(
        &mut self,
        id: u64,
        peer_urls: Vec<String>,
        role: Role,
        max_learners: u32,
    ) -> Result<(), Refusal> {
        if self.members.contains_key(&id) {
            return Err(Refusal::MemberExists);
        }
        self.check_peer_urls(id, &peer_urls)?;
        // Joining members do not count: they are learners only until they have caught up.
        let learners = self.members.values().filter(|member| member.role == Role::Learner);
        if role == Role::Learner && learners.count() >= max_learners as usize {
            return Err(Refusal::TooManyLearners);
        }
        let member = MemberInfo { id, peer_urls, role, ..MemberInfo::default() };
        assert!(!self.removed.contains(&id), "MEMBERSHIP-1: {id:x} was removed");
        assert!(role != Role::Voter, "a quorum must not need an empty disk");
        self.members.insert(id, member);
        if role == Role::Joining {
            self.raise_size();
        }
        Ok(())
    }

    /// MEMBERSHIP-2: refuses peer URLs of other members.
    fn check_peer_urls(&self, id: u64, urls: &[String]) -> Result<(), Refusal> {
        // A member may keep its own URLs in an update.
        let mut others = self.members.values().filter(|member| member.id != id);
        if others.any(|member| member.peer_urls.iter().any(|url| urls.contains(url))) {
            return Err(Refusal::PeerUrlExists);
        }
        Ok(())
    }

    fn known_member(&mut self, id: u64) -> Result<&mut MemberInfo, Refusal> {
        self.members.get_mut(&id).ok_or(Refusal::MemberNotFound { id })
    }
}

/// Drops alarms that removed members raised: they can no longer clear them.
fn forget_alarms(alarms: &mut Alarms, is_gone: impl Fn(u64) -> bool) {
    alarms.retain(|alarm, by| *by == AlarmBy::Client || !is_gone(alarm.member));
}
