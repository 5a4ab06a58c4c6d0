//! Checks whether a cluster can be upgraded, one member at a time, and finishes the upgrade.
//!
//! Versions can be mixed until then, because the members use a new data format only with the
//! operator's consent (docs/decisions/033-consent.md).

mod finish;

use futures_util::future::join_all;
use quorate_client::cli::failure::Failure;
use quorate_diagnosis::member_name;
use quorate_proto::inspect::{Finding, Member, MembersRequest, MembersResponse};
use quorate_store::command::FORMAT;
use serde_json::json;

use super::report::{Report, explain_login};
use crate::context::{Context, inspect_failure, member_client};
use crate::print::Format;

/// All releases, oldest first. The last one is this program's, which may be unreleased.
const RELEASES: &[&str] = &["0.2.0"];

/// A released version. Later ones are greater.
#[derive(Clone, Copy, Eq, Ord, PartialEq, PartialOrd)]
pub(crate) struct Release {
    position: usize,
    version: &'static str,
}

/// Plan and finish a rolling upgrade.
#[derive(clap::Subcommand)]
pub(crate) enum Upgrade {
    /// Check whether a rolling upgrade is safe, and print the restart order.
    ///
    /// Exits with 1 if it is not safe to restart a member now, or if a member runs a newer version
    /// than the target. Rerun the check after restarting each member.
    Check {
        /// Target Quorate version, no newer than this quoratectl.
        #[arg(default_value = env!("CARGO_PKG_VERSION"), value_parser = release)]
        version: Release,
    },
    /// Switch the cluster to the newest data format. This ends the possibility of a rollback.
    ///
    /// Refuses unless all members are up and run a version that reads this format. Clients with a
    /// token must log in again, as after a restart of their member.
    Finish,
}

fn release(version: &str) -> Result<Release, String> {
    find(version.trim_start_matches('v')).ok_or_else(|| {
        let versions = RELEASES.join(", ");
        format!("known versions are {versions}; for a newer version, use that version's quoratectl")
    })
}

/// Finds a version, ignoring build metadata (`+...`) as semantic versioning does.
fn find(version: &str) -> Option<Release> {
    let version = version.split('+').next()?;
    let position = RELEASES.iter().position(|release| *release == version)?;
    Some(Release { position, version: RELEASES[position] })
}

impl Upgrade {
    pub(super) async fn run(self, context: &Context) -> Result<(), Failure> {
        let Context { client, print } = context;
        let mut report = match Report::fetch(client).await {
            Ok(report) => report,
            Err(error) => return Err(explain_login(client, inspect_failure(error)).await),
        };
        complete_statuses(&mut report).await;
        let target = match self {
            Self::Check { version } => version,
            Self::Finish => return finish::run(context, &report.cluster).await,
        };
        let describe = |finding: &Finding| format!("{}: {}", finding.problem, finding.action);
        let mut obstacles: Vec<_> = report.errors().map(describe).collect();
        let members = report.cluster.members.iter();
        obstacles.extend(members.filter_map(|member| obstacle(member, target)));
        let order = order(&report.cluster, target);
        let notes: Vec<_> =
            obstacles.is_empty().then(|| availability(&report.cluster)).into_iter().collect();
        let version = target.version;
        let (heading, details) = match print.format {
            Format::Json => {
                let report = json!({
                    "version": version, "obstacles": obstacles, "order": order, "notes": notes
                });
                (report.to_string(), Vec::new())
            }
            Format::Simple if !obstacles.is_empty() => {
                (format!("not safe to switch to {version} now:"), obstacles.clone())
            }
            Format::Simple if order.is_empty() => {
                let advice = "when you no longer need a rollback, run `quoratectl upgrade finish`";
                let advice = finish::is_pending(&report.cluster).then(|| advice.to_owned());
                (format!("all members run {version}"), advice.into_iter().collect())
            }
            Format::Simple => (
                format!("switch to {version} in this order: {}", order.join(", ")),
                notes.into_iter().map(String::from).collect(),
            ),
            Format::Fields | Format::Table | Format::Protobuf => return Err(print.unsupported()),
        };
        print.line(heading)?;
        print.lines(details.iter().map(|line| format!("  {line}")))?;
        if obstacles.is_empty() { Ok(()) } else { Err(Failure::exit(1)) }
    }
}

/// Asks each member for its own status if the report has no data format for it. An older member
/// leaves that field out of the statuses that it collects.
async fn complete_statuses(report: &mut Report) {
    let settings = report.client.settings();
    let members = report.cluster.members.iter_mut();
    let incomplete = members.filter(|member| member.is_reachable && max_format(member) == 0);
    let requests = incomplete.map(async |member| {
        let client = member_client(settings, &member.client_urls).ok()?;
        let members = client.read(MembersRequest::default()).await.ok()?.members;
        member.status = Some(members.into_iter().find(|other| other.id == member.id)?.status?);
        Some(())
    });
    // A member that this client cannot reach still counts as an old one.
    join_all(requests).await;
}

/// The newest data format that a member reads; 0 if it does not say.
fn max_format(member: &Member) -> u32 {
    member.status.as_ref().map_or(0, |status| status.max_data_format)
}

/// The release that a member runs; `None` for later versions.
fn running(member: &Member) -> Option<Release> {
    find(&member.status.as_ref()?.version)
}

/// What the findings do not say about a member, because it matters only for an upgrade.
fn obstacle(member: &Member, target: Release) -> Option<String> {
    let name = member_name(member);
    if !member.is_reachable {
        return member.is_learner.then(|| format!("{name} is not responding: start it"));
    }
    let Some(running) = running(member) else {
        return Some(format!(
            "{name} is running an unknown version: use that version's quoratectl"
        ));
    };
    if running > target {
        let version = running.version;
        return Some(format!(
            "{name} is running {version}, which is newer: to go back, follow the rollback in the guide"
        ));
    }
    None
}

/// The members that do not run `target` yet. The leader comes last, so that it changes only once.
fn order(cluster: &MembersResponse, target: Release) -> Vec<String> {
    let mut members: Vec<_> = cluster.members.iter().collect();
    // Builds with one version may differ in their format.
    let min_format = if target.version == env!("CARGO_PKG_VERSION") { FORMAT.into() } else { 0 };
    members.retain(|member| running(member) != Some(target) || max_format(member) < min_format);
    members.sort_by_key(|member| (member.is_leader, member_name(member)));
    members.into_iter().map(member_name).collect()
}

fn availability(cluster: &MembersResponse) -> &'static str {
    // A voter that does not work is an obstacle, so this is due to the size.
    if cluster.health.as_ref().is_none_or(|health| health.tolerated_failures == 0) {
        "the cluster will be unavailable during each restart because it has fewer than 3 voting \
         members"
    } else {
        "the cluster will stay available"
    }
}

#[cfg(test)]
mod tests {
    use quorate_proto::inspect::{Health, MemberStatus};

    use super::*;

    const CURRENT: &str = env!("CARGO_PKG_VERSION");

    /// The release after this program's.
    const NEXT: Release = Release { position: RELEASES.len(), version: "9.9.9" };

    /// Members with these versions, of which m1 leads.
    fn cluster(versions: &[&str]) -> MembersResponse {
        let member = |(id, version): (u64, &&str)| Member {
            id,
            name: format!("m{id}"),
            is_leader: id == 1,
            is_reachable: true,
            status: Some(MemberStatus {
                version: version.to_string(),
                max_data_format: FORMAT.into(),
                ..Default::default()
            }),
            ..Member::default()
        };
        let tolerated_failures = (versions.len() as u32 - 1) / 2;
        MembersResponse {
            members: (1..).zip(versions).map(member).collect(),
            health: Some(Health { tolerated_failures, faults: Vec::new() }),
            ..Default::default()
        }
    }

    fn obstacles(cluster: &MembersResponse, target: Release) -> Vec<String> {
        cluster.members.iter().filter_map(|member| obstacle(member, target)).collect()
    }

    #[test]
    fn this_version_is_the_last_release() {
        assert_eq!(RELEASES.last(), Some(&env!("CARGO_PKG_VERSION")));
    }

    #[test]
    fn the_specification_has_the_command_format_of_this_version() {
        let specification = include_str!("../../../../docs/formats/command.md");
        assert!(specification.contains(&format!("Format version {FORMAT}.")));
    }

    #[test]
    fn releases_are_matched_only_by_version_number() {
        assert!(release(concat!("v", env!("CARGO_PKG_VERSION"))).is_ok());
        assert!(release(concat!(env!("CARGO_PKG_VERSION"), "+local")).is_ok());
        assert!(release("714a65a").is_err());
    }

    #[test]
    fn a_cluster_is_upgraded_with_the_leader_last() {
        let three = cluster(&[CURRENT; 3]);
        assert!(obstacles(&three, NEXT).is_empty());
        assert_eq!(order(&three, NEXT), ["m2", "m3", "m1"]);
        assert!(order(&three, release(CURRENT).unwrap()).is_empty());
        assert!(availability(&three).contains("stay available"));
        assert!(availability(&cluster(&[CURRENT])).contains("unavailable"));
    }

    #[test]
    fn a_member_of_this_version_that_lacks_the_newest_format_needs_the_upgrade() {
        let mut three = cluster(&[CURRENT; 3]);
        three.members[1].status.as_mut().unwrap().max_data_format = 0;
        assert_eq!(order(&three, release(CURRENT).unwrap()), ["m2"]);
    }

    #[test]
    fn unknown_and_unhealthy_members_block_a_version_change() {
        let mut cluster = cluster(&[CURRENT, "", CURRENT]);
        cluster.members[2].is_reachable = false;
        cluster.members[2].is_learner = true;
        let found = obstacles(&cluster, NEXT).join("\n");
        for text in ["m2 is running an unknown", "m3 is not responding"] {
            assert!(found.contains(text), "{found}");
        }
    }

    #[test]
    fn a_downgrade_is_refused() {
        // Of two releases at one position, the text of the version decides.
        let previous = Release { version: "0.0.1", ..release(CURRENT).unwrap() };
        let found = obstacles(&cluster(&[CURRENT]), previous).join("\n");
        assert!(
            found.contains("which is newer: to go back, follow the rollback in the guide"),
            "{found}"
        );
    }
}
