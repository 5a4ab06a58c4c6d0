//! Keeps the plans that are costly to make again: large ones, and those from the backup.
//!
//! A kept plan also lets an undo in steps finish after its history was compacted.
//!
//! UNDO-7: a user's plans displace only that user's other plans.

use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;

use quorate_net::memory::{Client, Purpose, Reservation};
use quorate_node::Node;
use quorate_store::Requester;
use tokio::time::{Instant, sleep_until};

use super::plan::Plan;
use super::scope::Scope;

/// The number of plans that a member keeps for each user. Each may have a file.
const MAX_USER_PLANS: usize = 4;
/// A plan is dropped this long after its last use.
const IDLE_TIMEOUT: Duration = Duration::from_secs(600);

static PLANS: Mutex<Vec<Entry>> = Mutex::new(Vec::new());

struct Entry {
    member: MemberKey,
    plan: Arc<Plan>,
    /// Whether one of its steps was written.
    is_running: bool,
    deadline: Instant,
    _reservation: Reservation,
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

/// Adds a plan if there is memory for it, or renews it. It never displaces a running undo.
pub(super) fn keep(node: &Node, client: &Client, plan: &Arc<Plan>) {
    let deadline = Instant::now() + IDLE_TIMEOUT;
    let mut entries = lock();
    if let Some(entry) = entries.iter_mut().find(|entry| Arc::ptr_eq(&entry.plan, plan)) {
        entry.deadline = deadline;
        return;
    }
    let member = MemberKey::of(node);
    let user = user_of(plan);
    let mut reservation = client.reservation(Purpose::Resident);
    loop {
        let users_entries = entries.iter().enumerate();
        let users_entries = users_entries
            .filter(|(_, entry)| entry.member == member && user_of(&entry.plan) == user);
        let has_room = users_entries.clone().count() < MAX_USER_PLANS;
        if has_room && reservation.try_resize(plan.memory_bytes()).is_ok() {
            break;
        }
        let previews = users_entries.filter(|(_, entry)| !entry.is_running);
        let Some((position, _)) = previews.min_by_key(|(_, entry)| entry.deadline) else {
            // Each step then makes the plan again.
            return;
        };
        entries.remove(position);
    }
    let plan = plan.clone();
    tokio::spawn(expire(Arc::downgrade(&plan)));
    entries.push(Entry { member, plan, is_running: false, deadline, _reservation: reservation });
}

/// Notes that a step of a plan was written, so that the rest must stay possible.
pub(super) fn note_running(plan: &Arc<Plan>) {
    if let Some(entry) = lock().iter_mut().find(|entry| Arc::ptr_eq(&entry.plan, plan)) {
        entry.is_running = true;
    }
}

/// `None` while authentication is disabled.
fn user_of(plan: &Plan) -> Option<&str> {
    match &plan.scope.requester {
        Requester::User { name, .. } => Some(name),
        Requester::Anonymous | Requester::Guest | Requester::Member => None,
    }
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
