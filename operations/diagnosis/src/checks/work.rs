//! Explains background work that is stuck or keeps failing.

use quorate_driver::{Problem, Work};
use quorate_proto::inspect::{Finding, Severity, WorkProblem};

use crate::finding::Check;

/// Converts a problem of the driver for a member's status.
pub fn work_problem(problem: Problem) -> WorkProblem {
    WorkProblem {
        work: problem.work.name().to_owned(),
        peer_id: problem.peer,
        stuck_ms: problem.stuck_ms,
        failures: problem.failures,
        cause: problem.cause,
    }
}

pub(super) fn is_stalled_log(problem: &WorkProblem) -> bool {
    problem.work == Work::Log.name()
}

/// `name` is the member that reports the problem, and `peer` the other member of a transfer or
/// join.
pub(super) fn explain(name: &str, peer: &str, problem: &WorkProblem) -> Finding {
    let (subject, action) = match &problem.work[..] {
        "log" => (
            format!("writing the log on {name}"),
            "its disk is stalled, so the cluster tolerates one fewer failure: check the volume, \
             and do not stop any other member. If it does not recover, keep the volume; \
             `quoratectl status` shows whether the others work without it",
        ),
        "read-log" => (
            format!("reading the log on {name}"),
            "its disk is stalled, so it cannot bring other members up to date: check the volume. \
             If it does not recover, keep the volume; `quoratectl status` shows whether the others \
             work without it",
        ),
        "purge" => (
            format!("purging compacted history on {name}"),
            "memory and disk usage will keep growing: stop or speed up whatever is blocking the \
             purge",
        ),
        "send-state" => (
            format!("the state transfer from {name} to {peer}"),
            "check the network between them, including proxies, and both disks; the leader retries \
             automatically",
        ),
        "receive-state" => (
            format!("the state transfer to {name} from {peer}"),
            "check its disk, and the network between them, including proxies; the leader retries \
             automatically",
        ),
        "join" => (
            format!("adding {peer} to the cluster"),
            &format!(
                "make sure that this server runs with the same limits as the voters, and check its \
                 log and its connections to the leader. If it is no longer needed, run `quoratectl \
                 member remove {:x}`",
                problem.peer_id
            )[..],
        ),
        work => (
            format!("the {work} on {name}"),
            "check its disk: the log grows until this succeeds. If the disk is stalled, keep \
             the volume; `quoratectl status` shows whether the others work without it",
        ),
    };
    let state = match problem.failures {
        0 => format!("has made no progress for {} s", problem.stuck_ms / 1_000),
        failures => format!("has failed {failures} times in a row"),
    };
    let text = format!("{subject} {state}: {}", problem.cause);
    // Such a member accepts no writes.
    if is_stalled_log(problem) {
        return Check::DiskLatency.finding(Severity::Error, text, action);
    }
    Check::BackgroundWork.warning(text, action)
}
