//! Checks whether a cluster can change to another version, one member at a time, and back.
//!
//! Versions can be mixed freely, but each reads only data up to its own command format
//! (docs/formats/command.md). The continuous backup has a separate format
//! (docs/formats/backup.md), which changes as soon as all members are upgraded.

use quorate_client::cli::failure::Failure;
use serde_json::json;

use super::doctor::checks::{Cluster, Member, full_quota};
use crate::context::Context;
use crate::print::Format;

/// A released version.
#[derive(Clone, Copy)]
pub(crate) struct Release {
    version: &'static str,
    /// The newest command format that it reads.
    format: u32,
    /// The features that need this format.
    features: &'static str,
    /// The newest backup format that it reads and writes.
    backup_format: u32,
    /// Whether a store may exceed its quota. If not, one such member raises NOSPACE for all.
    soft_quota: bool,
}

/// All releases, oldest first. The last one is this program's, which may be unreleased.
const RELEASES: &[Release] = &[
    Release {
        version: "0.1.0",
        format: 3,
        features: "any feature",
        backup_format: 1,
        soft_quota: false,
    },
    Release {
        version: "0.2.0-dev",
        format: 5,
        features: "--join, replicas or tenants",
        backup_format: 2,
        soft_quota: true,
    },
];

/// Plan a rolling upgrade or downgrade.
#[derive(clap::Subcommand)]
pub(crate) enum Upgrade {
    /// Check whether a rolling upgrade or downgrade is safe, and print the restart order.
    ///
    /// Exits with 1 if it is not safe to restart a member now. Warns if the older version cannot
    /// read the continuous backup. Rerun the check after restarting each member.
    Check {
        /// Target Quorate version, no newer than this quoratectl.
        #[arg(default_value = env!("CARGO_PKG_VERSION"), value_parser = release)]
        version: Release,
    },
}

fn release(version: &str) -> Result<Release, String> {
    find(RELEASES, version.trim_start_matches('v')).ok_or_else(|| {
        let known = RELEASES.iter().map(|release| release.version).collect::<Vec<_>>().join(", ");
        format!("known versions are {known}; for a newer version, use that version's quoratectl")
    })
}

/// Finds a version, ignoring build metadata (`+...`) as semantic versioning does.
fn find(releases: &[Release], version: &str) -> Option<Release> {
    let version = version.split('+').next()?;
    releases.iter().copied().find(|release| release.version == version)
}

impl Upgrade {
    pub(super) async fn run(self, Context { client, print }: &Context) -> Result<(), Failure> {
        let Self::Check { version: target } = self;
        let (cluster, _) = super::doctor::collect(client).await?;
        let obstacles = obstacles(RELEASES, &cluster, target);
        let order = order(RELEASES, &cluster, target);
        let warning = backup_warning(RELEASES, &cluster, target);
        let mut notes = notes(RELEASES, &cluster, target);
        notes.extend(warning.clone());
        let version = target.version;
        print.line(match print.format {
            Format::Json => {
                json!({"version": version, "obstacles": obstacles, "order": order, "notes": notes})
                    .to_string()
            }
            Format::Simple if !obstacles.is_empty() => format!(
                "not safe to switch to {version} now:\n  {}",
                [obstacles.as_slice(), warning.as_slice()].concat().join("\n  ")
            ),
            Format::Simple if order.is_empty() => format!("all members run {version}"),
            Format::Simple => format!(
                "switch to {version} in this order: {}\n  {}",
                order.join(", "),
                notes.join("\n  ")
            ),
            Format::Fields | Format::Table | Format::Protobuf => return Err(print.unsupported()),
        })?;
        obstacles.is_empty().then_some(()).ok_or(Failure::exit(1))
    }
}

/// The release that a member runs; `None` for etcd and for later versions.
fn running(releases: &[Release], member: &Member) -> Option<Release> {
    let version = member.metrics.label("quorate_build_info", "version")?;
    find(releases, version)
}

fn obstacles(releases: &[Release], cluster: &Cluster, target: Release) -> Vec<String> {
    let findings = cluster.check_before_restart().into_iter();
    let findings = findings.map(|found| format!("{}: {}", found.problem, found.action));
    let responding = cluster.members.iter().filter(|member| member.status.is_ok());
    let unfit = responding.filter_map(|member| {
        let name = member.name();
        let Some(running) = running(releases, member) else {
            return Some(format!(
                "{name} is running an unknown version: use that version's quoratectl, or `quorate \
                 migrate` if it is etcd"
            ));
        };
        let (format, old) = (member.metrics.total("quorate_data_format"), target.version);
        if format.map_or(running.format, |format| format as u32) > target.format {
            return Some(format!("{old} cannot read the data on {name}: it uses newer features"));
        }
        let full = full_quota(member, None).filter(|_| running.soft_quota && !target.soft_quota)?;
        let action = "first restart the members with a larger --quota-backend-bytes";
        Some(format!("{}, so {old} may stop all writes: {action}", full.problem))
    });
    findings.chain(unfit).collect()
}

/// The members that do not run `target` yet. The leader comes last, so that it changes only once.
fn order(releases: &[Release], cluster: &Cluster, target: Release) -> Vec<String> {
    let mut members: Vec<_> = cluster.members.iter().collect();
    members.retain(|member| {
        running(releases, member).is_none_or(|release| release.version != target.version)
    });
    let leads = |one: &Member| matches!(&one.status, Ok(status) if status.leader == one.member.id);
    members.sort_by_key(|member| (leads(member), member.name()));
    members.into_iter().map(Member::name).collect()
}

fn notes(releases: &[Release], cluster: &Cluster, target: Release) -> Vec<String> {
    let in_use = cluster.members.iter().filter_map(|member| running(releases, member));
    let oldest = in_use.map(|release| release.format).min().unwrap_or(target.format);
    let newer =
        releases.iter().filter(|release| (oldest + 1..=target.format).contains(&release.format));
    let back = match newer.map(|release| release.features).collect::<Vec<_>>().join(", ") {
        features if features.is_empty() => "you can roll back at any time".to_owned(),
        features => format!(
            "you can roll back until all members are upgraded and the cluster uses {features}"
        ),
    };
    let availability = match cluster.voters() {
        ..3 => {
            "the cluster will be unavailable during each restart because it has fewer than 3 \
             voting members"
        }
        _ => "the cluster will stay available",
    };
    vec![availability.to_owned(), back]
}

/// Warns if the older version of an upgrade or downgrade cannot read the newer one's backup.
///
/// This is not an obstacle, because the members themselves can still be downgraded. A mixed cluster
/// gets the warning too: it may be halfway through a downgrade.
fn backup_warning(releases: &[Release], cluster: &Cluster, target: Release) -> Option<String> {
    let has_backup = |member: &Member| member.metrics.total("quorate_backup_enabled") == Some(1.0);
    if !cluster.members.iter().any(has_backup) {
        return None;
    }
    let members = cluster.members.iter();
    let in_use = members.filter_map(|member| running(releases, member));
    let oldest = in_use.clone().min_by_key(|release| release.backup_format)?;
    let newest = in_use.max_by_key(|release| release.backup_format)?;
    if newest.backup_format > target.backup_format {
        let (old, new) = (target.version, newest.version);
        return Some(format!(
            "warning: {old} cannot read the continuous backup once all members have run {new}. \
             Point --backup-to at a new location when you downgrade, and keep a {new} binary to \
             restore from the current location"
        ));
    }
    (oldest.backup_format < target.backup_format).then(|| {
        let (old, new) = (oldest.version, target.version);
        format!(
            "warning: {old} will not be able to read the continuous backup once all members run \
             {new}. A later downgrade will need a new --backup-to location"
        )
    })
}

#[cfg(test)]
mod tests {
    use quorate_proto::etcdserverpb::{self, StatusResponse};

    use super::*;
    use crate::metrics::Metrics;

    /// Two releases with different formats.
    const TWO: &[Release] = &[
        Release {
            version: "1.0.0",
            format: 1,
            features: "keys",
            backup_format: 1,
            soft_quota: false,
        },
        Release {
            version: "2.0.0",
            format: 3,
            features: "users",
            backup_format: 2,
            soft_quota: true,
        },
    ];
    const OLD: &str = "quorate_build_info{version=\"1.0.0+local\"} 1";

    fn new(format: u32) -> String {
        format!("quorate_build_info{{version=\"2.0.0\"}} 1\nquorate_data_format {format}")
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
        let last = RELEASES.last().unwrap();
        assert_eq!(last.version, env!("CARGO_PKG_VERSION"));
        assert_eq!(last.format, u32::from(quorate_store::command::FORMAT));
        let specification = include_str!("../../../../docs/formats/command.md");
        assert!(specification.contains(&format!("Format version {}.", last.format)));
        let specification = include_str!("../../../../docs/formats/backup.md");
        assert!(specification.contains(&format!("Format version {}.", last.backup_format)));
    }

    #[test]
    fn a_backup_that_the_older_version_cannot_read_is_a_warning() {
        let with_backup = |metrics: &str| format!("{metrics}\nquorate_backup_enabled 1");
        let (older, newer) = (with_backup(OLD), with_backup(&new(1)));
        let (older, newer) = (older.as_str(), newer.as_str());
        for members in [[newer, newer], [older, newer]] {
            let warning = backup_warning(TWO, &cluster(&members), TWO[0]).unwrap();
            assert!(warning.contains("1.0.0 cannot read"), "{warning}");
            assert!(obstacles(TWO, &cluster(&members), TWO[0]).is_empty());
        }
        let warning = backup_warning(TWO, &cluster(&[older]), TWO[1]).unwrap();
        assert!(warning.contains("1.0.0 will not be able"), "{warning}");

        assert_eq!(backup_warning(TWO, &cluster(&[older]), TWO[0]), None);
        assert_eq!(backup_warning(TWO, &cluster(&[newer]), TWO[1]), None);
        let no_backup = new(1) + "\nquorate_backup_enabled 0";
        assert_eq!(backup_warning(TWO, &cluster(&[&no_backup]), TWO[0]), None);
    }

    #[test]
    fn releases_are_matched_only_by_version_number() {
        assert!(release("v0.1.0").is_ok());
        assert!(release(concat!(env!("CARGO_PKG_VERSION"), "+local")).is_ok());
        assert!(release("714a65a").is_err());
    }

    #[test]
    fn a_mixed_cluster_can_be_upgraded_or_downgraded() {
        let mixed = cluster(&[OLD, &new(1), OLD]);
        assert!(TWO.iter().all(|target| obstacles(TWO, &mixed, *target).is_empty()));
        assert_eq!(order(TWO, &mixed, TWO[1]), ["m3", "m1"]);
        assert_eq!(order(TWO, &mixed, TWO[0]), ["m2"]);
        assert!(notes(TWO, &mixed, TWO[1])[1].contains("uses users"));
        assert!(notes(TWO, &cluster(&[OLD]), TWO[1])[0].contains("unavailable"));
    }

    #[test]
    fn a_nearly_full_quota_blocks_only_a_downgrade() {
        for (used, is_blocked) in [(79, false), (81, true), (125, true)] {
            let mut mixed = cluster(&[OLD, &new(1)]);
            for status in mixed.members.iter_mut().flat_map(|member| &mut member.status) {
                (status.db_size, status.db_size_quota) = (used, 100);
            }
            let found = obstacles(TWO, &mixed, TWO[0]).join("\n");
            assert_eq!(found.contains("1.0.0 may stop all writes"), is_blocked, "{found}");
            assert!(!found.contains("delete") && !found.contains("compact"), "{found}");
            assert!(obstacles(TWO, &mixed, TWO[1]).is_empty());
        }
    }

    #[test]
    fn newer_data_and_unhealthy_members_block_a_version_change() {
        let mut cluster = cluster(&[&new(2), "", OLD, OLD]);
        cluster.members[2].status = Err("refused".to_owned());
        cluster.members[0].status.as_mut().unwrap().raft_index = 1_000_000;
        let found = obstacles(TWO, &cluster, TWO[0]).join("\n");
        for text in
            ["data on m1", "m2 is running an unknown", "m3 is not responding", "m4 is catching up"]
        {
            assert!(found.contains(text), "{found}");
        }
    }
}
