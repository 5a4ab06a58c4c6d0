//! The memory of the members and the ancestry, and the limits on members and alarms.
//!
//! A full memory must not keep an operator from adding a larger machine, or from raising an alarm.
//! So these parts have fixed limits instead, which a member checks before it proposes a command.

use alloc::string::String;

use super::ReplicatedState;
use crate::allocation::allocation_bytes;
use crate::{AlarmBy, MemberChange, MemberInfo, Operation, Refusal};

/// The memory of all current members: about 2,000 with ordinary names and URLs.
const MAX_MEMBER_BYTES: u64 = 1 << 20;
/// A client may raise alarms for members that do not exist.
const MAX_ALARMS: usize = 1_000;

/// Entries of B-trees, with their share of a node.
const MEMBER_BYTES: u64 = 2 * size_of::<(u64, MemberInfo)>() as u64;
const REMOVED_ID_BYTES: u64 = 18;
const REMOVED_NAME_BYTES: u64 = 44;

impl ReplicatedState {
    /// [`crate::Store::memory_bytes`], with the members and the ancestry.
    pub fn memory_bytes(&self) -> u64 {
        let removed_names = self.membership.size.iter().flat_map(|size| &size.removed_names);
        let name_bytes = removed_names.map(|name| REMOVED_NAME_BYTES + text_bytes(name));
        self.store.memory_bytes()
            + self.member_bytes()
            + self.membership.removed.len() as u64 * REMOVED_ID_BYTES
            + name_bytes.sum::<u64>()
            + self.ancestry.memory_bytes()
    }

    /// Checks that an operation keeps the members and the alarms within their limits. A removal
    /// always passes, and so does what a member reports about itself when it starts.
    ///
    /// # Errors
    /// [`Refusal::MembersTooLarge`], [`Refusal::TooManyAlarms`].
    pub fn check_fixed_limits(&self, operation: &Operation) -> Result<(), Refusal> {
        if let Operation::Member { id, change } = operation {
            let growth_bytes = self.growth_bytes(*id, change);
            if growth_bytes > 0 && self.member_bytes() + growth_bytes > MAX_MEMBER_BYTES {
                return Err(Refusal::MembersTooLarge(MAX_MEMBER_BYTES));
            }
        }
        if let Operation::Alarm { alarm, raise: true, by: AlarmBy::Client } = operation
            && self.store.alarms.len() >= MAX_ALARMS
            && !self.store.alarms.contains_key(alarm)
        {
            return Err(Refusal::TooManyAlarms(MAX_ALARMS));
        }
        Ok(())
    }

    fn member_bytes(&self) -> u64 {
        let mut bytes = 0;
        for MemberInfo { name, peer_urls, client_urls, .. } in self.members().values() {
            bytes +=
                MEMBER_BYTES + text_bytes(name) + url_bytes(peer_urls) + url_bytes(client_urls);
        }
        bytes
    }

    /// What a change adds to [`Self::member_bytes`] at most; 0 if it is never refused for that.
    fn growth_bytes(&self, id: u64, change: &MemberChange) -> u64 {
        match change {
            MemberChange::Add { peer_urls, .. } => MEMBER_BYTES + url_bytes(peer_urls),
            MemberChange::Join { name, peer_urls, .. } => {
                MEMBER_BYTES + text_bytes(name) + url_bytes(peer_urls)
            }
            MemberChange::Update { peer_urls } => {
                let old_bytes = self.members().get(&id).map(|member| url_bytes(&member.peer_urls));
                url_bytes(peer_urls).saturating_sub(old_bytes.unwrap_or(0))
            }
            MemberChange::Remove
            | MemberChange::Promote
            | MemberChange::Alone
            | MemberChange::Publish { .. }
            | MemberChange::Announce { .. }
            | MemberChange::BecomeReplica
            | MemberChange::Resize { .. }
            | MemberChange::Branch { .. } => 0,
        }
    }
}

fn text_bytes(text: &str) -> u64 {
    allocation_bytes(text.len())
}

fn url_bytes(urls: &[String]) -> u64 {
    allocation_bytes(size_of_val(urls)) + urls.iter().map(|url| text_bytes(url)).sum::<u64>()
}
