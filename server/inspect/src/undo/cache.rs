//! Keeps the plans that are costly to make again: large ones, and those from the backup.
//!
//! A kept plan also lets an undo in steps finish after its history was compacted.

use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;

use quorate_node::Node;
use tokio::time::{Instant, sleep_until};

use super::plan::Plan;
use super::scope::Scope;

/// The number of plans that a member keeps.
const MAX_PLANS: usize = 4;
/// A plan is dropped this long after its last use.
const IDLE_TIMEOUT: Duration = Duration::from_secs(600);

static PLANS: Mutex<Vec<Entry>> = Mutex::new(Vec::new());

struct Entry {
    member: MemberKey,
    plan: Arc<Plan>,
    /// Whether a client has confirmed it.
    is_running: bool,
    deadline: Instant,
}

/// A process runs a new cluster after a rescue, and several members in a test.
#[derive(PartialEq)]
struct MemberKey {
    cluster_id: u64,
    data_dir: PathBuf,
}

impl MemberKey {
    fn of(node: &Node) -> Self {
        Self { cluster_id: node.cluster_id(), data_dir: node.config().data_dir.clone() }
    }
}

/// The plan for a scope that has a step at `next_key`.
pub(super) fn find(node: &Node, scope: &Scope, next_key: &[u8]) -> Option<Arc<Plan>> {
    let member = MemberKey::of(node);
    let entries = lock();
    let mut plans = entries.iter().filter(|entry| entry.member == member).map(|entry| &entry.plan);
    plans.rfind(|plan| plan.scope == *scope && plan.step_at(next_key).is_some()).cloned()
}

/// Adds a plan, or renews it. Previews never displace a running undo.
pub(super) fn keep(node: &Node, plan: &Arc<Plan>, is_running: bool) {
    let deadline = Instant::now() + IDLE_TIMEOUT;
    let mut entries = lock();
    if let Some(entry) = entries.iter_mut().find(|entry| Arc::ptr_eq(&entry.plan, plan)) {
        entry.is_running = is_running;
        entry.deadline = deadline;
        return;
    }
    let member = MemberKey::of(node);
    entries.push(Entry { member: MemberKey::of(node), plan: plan.clone(), is_running, deadline });
    let local = entries.iter().enumerate().filter(|(_, entry)| entry.member == member);
    if local.clone().count() > MAX_PLANS
        && let Some((position, _)) =
            local.min_by_key(|(_, entry)| (entry.is_running, entry.deadline))
    {
        entries.remove(position);
    }
    tokio::spawn(expire(Arc::downgrade(plan)));
}

/// Forgets a plan that is written.
pub(super) fn remove(plan: &Arc<Plan>) {
    lock().retain(|entry| !Arc::ptr_eq(&entry.plan, plan));
}

async fn expire(plan: Weak<Plan>) {
    let is_own = |entry: &Entry| Arc::as_ptr(&entry.plan) == plan.as_ptr();
    let deadline = || lock().iter().find(|entry| is_own(entry)).map(|entry| entry.deadline);
    while let Some(deadline) = deadline() {
        sleep_until(deadline).await;
        lock().retain(|entry| !is_own(entry) || entry.deadline > deadline);
    }
}

fn lock() -> MutexGuard<'static, Vec<Entry>> {
    PLANS.lock().unwrap_or_else(PoisonError::into_inner)
}
