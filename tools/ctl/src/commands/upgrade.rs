//! Checks whether a cluster can be upgraded, one member at a time.
//!
//! Versions can be mixed during the upgrade, because the members use a new command format only once
//! all of them read it (docs/formats/command.md).

use quorate_client::cli::failure::Failure;
use serde_json::json;

use super::doctor::checks::{Cluster, Member};
use crate::context::Context;
use crate::print::Format;

/// All releases, oldest first. The last one is this program's, which may be unreleased.
const RELEASES: &[&str] = &["0.1.0", "0.2.0-dev"];

/// A released version. Later ones are greater.
#[derive(Clone, Copy, Eq, Ord, PartialEq, PartialOrd)]
pub(crate) struct Release {
    position: usize,
    version: &'static str,
}

/// Plan a rolling upgrade.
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
    pub(super) async fn run(self, Context { client, print }: &Context) -> Result<(), Failure> {
        let Self::Check { version: target } = self;
        let (cluster, _) = super::doctor::collect(client).await?;
        let obstacles = obstacles(&cluster, target);
        let order = order(&cluster, target);
        let notes = [availability(&cluster)];
        let version = target.version;
        print.line(match print.format {
            Format::Json => {
                json!({"version": version, "obstacles": obstacles, "order": order, "notes": notes})
                    .to_string()
            }
            Format::Simple if !obstacles.is_empty() => {
                format!("not safe to switch to {version} now:\n  {}", obstacles.join("\n  "))
            }
            Format::Simple if order.is_empty() => format!("all members run {version}"),
            Format::Simple => format!(
                "switch to {version} in this order: {}\n  {}",
                order.join(", "),
                notes.join("\n  ")
            ),
            Format::Fields | Format::Table | Format::Protobuf => return Err(print.unsupported()),
        })?;
        if obstacles.is_empty() { Ok(()) } else { Err(Failure::exit(1)) }
    }
}

/// The release that a member runs; `None` for etcd and for later versions.
fn running(member: &Member) -> Option<Release> {
    let version = member.metrics.label("quorate_build_info", "version")?;
    find(version)
}

fn obstacles(cluster: &Cluster, target: Release) -> Vec<String> {
    let findings = cluster.check_before_restart().into_iter();
    let findings = findings.map(|finding| format!("{}: {}", finding.problem, finding.action));
    let responding = cluster.members.iter().filter(|member| member.status.is_ok());
    let unfit = responding.filter_map(|member| {
        let name = member.name();
        let Some(running) = running(member) else {
            return Some(format!(
                "{name} is running an unknown version: use that version's quoratectl, or `quorate \
                 migrate` if it is etcd"
            ));
        };
        (running > target).then(|| {
            format!(
                "{name} is running {}, which is newer: downgrades are not supported",
                running.version
            )
        })
    });
    findings.chain(unfit).collect()
}

/// The members that do not run `target` yet. The leader comes last, so that it changes only once.
fn order(cluster: &Cluster, target: Release) -> Vec<String> {
    let mut members: Vec<_> = cluster.members.iter().collect();
    members.retain(|member| running(member) != Some(target));
    let leads =
        |member: &Member| matches!(&member.status, Ok(status) if status.leader == member.member.id);
    members.sort_by_key(|member| (leads(member), member.name()));
    members.into_iter().map(Member::name).collect()
}

fn availability(cluster: &Cluster) -> &'static str {
    if cluster.voters() < 3 {
        "the cluster will be unavailable during each restart because it has fewer than 3 voting \
         members"
    } else {
        "the cluster will stay available"
    }
}

#[cfg(test)]
mod tests {
    use quorate_proto::etcdserverpb::{self, StatusResponse};

    use super::*;
    use crate::metrics::Metrics;

    const OLD: &str = "quorate_build_info{version=\"0.1.0+local\"} 1";
    const NEW: &str = concat!("quorate_build_info{version=\"", env!("CARGO_PKG_VERSION"), "\"} 1");

    fn current() -> Release {
        release(env!("CARGO_PKG_VERSION")).unwrap()
    }

    /// Members with these metrics, of which m1 leads.
    fn cluster(metrics: &[&str]) -> Cluster {
        let member = |(id, metrics): (u64, &&str)| Member {
            url_error: None,
            member: etcdserverpb::Member { id, name: format!("m{id}"), ..Default::default() },
            status: Ok(StatusResponse { leader: 1, ..Default::default() }),
            metrics: Metrics::parse(metrics),
        };
        Cluster {
            endpoints: Vec::new(),
            split: None,
            members: (1..).zip(metrics).map(member).collect(),
            inspected: Default::default(),
            alarms: Ok(Vec::new()),
            has_users: None,
            has_guests: false,
        }
    }

    #[test]
    fn this_version_is_the_last_release() {
        assert_eq!(RELEASES.last(), Some(&env!("CARGO_PKG_VERSION")));
    }

    #[test]
    fn the_specification_has_the_command_format_of_this_version() {
        let specification = include_str!("../../../../docs/formats/command.md");
        let format = quorate_store::command::FORMAT;
        assert!(specification.contains(&format!("Format version {format}.")));
    }

    #[test]
    fn releases_are_matched_only_by_version_number() {
        assert!(release("v0.1.0").is_ok());
        assert!(release(concat!(env!("CARGO_PKG_VERSION"), "+local")).is_ok());
        assert!(release("714a65a").is_err());
    }

    #[test]
    fn a_mixed_cluster_is_upgraded_with_the_leader_last() {
        let mixed = cluster(&[OLD, NEW, OLD]);
        assert!(obstacles(&mixed, current()).is_empty());
        assert_eq!(order(&mixed, current()), ["m3", "m1"]);
        assert!(availability(&mixed).contains("stay available"));
        assert!(availability(&cluster(&[OLD])).contains("unavailable"));
    }

    #[test]
    fn newer_and_unhealthy_members_block_a_version_change() {
        let mut cluster = cluster(&[NEW, "", OLD, OLD]);
        cluster.members[2].status = Err("refused".to_owned());
        cluster.members[0].status.as_mut().unwrap().raft_index = 1_000_000;
        let found = obstacles(&cluster, release("0.1.0").unwrap()).join("\n");
        for text in [
            "which is newer: downgrades are not supported",
            "m2 is running an unknown",
            "m3 is not responding",
            "m4 is catching up",
        ] {
            assert!(found.contains(text), "{found}");
        }
    }
}
