use std::time::{Duration, Instant};

use quorate_client::cli::failure::Failure;
use quorate_client::cli::progress::{Progress, duration};
use quorate_client::{Client, Settings};
use quorate_diagnosis::Check;
use quorate_proto::etcdserverpb::StatusRequest;
use quorate_proto::inspect::{
    BackupCopy, BackupStatus, BackupsRequest, BackupsResponse, Finding, Member, MemberStatus,
};
use quorate_proto::time::rfc3339;

use super::report::Report;
use crate::context::{Context, inspect_failure, with_min_timeout};
use crate::print::{Format, Row, Text, columns, size};

/// Listing and verifying a large backup take much longer than other requests.
const TIMEOUT: Duration = Duration::from_secs(24 * 60 * 60);
/// How long a command waits for a new leader to search its backup for gaps.
const CONFIRMATION_TIMEOUT: Duration = Duration::from_secs(10);
/// How long the leader may take to find an acknowledgement that another member has written.
const ACKNOWLEDGEMENT_TIMEOUT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// How often a command asks how far the verification is.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);

/// Inspect and verify the continuous backup.
///
/// Enable the backup with the server's --backup-to flag. To restore it, run `quorate restore`.
#[derive(clap::Subcommand)]
pub(crate) enum Backup {
    /// Show how up to date the backup is.
    ///
    /// Exits with 1 if the backup is failing, is not yet complete, or has a gap.
    Status,
    /// List the full copies and the restorable time ranges.
    ///
    /// Exits with 1 if there is nothing to restore.
    List,
    /// Check all backup objects and test-restore the latest revision.
    ///
    /// The member needs enough space in $TMPDIR for the restore.
    Verify,
    /// Accept the gaps in the backup, so that they are no longer reported.
    ///
    /// The points in time in those gaps remain lost. A later gap is reported again.
    Acknowledge,
}

impl Backup {
    pub(super) async fn run(self, context: &Context) -> Result<(), Failure> {
        // Without a full copy, the wait could be long.
        let is_searching = |backup: &BackupStatus| {
            backup.unconfirmed_ms > 0 && backup.complete_at > 0 && backup.error.is_empty()
        };
        let report = fetch_while(context, CONFIRMATION_TIMEOUT, is_searching).await?;
        let problems = match self {
            Self::Status => status(context, &report).await?,
            Self::List => list(context, &report).await?,
            Self::Verify => verify(context, &report).await?,
            Self::Acknowledge => return acknowledge(context, &report).await,
        };
        match problems.split_first() {
            None => Ok(()),
            Some((first, others)) => Err(Failure::error(first).with_details(others)),
        }
    }
}

/// Fetches reports while the leader's backup is in a passing state, for at most `timeout`.
async fn fetch_while(
    context: &Context,
    timeout: Duration,
    is_passing: impl Fn(&BackupStatus) -> bool,
) -> Result<Report, Failure> {
    let deadline = Instant::now() + timeout;
    loop {
        let report = Report::fetch(&context.client).await.map_err(inspect_failure)?;
        if !leader_backup(&report).is_ok_and(&is_passing) || Instant::now() >= deadline {
            return Ok(report);
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

fn leader(report: &Report) -> Result<(&Member, &MemberStatus), Failure> {
    let leader = report.cluster.members.iter().find(|member| member.is_leader);
    let leader = leader.and_then(|leader| Some((leader, leader.status.as_ref()?)));
    leader.ok_or_else(|| Failure::error("there is no leader, and only a leader writes backups"))
}

fn leader_backup(report: &Report) -> Result<&BackupStatus, Failure> {
    let (Member { name, .. }, status) = leader(report)?;
    status.backup.as_ref().ok_or_else(|| {
        Failure::error(format!(
            "continuous backup is off on the leader ({name}): start all members with --backup-to"
        ))
    })
}

/// The lines of the findings that concern the backup.
fn findings(report: &Report) -> Vec<String> {
    let concerns_backup = |finding: &&Finding| {
        Check::Backups.has_found(finding) || Check::Timeline.has_found(finding)
    };
    let findings = report.findings.iter().filter(concerns_backup);
    findings
        .flat_map(|finding| [finding.problem.clone(), format!("    {}", finding.action)])
        .collect()
}

/// Whether the leader runs a version that neither reports gaps nor finds acknowledgements.
fn ignores_gaps(backup: &BackupStatus) -> bool {
    !backup.is_confirmed && backup.unconfirmed_ms == 0
}

/// Finds a gap for a leader that [`ignores_gaps`].
fn unreported_gap(listing: &BackupsResponse) -> Option<String> {
    let [_, .., last] = &listing.periods[..] else { return None };
    Some(format!(
        "the backup has a gap before revision {}: see `quoratectl backup list`. To acknowledge it, \
         upgrade all members first",
        last.first_revision
    ))
}

async fn list(context: &Context, report: &Report) -> Result<Vec<String>, Failure> {
    let listing = BackupsRequest { with_history: true, ..Default::default() };
    let response = request(context, report, listing).await?;
    context.print.response(&response, |out| show(&response, out))?;
    if !response.periods.is_empty() {
        return Ok(Vec::new());
    }
    Ok(vec!["the backup has nothing to restore: see `quoratectl backup status`".to_owned()])
}

async fn verify(context: &Context, report: &Report) -> Result<Vec<String>, Failure> {
    let client = connect(context, report).await?;
    let request = BackupsRequest { verify: true, ..BackupsRequest::default() };
    let response = tokio::select! {
        response = client.request(request, false) => response?,
        never = show_progress(&client) => never,
    };
    context.print.response(&response, |out| show(&response, out))?;
    let backup = leader_backup(report);
    let uploaded = backup.as_ref().map_or(0, |backup| backup.revision);
    let revision = response.restored_revision;
    let mut problems = response.problems.clone();
    if (1..uploaded).contains(&revision) {
        problems.push(format!(
            "the backup ends at revision {revision}, but the leader has uploaded {uploaded}"
        ));
    }
    // A finding, such as lost restore points, must not hide this result.
    if problems.is_empty() && matches!(context.print.format, Format::Simple) {
        let text = "all objects are intact and a trial restore succeeded";
        context.print.line(format_args!("{text}: revision {revision}"))?;
    }
    match backup {
        Ok(backup) if ignores_gaps(backup) => problems.extend(unreported_gap(&response)),
        Ok(_) => {}
        Err(failure) => problems.push(format!("later writes may be missing: {}", failure.text)),
    }
    Ok([findings(report), problems].concat())
}

/// Shows on standard error how far the member is in verifying the backup.
async fn show_progress(client: &Client) -> ! {
    let action = "verifying the backup";
    let mut line = Progress::new(action);
    let began = Instant::now();
    loop {
        tokio::time::sleep(PROGRESS_INTERVAL).await;
        // A member of an earlier version responds only after the verification.
        let request = BackupsRequest { progress: true, ..BackupsRequest::default() };
        match client.request(request, false).await.ok().and_then(|response| response.progress) {
            Some(progress) if progress.bytes < progress.total_bytes => {
                line.transfer(&progress.action, progress.bytes, progress.total_bytes);
            }
            _ => line.report(|| format!("{action} ({})", duration(began.elapsed().as_secs()))),
        }
    }
}

async fn acknowledge(context: &Context, report: &Report) -> Result<(), Failure> {
    let backup = leader_backup(report)?;
    if ignores_gaps(backup) {
        return Err(Failure::error("the leader's version does not track gaps: upgrade it first"));
    }
    let Some(gap) = backup.gap else {
        if !backup.is_confirmed || !backup.error.is_empty() {
            let reason = "the leader could not check the backup for gaps yet: see `quoratectl \
                          backup status`";
            return Err(Failure::error(reason));
        }
        return context.print.response(backup, |out| out.line("there is no gap to acknowledge"));
    };
    let acknowledgement = BackupsRequest { acknowledge: Some(gap), ..BackupsRequest::default() };
    request(context, report, acknowledgement).await?;
    let is_reported = |backup: &BackupStatus| backup.gap == Some(gap);
    let later = fetch_while(context, ACKNOWLEDGEMENT_TIMEOUT, is_reported).await?;
    if is_reported(leader_backup(&later)?) {
        let reason = "the leader still reports the gap: see `quoratectl backup status`, and check \
                      that all members run this version";
        return Err(Failure::error(reason));
    }
    context
        .print
        .response(&gap, |out| out.line(format_args!("acknowledged: {}", backup.lost_points)))
}

async fn request(
    context: &Context,
    report: &Report,
    request: BackupsRequest,
) -> Result<BackupsResponse, Failure> {
    Ok(connect(context, report).await?.request(request, false).await?)
}

/// Prefers the leader, which replaces a backup that it finds damaged.
async fn connect(context: &Context, report: &Report) -> Result<Client, Failure> {
    let mut settings = context.client.settings().clone();
    if let Ok((leader, _)) = leader(report) {
        let direct = Settings { endpoints: leader.client_urls.clone(), ..settings.clone() };
        // Its URLs may be unreachable from here, or lead to another server.
        let header =
            async { Client::new(direct.clone()).ok()?.read(StatusRequest {}).await.ok()?.header };
        if header.await.is_some_and(|header| header.member_id == leader.id) {
            settings = direct;
        }
    }
    with_min_timeout(&Client::new(settings)?, TIMEOUT).await
}

async fn status(context: &Context, report: &Report) -> Result<Vec<String>, Failure> {
    let (Member { name, .. }, status) = leader(report)?;
    let backup = leader_backup(report)?;
    let mut problems = findings(report);
    if problems.is_empty() {
        if backup.complete_at == 0 {
            problems.push("the backup is not complete yet".to_owned());
        } else if ignores_gaps(backup) {
            let listing = request(context, report, BackupsRequest::default()).await?;
            problems.extend(unreported_gap(&listing));
        } else if !backup.is_confirmed {
            problems.push("the leader has not checked the backup for gaps yet".to_owned());
        }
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
    })?;
    Ok(problems)
}

fn show(response: &BackupsResponse, out: &mut Text) {
    out.lines(columns(&response.copies, row));
    for period in &response.periods {
        let first = period.first_revision;
        if (1..first).contains(&period.history_revision) {
            out.line(quorate_backup::describe_history(&(period.history_revision..=first - 1)));
        }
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
