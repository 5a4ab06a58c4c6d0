//! Random changes of members, alarms and mirrors.

use quorate_store::command::{Blob, Operation};
use quorate_store::mirror::{Batch, Change, V2Batch, V2Node, V2Tree, V2Write, Write};
use quorate_store::{
    Alarm, AlarmBy, AlarmKind, MemberChange, Revision, Role, StorageId, TimelineId,
};

use super::Commands;

impl Commands {
    pub(super) fn member_operation(&mut self) -> Operation {
        let id = 1 + self.below(6);
        let name = format!("m{}", self.below(4));
        let peer_urls = vec![format!("http://peer-{}:2380", self.below(8))];
        let change = match self.below(16) {
            0..3 => {
                let role = self.pick(&[Role::Learner, Role::Joining]);
                MemberChange::Add { peer_urls, role, max_learners: self.pick(&[1, 3]) }
            }
            3 => MemberChange::Remove,
            4 => MemberChange::Update { peer_urls },
            5 => MemberChange::Promote,
            6 => MemberChange::Alone,
            7..9 => {
                let directory = self.pick(&[7, u128::MAX]);
                let storage = StorageId { directory, incarnation: 1 + self.below(3) };
                let client_urls = self.list(2, |this| format!("http://c-{}:2379", this.below(9)));
                MemberChange::Publish { name, client_urls, storage }
            }
            9 => MemberChange::Announce { peer_urls },
            10..12 => MemberChange::Join { is_replica: self.one_in(2), name, peer_urls },
            12 => MemberChange::BecomeReplica,
            13 | 14 => {
                let change = MemberChange::Resize { voters: self.pick(&[1, 3, 5]) };
                return Operation::Member { id: 0, change };
            }
            _ => return Operation::Member { id: 0, change: self.branch() },
        };
        Operation::Member { id, change }
    }

    fn branch(&mut self) -> MemberChange {
        let unknown = TimelineId(0xc000_0000_0000_0001);
        let parent = self.pick(&[unknown, self.timeline]);
        let id = TimelineId(0xd000_0000_0000_0000 + self.count);
        MemberChange::Branch { parent, id, revision: self.revision, client_writes: self.below(3) }
    }

    /// A CORRUPT alarm refuses nearly everything, so it is rare.
    pub(super) fn alarm(&mut self) -> Operation {
        let raise = self.one_in(3);
        let is_corrupt = self.one_in(if raise { 10 } else { 2 });
        let kind = if is_corrupt { AlarmKind::Corrupt } else { AlarmKind::NoSpace };
        let by = self.pick(&[AlarmBy::Client, AlarmBy::Member]);
        Operation::Alarm { alarm: Alarm { member: 1, kind }, raise, by }
    }

    pub(super) fn mirror_change(&mut self) -> Change {
        let revision = Revision::new(self.revision);
        let attempt = self.pick(&[0, 1, 1]);
        // Most mirrors end, so that the commands after them have an effect.
        let is_ending = self.count + 8 > super::MIRROR_COMMANDS;
        match self.below(if is_ending { 3 } else { 16 }) {
            0..3 => {
                let v2 = V2Tree { index: self.below(200), nodes: self.list(2, Self::v2_node) };
                Change::End { revision, v2, attempt }
            }
            3 | 4 => Change::Begin { source: 77, complete_at: Revision::new(2), attempt },
            5 => Change::Leases(self.list(2, |this| (this.lease(), 60))),
            6 => Change::Freeze,
            7 => Change::Users(Box::new(self.copied_auth())),
            8 => Change::ResumeExpiry,
            9 => {
                let next = revision.next();
                let create = self.pick(&[Revision::ZERO, revision, next]);
                let write = V2Write { revision: next, create, node: self.v2_node() };
                Change::WriteV2(V2Batch { after: revision, revision: next, writes: vec![write] })
            }
            _ => Change::Write(self.mirror_batch()),
        }
    }

    fn mirror_batch(&mut self) -> Batch {
        let after = Revision::new(self.revision);
        let revision = Revision::new(self.revision + self.pick(&[1, 2, 200]));
        let version = self.pick(&[0, 1, 1, 200]);
        let write = Write {
            revision,
            sub: self.pick(&[0, 1]),
            key: self.key(),
            create: if version > 1 { after } else { revision },
            version,
            lease: if self.one_in(3) { self.lease() } else { 0 },
            value: Blob::new(self.value()),
        };
        let leases = self.list(2, |this| (this.lease(), 30));
        Batch { after, revision, compacted: self.pick(&[-1, -1, 2]), leases, writes: vec![write] }
    }

    fn v2_node(&mut self) -> V2Node {
        let is_dir = self.one_in(3);
        let value = if is_dir { Default::default() } else { self.value() };
        V2Node { path: self.path(), is_dir, value: Blob::new(value), ttl_s: self.ttl_s() }
    }
}
