//! Cluster membership changes.

use alloc::string::String;
use alloc::vec::Vec;

use crate::{AlarmBy, MemberChange, MemberInfo, Refusal, Role, Store};

impl Store {
    /// Applies a membership change.
    pub(crate) fn change_member(&mut self, id: u64, change: MemberChange) -> Result<(), Refusal> {
        // Before all other checks, so that the caller learns that this id will never work again.
        if self.removed.contains(&id) {
            return Err(Refusal::MemberRemoved { id });
        }
        match change {
            MemberChange::Add {
                peer_urls,
                role,
                max_learners,
            } => self.add_member(id, peer_urls, role, max_learners),
            MemberChange::Remove => {
                let member = self.known_member(id)?;
                let is_voter = member.role == Role::Voter;
                if is_voter && self.voters().count() == 1 {
                    return Err(Refusal::LastVoter);
                }
                self.members.remove(&id);
                let has_voter = self.voters().next().is_some();
                assert!(has_voter || !is_voter, "MEMBERSHIP-3: {id:x} was the last");
                // MEMBERSHIP-1: the id is remembered, so that the member is refused if it returns.
                self.removed.insert(id);
                self.forget_alarms(|member| member == id);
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
                if member.role == Role::Voter {
                    return Err(Refusal::NotLearner);
                }
                // The leader has checked that the learner has caught up. The store cannot know
                // that.
                member.role = Role::Voter;
                Ok(())
            }
            MemberChange::Alone => {
                // The survivor may have been a learner.
                self.known_member(id)?.role = Role::Voter;
                let others = self.members.extract_if(.., |other, _| *other != id);
                self.removed.extend(others.map(|(other, _)| other));
                assert_eq!(self.members.len(), 1, "only {id:x} stays");
                self.forget_alarms(|member| member != id);
                Ok(())
            }
            MemberChange::Publish {
                name,
                client_urls,
                storage,
            } => {
                let member = self.known_member(id)?;
                // Refuse a start from another directory, or from an older copy of this one (promise
                // P7).
                member.storage.check(&storage)?;
                (member.name, member.client_urls, member.storage) = (name, client_urls, storage);
                Ok(())
            }
        }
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
        let learners = self.members.values().filter(|m| m.role == Role::Learner);
        if role == Role::Learner && learners.count() >= max_learners as usize {
            return Err(Refusal::TooManyLearners);
        }
        let member = MemberInfo {
            id,
            peer_urls,
            role,
            ..MemberInfo::default()
        };
        assert!(
            !self.removed.contains(&id),
            "MEMBERSHIP-1: {id:x} was removed"
        );
        assert!(role != Role::Voter, "a quorum must not need an empty disk");
        self.members.insert(id, member);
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

    /// Drops alarms that removed members raised: they can no longer clear them.
    fn forget_alarms(&mut self, is_gone: impl Fn(u64) -> bool) {
        self.alarms
            .retain(|alarm, by| *by == AlarmBy::Client || !is_gone(alarm.member));
    }

    fn known_member(&mut self, id: u64) -> Result<&mut MemberInfo, Refusal> {
        self.members
            .get_mut(&id)
            .ok_or(Refusal::MemberNotFound { id })
    }
}
