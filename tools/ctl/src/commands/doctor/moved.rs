//! Says which of the directories that servers have moved aside are safe to delete.

use std::time::{Duration, Instant};

use quorate_diagnosis::member_name;
use quorate_proto::inspect::{Member, MembersRequest, MovedDirectory};
use quorate_proto::shell::quote_path;

use crate::commands::report::Report;
use crate::print::size;

/// How long to wait for the members' checks, which continue afterwards.
const CHECK_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Lets the members check their directories, and returns the members with the results.
pub(super) async fn check(report: &Report) -> Vec<Member> {
    let mut members = report.cluster.members.clone();
    let mut request = MembersRequest { check_moved_directories: true };
    let mut is_pending = members.iter().flat_map(directories).next().is_some();
    let deadline = Instant::now() + CHECK_TIMEOUT;
    while is_pending && Instant::now() < deadline {
        let Ok(response) = report.client.read(request).await else { break };
        members = response.members;
        is_pending = members.iter().flat_map(directories).any(|moved| moved.is_being_checked);
        request = MembersRequest::default();
        if is_pending {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
    members
}

/// One note for each directory. They are no problem.
pub(super) fn describe(members: &[Member]) -> Vec<String> {
    let mut notes = Vec::new();
    for member in members {
        for directory in directories(member) {
            let name = member_name(member);
            let MovedDirectory { path, bytes, .. } = directory;
            notes.push(format!("{name} keeps {path} ({}), {}", size(*bytes), advise(directory)));
        }
    }
    notes
}

fn advise(directory: &MovedDirectory) -> String {
    let path = quote_path(directory.path.as_ref());
    let reason = match &directory.reason[..] {
        "" if directory.is_being_checked => "its check has not finished, so run doctor again later",
        "" => "the member has not checked it",
        reason => reason,
    };
    if directory.is_safe_to_delete {
        return format!("which is safe to delete: {reason}. On that host, run `rm -r {path}`");
    }
    format!(
        "which is not proven safe to delete: {reason}. To look at its keys, run `quorate util \
         export {path} old.db` on that host. A rescue reads it, too"
    )
}

fn directories(member: &Member) -> impl Iterator<Item = &MovedDirectory> {
    member.status.iter().flat_map(|status| &status.moved_directories)
}
