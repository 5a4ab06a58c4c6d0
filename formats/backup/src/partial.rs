//! Leaves the commands of other stores out of a replay. The rules are those of [`Selection`].

use quorate_log::EntryAt;
use quorate_member::Committed;
use quorate_store::command::Proposal;
use quorate_store::{Command, Operation, ReplayStep, ReplicatedState, Selection};

/// The location of something that was not written, and is never read.
pub(crate) const NOWHERE: EntryAt = EntryAt { segment: 1, offset: 0 };

/// Returns the entries up to the first change of the tenants, after which stores may have other
/// owners. A skipped command is replaced by a tick at [`NOWHERE`], so that the index and the time
/// still advance. Returns `None` if the state must be reloaded first.
pub(crate) fn next_entries(
    selection: &mut Selection,
    state: &ReplicatedState,
    entries: &[Committed],
) -> Option<Vec<Committed>> {
    let mut selected = Vec::new();
    for entry in entries {
        // An empty entry has no command, and `apply` reports an invalid one.
        let Ok(command) = Command::decode(&entry.data) else {
            selected.push(entry.clone());
            continue;
        };
        match selection.step(state, &command) {
            ReplayStep::Apply => selected.push(entry.clone()),
            ReplayStep::Skip => selected.push(Committed {
                data: Proposal::new(command.id, command.wall, &Operation::Tick).stamp(command.time),
                location: Some(NOWHERE),
                ..*entry
            }),
            ReplayStep::Reload => return None,
        }
        if matches!(command.operation, Operation::Tenant(_)) {
            break;
        }
    }
    Some(selected)
}
