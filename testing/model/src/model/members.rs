//! Cluster membership.

use quorate_store::{AlarmBy, MemberChange, MemberInfo, Refusal, Role};

use super::Model;

impl Model {
    pub(super) fn change_member(&mut self, id: u64, change: &MemberChange) -> Result<(), Refusal> {
        if self.removed.contains(&id) {
            return Err(Refusal::MemberRemoved { id });
        }
        match (self.members.get(&id).cloned(), change) {
            (
                known,
                MemberChange::Add {
                    peer_urls,
                    role,
                    max_learners,
                },
            ) => {
                if known.is_some() {
                    return Err(Refusal::MemberExists);
                }
                self.check_peer_urls(id, peer_urls)?;
                if *role == Role::Learner && self.count(Role::Learner) >= *max_learners as usize {
                    return Err(Refusal::TooManyLearners);
                }
                let (peer_urls, role) = (peer_urls.clone(), *role);
                self.members.insert(
                    id,
                    MemberInfo {
                        id,
                        peer_urls,
                        role,
                        ..MemberInfo::default()
                    },
                );
            }
            (None, _) => return Err(Refusal::MemberNotFound { id }),
            (Some(member), change) => self.change_known(member, change)?,
        }
        Ok(())
    }

    fn change_known(
        &mut self,
        mut member: MemberInfo,
        change: &MemberChange,
    ) -> Result<(), Refusal> {
        let id = member.id;
        match change {
            MemberChange::Add { .. } => unreachable!("it is known"),
            MemberChange::Remove => {
                if member.role == Role::Voter && self.count(Role::Voter) == 1 {
                    return Err(Refusal::LastVoter);
                }
                self.remove_members(|other| other == id);
                return Ok(());
            }
            MemberChange::Update { peer_urls } => {
                self.check_peer_urls(id, peer_urls)?;
                member.peer_urls.clone_from(peer_urls);
            }
            MemberChange::Promote if member.role == Role::Voter => return Err(Refusal::NotLearner),
            MemberChange::Promote => member.role = Role::Voter,
            MemberChange::Alone => {
                member.role = Role::Voter;
                self.remove_members(|other| other != id);
            }
            MemberChange::Publish {
                name,
                client_urls,
                storage,
            } => {
                if ![0, storage.directory].contains(&member.storage.directory) {
                    return Err(Refusal::MemberOtherDirectory);
                }
                if storage.incarnation < member.storage.incarnation {
                    return Err(Refusal::MemberOutdated);
                }
                (member.name, member.client_urls) = (name.clone(), client_urls.clone());
                member.storage = *storage;
            }
        }
        self.members.insert(id, member);
        Ok(())
    }

    /// Removes members and the alarms that they raised.
    fn remove_members(&mut self, leaves: impl Fn(u64) -> bool) {
        let left: Vec<u64> = self
            .members
            .keys()
            .copied()
            .filter(|id| leaves(*id))
            .collect();
        self.members.retain(|id, _| !leaves(*id));
        self.removed.extend(left);
        self.alarms
            .retain(|alarm, by| *by == AlarmBy::Client || !leaves(alarm.member));
    }

    fn check_peer_urls(&self, id: u64, urls: &[String]) -> Result<(), Refusal> {
        let others = self.members.values().filter(|other| other.id != id);
        let mut taken = others.flat_map(|other| &other.peer_urls);
        if taken.any(|url| urls.contains(url)) {
            return Err(Refusal::PeerUrlExists);
        }
        Ok(())
    }

    fn count(&self, role: Role) -> usize {
        self.members
            .values()
            .filter(|member| member.role == role)
            .count()
    }
}
