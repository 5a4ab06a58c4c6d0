use std::time::Duration;

use quorate_client::cli::failure::Failure;
use quorate_client::cli::progress::duration;
use quorate_client::{Client, Settings};
use quorate_diagnosis::Check;
use quorate_proto::etcdserverpb::StatusRequest;
use quorate_proto::inspect::{BackupCopy, BackupsRequest, BackupsResponse, Finding, Member};
use quorate_proto::time::rfc3339;

use super::report::Report;
use crate::context::{Context, inspect_failure, with_min_timeout};
use crate::print::{Format, Row, Text, columns, size};

/// Listing and verifying a large backup take much longer than other requests.
const TIMEOUT: Duration = Duration::from_secs(24 * 60 * 60);

/// Inspect and verify the continuous backup.
///
/// Enable the backup with the server's --backup-to flag. To restore it, run `quorate restore`.
#[derive(clap::Subcommand)]
pub(crate) enum Backup {
    /// Show how up to date the backup is.
    ///
    /// Exits with 1 if the backup is failing or not yet complete.
    Status,
    /// List the full copies and the restorable time ranges.
    List,
    /// Check all backup objects and test-restore the latest revision.
    ///
    /// The member needs enough space in $TMPDIR for the restore.
    Verify,
}

impl Backup {
    pub(super) async fn run(self, context: &Context) -> Result<(), Failure> {
        let report = Report::fetch(&context.client).await.map_err(inspect_failure)?;
        let leader = report.cluster.members.iter().find(|member| member.is_leader);
        let concerns_backup = |finding: &&Finding| {
            Check::Backups.has_found(finding) || Check::Timeline.has_found(finding)
        };
        let findings = report.findings.iter().filter(concerns_backup);
        let mut problems: Vec<_> = findings
            .map(|finding| format!("{}\n    {}", finding.problem, finding.action))
            .collect();
        match self {
            Self::Status => status(context, leader, &mut problems)?,
            Self::List => return list(context, leader, false).await.map(drop),
            Self::Verify => {
                let response = list(context, leader, true).await?;
                let backup = leader.and_then(|leader| leader.status.as_ref()?.backup.as_ref());
                let uploaded = backup.map_or(0, |backup| backup.revision);
                let revision = response.restored_revision;
                // A finding, such as lost restore points, must not hide this result.
                let finding_count = problems.len();
                problems.extend(response.problems);
                if (1..uploaded).contains(&revision) {
                    problems.push(format!(
                        "the backup ends at revision {revision}, but the leader \
                        has uploaded {uploaded}"
                    ));
                }
                let is_intact = problems.len() == finding_count;
                if is_intact && matches!(context.print.format, Format::Simple) {
                    let text = "all objects are intact and a trial restore succeeded";
                    context.print.line(format_args!("{text}: revision {revision}"))?;
                }
            }
        }
        if problems.is_empty() { Ok(()) } else { Err(Failure::error(problems.join("\n"))) }
    }
}

/// Prints the contents of the backup. Prefers the leader, which replaces a backup that it finds
/// damaged.
async fn list(
    context: &Context,
    leader: Option<&Member>,
    verify: bool,
) -> Result<BackupsResponse, Failure> {
    let mut settings = context.client.settings().clone();
    if let Some(leader) = leader {
        let direct = Settings { endpoints: leader.client_urls.clone(), ..settings.clone() };
        // Its URLs may be unreachable from here, or lead to another server.
        let header =
            async { Client::new(direct.clone()).ok()?.read(StatusRequest {}).await.ok()?.header };
        if header.await.is_some_and(|header| header.member_id == leader.id) {
            settings = direct;
        }
    }
    let client = with_min_timeout(&Client::new(settings)?, TIMEOUT).await?;
    let response = client.request(BackupsRequest { verify }, false).await?;
    context.print.response(&response, |out| show(&response, out))?;
    Ok(response)
}

fn status(
    context: &Context,
    leader: Option<&Member>,
    problems: &mut Vec<String>,
) -> Result<(), Failure> {
    let leader = leader.and_then(|leader| Some((&leader.name, leader.status.as_ref()?)));
    let no_leader = || Failure::error("there is no leader, and only a leader writes backups");
    let (name, status) = leader.ok_or_else(no_leader)?;
    let Some(backup) = &status.backup else {
        let reason = format!(
            "continuous backup is off on the leader ({name}): start all members with --backup-to"
        );
        return Err(Failure::error(reason));
    };
    if problems.is_empty() && backup.complete_at == 0 {
        problems.push("the backup is not complete yet".to_owned());
    }
    context.print.response(backup, |out| {
        let not = if backup.is_encrypted { "" } else { "not " };
        out.line(format_args!("{name} is backing up to {}, {not}encrypted", backup.url));
        if backup.complete_at > 0 {
            let age_s = status.clock.saturating_sub(backup.complete_at) / 1_000;
            let revision = backup.revision;
            let copied_at = rfc3339(backup.copied_at);
            out.line(format_args!("complete up to revision {revision}, {age_s} s ago"));
            out.line(format_args!("last full copy: {copied_at}, verified by a trial restore"));
        }
        if backup.restore_bytes > 0 {
            // A new leader does not know the size of the log that an earlier one has uploaded.
            let bytes = backup.restore_bytes.max(status.db_size_in_use);
            out.line(format_args!(
                "a restore would take about {} for {}, with two cores and a disk of 200 MB/s",
                duration((backup.restore_ms / 1_000).max(bytes / 200_000_000) + 1),
                size(bytes)
            ));
        }
    })
}

fn show(response: &BackupsResponse, out: &mut Text) {
    out.line(columns(&response.copies, row).trim_end());
    for period in &response.periods {
        let first = period.first_revision;
        let last = period.last_revision;
        let from = rfc3339(period.first_at);
        let to = rfc3339(period.last_at);
        out.line(format_args!("restorable: revision {first} ({from}) to revision {last} ({to})"));
    }
}

fn row(copy: &BackupCopy) -> Row {
    vec![
        ("FULL COPY", rfc3339(copy.taken_at)),
        ("REVISION", copy.revision.to_string()),
        ("SIZE", size(copy.bytes)),
        // A full copy is listed only after its trial restore has passed (BACKUP-2).
        ("TRIAL RESTORE", "passed when taken".to_owned()),
    ]
}
