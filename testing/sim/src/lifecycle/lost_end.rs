//! The repair of a member whose log has lost its last entries (REPAIR-2, REPAIR-5).
//!
//! The sweep shows that such a member heals. This checks what the repair leaves behind, and a term
//! that the sweep's script does not reach.

use quorate_log::{Disk as _, HardState, Identity, Journal, newest_checkpoint, segment_name};

use super::clients::put;
use super::host::NEVER;
use super::site::{LifecycleStats, Site};
use crate::plan::Plan;
use crate::trace::Trace;

/// With an odd seed, the member was also a candidate that nobody heard.
///
/// # Panics
/// If it does not heal, or keeps a copy of files that have nothing which the leader lacks.
pub fn lost_end_of_log(seed: u64, trace: Trace) -> LifecycleStats {
    let plan = Plan {
        segment_bytes: 64 << 10,
        min_segment_bytes: None,
        checkpoint_growth: 1 << 20,
        ..Plan::draw(seed)
    };
    let mut site = Site::new(plan, 3, 20, trace);
    let history = site.form_cluster(false);
    for key in 0..6 {
        site.execute(history, &put(key, 200));
    }
    site.settle(history);
    let leader = site.leader(history).expect("it has settled");
    let damaged = (leader + 1) % 3;
    let member = site.hosts[damaged].member_mut();
    member.run_log(0).expect("an intact disk");
    let last_value = member.logged().iter().map(|value| value.at.offset).max();
    let hard = member.consensus().hard();
    site.kill(damaged, NEVER);
    if seed % 2 == 1 {
        site.record_candidacy(damaged, hard);
    }

    let node = &mut site.hosts[damaged].node;
    let mut content = node.disk.content(&segment_name(1)).expect("it has one segment");
    content[last_value.expect("there are values") as usize..].fill(0);
    node.disk.put_file(&segment_name(1), content);
    node.is_corrupt = true;
    node.starts_ms = site.now_ms;
    site.wait("REPAIR-2: the repair", |site| {
        let host = &site.hosts[damaged];
        host.is_ready() && !host.member().is_quarantined()
    });
    assert!(site.hosts[damaged].node.disk.len(&segment_name(3)).is_ok(), "its end was not lost");
    assert!(site.hosts[damaged].moved.is_empty(), "REPAIR-5: the leader has all that is left");
    site.end()
}

impl Site {
    /// Logs a stopped member's vote for itself in the term after `hard`.
    fn record_candidacy(&self, index: usize, hard: HardState) {
        let disk = &self.hosts[index].node.disk;
        let identity = Identity::load(disk).expect("an intact disk").expect("a member");
        let reader = newest_checkpoint(disk, identity.directory).expect("an intact disk").reader;
        let head = reader.as_ref().map(|reader| reader.head());
        let opened = Journal::open(disk.clone(), identity.directory, self.log_config(), head);
        let (mut journal, _) = opened.expect("an intact disk");
        let hard = HardState { term: hard.term + 1, vote: identity.member, commit: 0 };
        journal.append(Some(hard), &[], 0, &mut Vec::new()).expect("an intact disk");
        journal.sync().expect("an intact disk");
    }
}
