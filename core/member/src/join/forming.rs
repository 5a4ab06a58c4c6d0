//! The cluster that founders agree to form, and the file that records the agreement.

use bytes::Bytes;
use quorate_log::{Corrupt, Disk, Identity, LogError, file_exists, read_file, replace_file};
use quorate_store::codec::{DecodeError, Read, Wire, Write as _};
use quorate_store::{MemberInfo, Predecessors, TimelineId, wire};
use sha2::{Digest as _, Sha256};

use crate::open::has_no_state;

/// The file in the data directory. It exists from the agreement until the member first starts.
pub const AGREEMENT_FILE: &str = "forming";

/// Everything that the first states of all founders must have in common.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Forming {
    /// Names and peer URLs of the founders, with their tokens as ids, in the order of these.
    pub(super) founders: Vec<MemberInfo>,
    /// The backup that they restore.
    pub restore: Option<RestorePoint>,
}

/// A moment of a continuous backup, and what the cluster that starts from it replaces.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub struct RestorePoint {
    /// A timeline in the backup's location.
    pub timeline: TimelineId,
    /// The index of the last log entry.
    pub index: u64,
    /// All timelines of that location. They decide the first revision.
    pub predecessors: Predecessors,
}

/// A founder's promise that its token takes part in no other forming.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Agreement {
    pub(super) token: u64,
    /// What it has agreed to.
    pub forming: Forming,
}

impl Forming {
    /// The id of the new cluster, unless it is restored. It is random, because the tokens are.
    pub fn id(&self) -> u64 {
        let mut out = Vec::new();
        self.encode(&mut out);
        hash(&out)
    }

    /// The members of the first state, sorted by id.
    pub fn members(&self) -> Vec<MemberInfo> {
        let mut members = self.founders.clone();
        for member in &mut members {
            member.id = self.member_id(member.id);
        }
        members.sort_by_key(|member| member.id);
        members
    }

    /// Not the token itself: another cluster may have admitted the server under that id.
    fn member_id(&self, token: u64) -> u64 {
        hash(&[self.id().to_le_bytes(), token.to_le_bytes()].concat())
    }
}

wire! { struct Forming { founders, restore } }
wire! { struct RestorePoint { timeline, index, predecessors } }

impl Agreement {
    /// This founder's id in the new cluster.
    pub fn member_id(&self) -> u64 {
        self.forming.member_id(self.token)
    }

    /// Writes the file durably.
    ///
    /// # Errors
    /// Those of the disk.
    pub fn save(&self, disk: &impl Disk) -> Result<(), LogError> {
        let mut out = Vec::new();
        out.u64(self.token);
        self.forming.encode(&mut out);
        // The id is a hash, so it also serves as the checksum.
        out.u64(self.member_id());
        Ok(replace_file(disk, AGREEMENT_FILE, &out)?)
    }

    /// Reads the file, if there is one.
    ///
    /// # Errors
    /// Those of the disk; [`LogError::Corrupt`].
    pub fn load(disk: &impl Disk) -> Result<Option<Self>, LogError> {
        if !file_exists(disk, AGREEMENT_FILE)? {
            return Ok(None);
        }
        let decoded = Self::decode(&mut Read::new(Bytes::from(read_file(disk, AGREEMENT_FILE)?)));
        let corrupt = |error| {
            let what = format!("{error}; the file contains no client data and can be deleted");
            Corrupt::new(AGREEMENT_FILE, 0, what)
        };
        Ok(Some(decoded.map_err(corrupt)?))
    }

    /// Removes the file durably, if there is one. A founder that was interrupted before it had
    /// written its first state loses its identity, too. Otherwise the server would take itself for
    /// a member of a cluster that never formed, and wait for it (JOIN-7).
    ///
    /// # Errors
    /// Those of the disk.
    pub fn remove(disk: &impl Disk) -> Result<(), LogError> {
        if file_exists(disk, AGREEMENT_FILE)? {
            if has_no_state(disk)? {
                Identity::remove(disk)?;
            }
            disk.remove(AGREEMENT_FILE)?;
            disk.sync_dir()?;
        }
        Ok(())
    }

    fn decode(read: &mut Read) -> Result<Self, DecodeError> {
        let token = read.u64()?;
        let forming = Forming::decode(read)?;
        let is_intact = read.u64()? == forming.member_id(token);
        is_intact.then_some(Self { token, forming }).ok_or(DecodeError::Bad("checksum"))
    }
}

/// A hash that is not 0, and so is a valid id.
pub(super) fn hash(bytes: &[u8]) -> u64 {
    let digest = Sha256::digest(bytes);
    let (head, _) = digest.split_first_chunk().expect("a SHA-256 has 32 bytes");
    u64::from_le_bytes(*head).max(1)
}

#[cfg(test)]
mod tests {
    use quorate_log::{FORMAT_VERSION, MemoryDisk};
    use quorate_store::Replaced;

    use super::*;

    /// The file ends with a hash of its content, from which all founders derive their ids.
    #[test]
    fn an_agreement_keeps_its_bytes() {
        let replaced = vec![Replaced { id: TimelineId(5), client_writes: 6 }];
        let predecessors = Predecessors { highest_revision: 4, replaced };
        let forming = Forming {
            founders: vec![MemberInfo { id: 1, name: "m1".to_owned(), ..MemberInfo::default() }],
            restore: Some(RestorePoint { timeline: TimelineId(2), index: 3, predecessors }),
        };
        let disk = MemoryDisk::default();
        Agreement { token: 1, forming }.save(&disk).unwrap();
        quorate_encodings::check(&format!("directory {FORMAT_VERSION}"), "join", |section| {
            section.bytes(AGREEMENT_FILE, &read_file(&disk, AGREEMENT_FILE).unwrap());
        });
    }
}
