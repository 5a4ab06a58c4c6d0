//! Cluster membership.

use quorate_store::{AlarmBy, ClusterSize, MemberChange, MemberInfo, Refusal, Role};

use super::Model;

impl Model {
    pub(super) fn change_member(&mut self, id: u64, change: &MemberChange) -> Result<(), Refusal> {
        if self.removed.contains(&id) {
            return Err(Refusal::MemberRemoved { id });
        }
        match (self.members.get(&id).cloned(), change) {
            (known, MemberChange::Add { peer_urls, role, max_learners }) => {
                if known.is_some() {
                    return Err(Refusal::MemberExists);
                }
                self.check_peer_urls(id, peer_urls)?;
                if *role == Role::Learner && self.count(Role::Learner) >= *max_learners as usize {
                    return Err(Refusal::TooManyLearners);
                }
                let (peer_urls, role) = (peer_urls.clone(), *role);
                self.members
                    .insert(id, MemberInfo { id, peer_urls, role, ..MemberInfo::default() });
                if role == Role::Joining {
                    self.raise_size();
                }
            }
            (Some(_), MemberChange::Join { .. }) => return Err(Refusal::MemberExists),
            (None, MemberChange::Join { is_replica, name, peer_urls }) => {
                self.join(id, *is_replica, name, peer_urls)?
            }
            (_, MemberChange::Resize { voters }) => {
                let size = self.size.as_mut().ok_or(Refusal::NoClusterSize)?;
                if *voters > size.voters {
                    size.removed_names.clear();
                }
                size.voters = *voters;
            }
            // No client can see the timeline.
            (_, MemberChange::Branch { .. }) => {}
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
            MemberChange::Add { .. }
            | MemberChange::Join { .. }
            | MemberChange::Resize { .. }
            | MemberChange::Branch { .. } => {
                unreachable!("the caller handles these")
            }
            MemberChange::Announce { peer_urls } => {
                for other in self.members.values_mut() {
                    other.peer_urls.retain(|url| !peer_urls.contains(url));
                }
                member.peer_urls.clone_from(peer_urls);
                let (voters, removed_names) = (self.count_voting(), Default::default());
                let size = self.size.get_or_insert(ClusterSize { voters, removed_names });
                size.removed_names.remove(&member.name);
            }
            MemberChange::Remove => {
                if member.role == Role::Voter && self.count(Role::Voter) == 1 {
                    return Err(Refusal::LastVoter);
                }
                self.remove_members(|other| other == id);
                if let Some(size) = &mut self.size
                    && member.role != Role::Replica
                {
                    size.removed_names.extend(member.has_started().then_some(member.name));
                }
                return Ok(());
            }
            MemberChange::Update { peer_urls } => {
                self.check_peer_urls(id, peer_urls)?;
                member.peer_urls.clone_from(peer_urls);
            }
            MemberChange::BecomeReplica if member.role == Role::Voter => {}
            MemberChange::BecomeReplica => member.role = Role::Replica,
            MemberChange::Promote if [Role::Voter, Role::Replica].contains(&member.role) => {
                return Err(Refusal::NotLearner);
            }
            MemberChange::Promote => {
                let was_learner = member.role == Role::Learner;
                member.role = Role::Voter;
                self.members.insert(id, member.clone());
                if was_learner {
                    self.raise_size();
                }
            }
            MemberChange::Alone => {
                member.role = Role::Voter;
                self.remove_members(|other| other != id);
            }
            MemberChange::Publish { name, client_urls, storage } => {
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

    fn join(
        &mut self,
        id: u64,
        is_replica: bool,
        name: &str,
        peer_urls: &[String],
    ) -> Result<(), Refusal> {
        let size = self.size.as_ref().ok_or(Refusal::NoClusterSize)?;
        let namesake = self.members.values().find(|member| member.name == name);
        match namesake.map(|member| member.role) {
            None | Some(Role::Replica) if is_replica => {}
            _ if is_replica => return Err(Refusal::MemberExists),
            Some(Role::Voter) if self.count(Role::Voter) == 1 => return Err(Refusal::LastVoter),
            Some(Role::Voter | Role::Joining) => {}
            _ if size.removed_names.contains(name) => return Err(Refusal::NameRemoved),
            _ if self.count_voting() >= size.voters => {
                return Err(Refusal::ClusterFull(size.voters));
            }
            _ => {}
        }
        let replaced = namesake.map(|member| member.id);
        self.remove_members(|other| Some(other) == replaced);
        let member = MemberInfo {
            id,
            name: name.to_owned(),
            role: [Role::Joining, Role::Replica][usize::from(is_replica)],
            ..MemberInfo::default()
        };
        let peer_urls = peer_urls.to_vec();
        self.change_known(member, &MemberChange::Announce { peer_urls })
    }

    fn raise_size(&mut self) {
        let voting = self.count_voting();
        self.size.iter_mut().for_each(|size| size.voters = size.voters.max(voting));
    }

    fn count_voting(&self) -> u32 {
        (self.count(Role::Voter) + self.count(Role::Joining)) as u32
    }

    /// Removes members and the alarms that they raised.
    fn remove_members(&mut self, leaves: impl Fn(u64) -> bool) {
        let left: Vec<u64> = self.members.keys().copied().filter(|id| leaves(*id)).collect();
        self.members.retain(|id, _| !leaves(*id));
        self.removed.extend(left);
        self.alarms.retain(|alarm, by| *by == AlarmBy::Client || !leaves(alarm.member));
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
        self.members.values().filter(|member| member.role == role).count()
    }
}
