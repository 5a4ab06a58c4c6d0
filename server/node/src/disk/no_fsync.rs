//! Decides when `--unsafe-no-fsync` is honoured. No I/O.
//!
//! A single member that loses writes only loses data. With peers, it could also vote twice in a
//! term, or replace entries that they have applied.
//!
//! NOFSYNC-1: an entry that adds a member is reported as durable only after all files were synced.
//!
//! A cluster of one commits an entry only after that report. So the rule holds for every API and
//! role, and no peer ever sees unsynced data.

use quorate_log::Entry;
use quorate_member::{LogRequest, Opened};
use quorate_store::{Command, MemberChange, Operation};

/// Whether `member` is the only member, also after the rest of its log has been applied.
pub(crate) fn stays_alone<D>(opened: &Opened<D>, member: u64) -> bool {
    let members = opened.state_machine.membership().members();
    let mut unapplied = opened.recovered.entries.iter();
    members.keys().eq([&member]) && !unapplied.any(|(entry, _)| adds_member(entry))
}

/// Whether all files must be synced before this request is reported as done (NOFSYNC-1).
pub(super) fn needs_syncs(request: &LogRequest) -> bool {
    matches!(request, LogRequest::Persist(persist) if persist.entries.iter().any(adds_member))
}

fn adds_member(entry: &Entry) -> bool {
    // Check the kind first, to avoid decoding every ordinary write.
    if !Command::changes_members(&entry.data) {
        return false;
    }
    let operation = Command::decode(&entry.data).map(|command| command.operation);
    let Ok(Operation::Member { change, .. }) = operation else {
        return true;
    };
    match change {
        MemberChange::Add { .. } | MemberChange::Join { .. } => true,
        MemberChange::Remove
        | MemberChange::Update { .. }
        | MemberChange::Promote
        | MemberChange::Alone
        | MemberChange::Publish { .. }
        | MemberChange::Announce { .. }
        | MemberChange::BecomeReplica
        | MemberChange::Resize { .. }
        | MemberChange::Branch { .. } => false,
    }
}
