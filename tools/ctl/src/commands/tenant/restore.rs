//! Restores and clones tenants. This selects the data; `quorate_migrate` copies it.

use std::path::PathBuf;
use std::time::{Duration, Instant, SystemTime};

use quorate_backup::{LastState, REVISION_BUMP};
use quorate_client::cli::failure::Failure;
use quorate_client::cli::time::{MOMENT, moment};
use quorate_etcd_files::{HashCheck, History};
use quorate_migrate::{Data, Destination, RestoreError};
use quorate_proto::inspect::job::{Kind, Outcome};
use quorate_proto::inspect::tenant::Status;
use quorate_proto::inspect::{
    JobsRequest, MembersRequest, Moment, Tenant, TenantLimit, TenantsRequest,
};
use quorate_proto::time::{rfc3339, unix_ms};
use quorate_store::Revision;
use quorate_store::tenant::{self, Limit, Phase};

use crate::commands::work::Signals;
use crate::context::Context;
use crate::from_backup::{self, Backup, FromBackup, failed};
use crate::print::note;

/// Time in which a working backup catches up with its cluster.
const BACKUP_TIMEOUT: Duration = Duration::from_secs(5);
const BACKUP_POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Restore a tenant from a snapshot or the continuous backup.
///
/// Replaces the tenant's keys, leases and users, but keeps its ID and settings. The tenant stays
/// online with its current data until the copy is complete. Then its clients are disconnected, its
/// revision is bumped, and all earlier revisions are compacted. A deleted tenant is recreated from
/// the backup.
#[derive(clap::Args)]
#[command(group(clap::ArgGroup::new("data").args(["from_snapshot", "from_backup"]).required(true)))]
pub(crate) struct Restore {
    /// Tenant to restore.
    name: String,
    #[command(flatten)]
    origin: Origin,
    /// Override the safety checks (risk of split brain).
    ///
    /// Restore even if the snapshot belongs to another tenant, the backup may be missing recent
    /// writes, or another cluster was serving the tenant at the restore point. Also proceed if both
    /// the source and the tenant are empty, or if the tenant was deleted and may be live elsewhere.
    #[arg(long)]
    force: bool,
}

/// Copy a tenant's settings, keys, leases and users to a new tenant.
///
/// Copies the current state unless you specify a snapshot or backup. The clone gets a new ID.
#[derive(clap::Args)]
pub(crate) struct CloneTenant {
    /// Tenant to copy.
    name: String,
    /// Name of the new tenant.
    new: String,
    #[command(flatten)]
    origin: Origin,
}

#[derive(clap::Args)]
struct Origin {
    /// Read from this tenant snapshot or etcd snapshot.
    #[arg(long, value_name = "FILE", conflicts_with = "from_backup")]
    from_snapshot: Option<PathBuf>,
    #[command(flatten)]
    backup: FromBackup,
    /// Point in time, or tenant revision [default: latest].
    #[arg(long, value_name = MOMENT, value_parser = moment, requires = "from_backup")]
    at: Option<Moment>,
}

impl Restore {
    pub(super) async fn run(self, context: &Context) -> Result<(), Failure> {
        let name = &self.name;
        let current = find(context, name).await?;
        if current.iter().any(|tenant| tenant.status() == Status::Moved) {
            return Err(has_moved(name));
        }
        let problem = self.origin.catch_up(context, current.as_ref()).await?;
        let (data, recorded) = self.origin.open(name, current.as_ref()).await?;
        let absence = absence(recorded.as_ref());
        let (tenant, bump_revision) = match (current.clone(), recorded) {
            (Some(current), Some(recorded)) if current.id != recorded.id => {
                return Err(failed(format!(
                    "at that time, the name {name} belonged to another tenant (ID {:x}): choose a \
                     different time, or use `quoratectl tenant clone`. To get that tenant back \
                     with its original ID, first delete the current one",
                    recorded.id
                )));
            }
            (Some(current), _) => {
                self.check_owner(&data, &current)?;
                let lost = format!("the restore may lose the latest writes to tenant {name}");
                self.require_force(problem.map(|reason| format!("{lost}: {reason}")))?;
                (current, 0)
            }
            (None, Some(recorded)) => self.deleted_tenant(&recorded, problem).await?,
            (None, None) => return Err(not_found(name)),
        };
        self.require_force(absence)?;
        let destination = Destination {
            kind: Kind::Restore,
            // The cluster itself refuses to replace keys with none.
            requires_keys: !self.force && tenant.keys == 0,
            tenant,
            bump_revision,
            command: format!("quoratectl tenant restore {name}"),
        };
        let revision = copy(context, data, &destination).await?;
        let mut text = format!("Tenant {name} restored from revision {revision}");
        // The restore has succeeded, whatever happens to this request.
        if let Ok(Some(after)) = find(context, name).await {
            text += &format!(", now at revision {}. Keys: {}", after.revision, after.keys);
            note_missing_auth(current.as_ref(), &after);
            if after.is_suspended {
                note("the tenant is still suspended");
            }
        }
        context.print.line(text)
    }

    /// Returns the last settings of a deleted tenant, and the revisions that it must skip.
    async fn deleted_tenant(
        &self,
        recorded: &Tenant,
        problem: Option<&str>,
    ) -> Result<(Tenant, u64), Failure> {
        let (name, state) = (&self.name, self.origin.last_state(recorded).await?);
        let problem = match state.tenant.phase {
            Phase::Moved(_) => return Err(has_moved(name)),
            _ if state.is_frozen => Some("it was migrated back to etcd"),
            _ if state.may_be_outdated => {
                Some("the backup is corrupt or has a gap (which may be temporary)")
            }
            Phase::Filling(_) | Phase::Prepared(_) | Phase::Serving | Phase::Held(_) => problem,
        };
        self.require_force(problem.map(|reason| {
            format!("tenant {name} may have newer writes or be live elsewhere: {reason}")
        }))?;
        // As for one that exists, the settings do not go back in time.
        let mut last = describe(&state.tenant, state.revision);
        if state.may_be_outdated {
            last = close(last);
        }
        // Its clients may also have seen revisions that the backup lacks.
        let bump_revision = REVISION_BUMP.saturating_add_signed(last.revision - recorded.revision);
        Ok((last, bump_revision))
    }

    fn check_owner(&self, data: &Data, tenant: &Tenant) -> Result<(), Failure> {
        let Data::File(database) = data else {
            return Ok(());
        };
        let history = History::new(database).map_err(failed)?;
        let owner = history.owner().filter(|owner| owner.id != tenant.id);
        self.require_force(owner.map(|owner| {
            format!(
                "the snapshot belongs to tenant {:?} (ID {:x}), not tenant {} (ID {:x})",
                owner.name, owner.id, tenant.name, tenant.id
            )
        }))
    }

    /// Fails with the problem, or with `--force` only prints it.
    fn require_force(&self, problem: Option<String>) -> Result<(), Failure> {
        match problem {
            Some(problem) if self.force => note(problem),
            Some(problem) => {
                let advice = "To restore it anyway, add --force; `quoratectl tenant clone` can \
                              save the current data first";
                return Err(failed(format!("{problem}. {advice}")));
            }
            None => {}
        }
        Ok(())
    }
}

fn has_moved(name: &str) -> Failure {
    failed(format!(
        "tenant {name} has moved to another cluster: restore it there, from that cluster's backup. \
         For its data from before the move, use `quoratectl tenant clone`"
    ))
}

/// The problem with a state of the backup in which the tenant had moved away.
fn absence(recorded: Option<&Tenant>) -> Option<String> {
    let tenant = recorded.filter(|tenant| tenant.status() == Status::Moved)?;
    Some(format!(
        "at that time, tenant {} was served by another cluster, whose backup has its writes. This \
         backup only has its state at the time of the move",
        tenant.name
    ))
}

impl CloneTenant {
    pub(super) async fn run(self, context: &Context) -> Result<(), Failure> {
        let Self { name, new, origin } = self;
        if find(context, &new).await?.is_some() {
            return Err(failed(format!("tenant {new} already exists: choose another name")));
        }
        let current = find(context, &name).await?;
        if let Some(reason) = origin.catch_up(context, current.as_ref()).await? {
            note(format_args!("the latest writes may be missing: {reason}"));
        }
        let (data, recorded) = match (&current, origin.is_live()) {
            (None, true) => (unfinished_copy(context, &name).await?, Some(Tenant::default())),
            _ => origin.open(&name, current.as_ref()).await?,
        };
        absence(recorded.as_ref()).into_iter().for_each(note);
        let settings = match (current.clone(), recorded) {
            // The current one may be open, although the earlier one was not.
            (Some(current), Some(recorded)) if current.id != recorded.id => {
                let id = recorded.id;
                note(format_args!("copying an earlier tenant named {name} (ID {id:x})"));
                close(recorded)
            }
            (Some(current), _) if current.is_mirror => {
                note("this copy is unfinished, so its users and limits may be outdated");
                close(current)
            }
            (Some(current), _) => current,
            (None, recorded) => close(recorded.ok_or_else(|| not_found(&name))?),
        };
        let id = fastrand::u64(1..);
        let destination = Destination {
            kind: Kind::Clone,
            tenant: Tenant {
                id,
                name: new.clone(),
                is_open: settings.is_open,
                limits: settings.limits,
                ..Tenant::default()
            },
            bump_revision: 0,
            requires_keys: false,
            command: format!("quoratectl tenant clone {name} {new}"),
        };
        let revision = copy(context, data, &destination).await?;
        if let Ok(Some(clone)) = find(context, &new).await {
            note_missing_auth(current.as_ref(), &clone);
        }
        context
            .print
            .line(format_args!("Tenant {new} created with ID {id:x} from revision {revision}"))
    }
}

/// The copy of a tenant that is moving into this cluster. Its source may be lost.
async fn unfinished_copy(context: &Context, name: &str) -> Result<Data, Failure> {
    let mut jobs = context.inspect(JobsRequest { id: 0, tenant: name.to_owned() }).await?.jobs;
    jobs.retain(|job| (job.kind(), job.outcome()) == (Kind::MoveIn, Outcome::Running));
    let job = jobs.iter().find(|job| job.tenant == name);
    let job = job.ok_or_else(|| not_found(name))?;
    note(
        "copying an unfinished move: the clone may be missing the latest writes and users, is not \
         open, and has the default limits",
    );
    Ok(Data::Job(job.id))
}

impl Origin {
    fn is_live(&self) -> bool {
        self.from_snapshot.is_none() && self.backup.location().is_none()
    }

    /// Returns the data of the tenant `name`. A backup also has its id and settings.
    async fn open(
        &self,
        name: &str,
        current: Option<&Tenant>,
    ) -> Result<(Data, Option<Tenant>), Failure> {
        if let Some(file) = &self.from_snapshot {
            let database = quorate_etcd_files::open(file, HashCheck::IfPresent);
            return Ok((Data::File(database.map_err(failed)?), None));
        }
        let Some(location) = self.backup.location() else {
            let current = current.ok_or_else(|| not_found(name))?;
            return Ok((Data::Tenant(current.clone()), None));
        };
        let at = self.at;
        // Most likely a wrong zone, which would restore the state after the accident.
        if let Some(at) = at.filter(|at| at.time > unix_ms(SystemTime::now())) {
            return Err(failed(format!(
                "--at {} is in the future: check the time zone, or omit --at for the latest state",
                rfc3339(at.time)
            )));
        }
        from_backup::read_store(Some(name.into()), location, move |backup| read_tenant(backup, at))
            .await
    }

    async fn last_state(&self, recorded: &Tenant) -> Result<LastState, Failure> {
        let (id, name) = (recorded.id, recorded.name.clone());
        let location = self.backup.location();
        let location = location.expect("only a backup records a tenant");
        from_backup::read_store(Some(name), location, move |backup| backup.last_state(id)).await
    }

    /// Waits until the backup has all that the cluster has done so far, and returns the reason if
    /// it has not. A moment of an existing tenant that the backup has does not need that.
    async fn catch_up(
        &self,
        context: &Context,
        current: Option<&Tenant>,
    ) -> Result<Option<&'static str>, Failure> {
        let Some(location) = self.backup.location() else {
            return Ok(None);
        };
        let is_covered = async || match self.at.filter(|_| current.is_some()) {
            None => Ok(false),
            // Reading a revision fails if the backup lacks it.
            Some(at) if at.time == 0 => Ok(true),
            Some(at) => {
                let covers = move |backup: &Backup| Ok(at.time < backup.end().time.0);
                from_backup::read_store(None, location.clone(), covers).await
            }
        };
        if is_covered().await? {
            return Ok(None);
        }
        let cluster = context.inspect(MembersRequest {}).await?;
        let statuses = cluster.members.iter().filter_map(|member| member.status.as_ref());
        let committed = statuses.map(|status| status.raft_index).max();
        let cluster_id = cluster.header.unwrap_or_default().cluster_id;
        let deadline = Instant::now() + BACKUP_TIMEOUT;
        loop {
            match location.last_index(cluster_id).await? {
                None => return Ok(Some("the backup belongs to another cluster or generation")),
                Some(last) if committed.is_some_and(|index| last >= index) => return Ok(None),
                Some(_) if Instant::now() > deadline => {
                    let reason = "the backup is behind (see `quoratectl backup status`)";
                    return Ok((!is_covered().await?).then_some(reason));
                }
                Some(_) => tokio::time::sleep(BACKUP_POLL_INTERVAL).await,
            }
        }
    }
}

/// The users come from the copied state, but `--open` from the last settings.
fn note_missing_auth(before: Option<&Tenant>, after: &Tenant) {
    if before.map_or(after.is_open, |tenant| tenant.is_auth_enabled) && !after.is_auth_enabled {
        note("authentication is disabled in the restored data");
    }
}

/// For outdated settings: the operator may have closed the tenant since.
fn close(mut tenant: Tenant) -> Tenant {
    if std::mem::take(&mut tenant.is_open) {
        note(
            "the tenant will not be open because its latest settings are unknown: to open it, use \
             `quoratectl tenant set NAME --open`",
        );
    }
    tenant
}

/// Restores a moment of a tenant in this process.
fn read_tenant(backup: &Backup, at: Option<Moment>) -> Result<(Data, Option<Tenant>), Failure> {
    let (restored, values) = backup.restore(quorate_recorder::Moment::from_wire(at))?;
    // The backup's end is not noted: `catch_up` has asked the cluster whether writes follow it.
    restored.notes.iter().for_each(note);
    let tenant = restored.store().tenant().map(|tenant| describe(tenant, restored.head.revision));
    Ok((Data::Backup(Box::new(restored), Box::new(values)), tenant))
}

fn describe(tenant: &tenant::Tenant, revision: Revision) -> Tenant {
    let limits = Limit::ALL.map(|limit| TenantLimit {
        name: limit.name().to_owned(),
        value: tenant.limits.get(limit),
    });
    let status = match tenant.phase {
        Phase::Moved(_) => Status::Moved,
        Phase::Filling(_) | Phase::Prepared(_) | Phase::Serving | Phase::Held(_) => {
            Status::Unchanged
        }
    };
    Tenant {
        id: tenant.id,
        status: status.into(),
        revision: revision.to_wire(),
        name: tenant.name.clone(),
        is_open: tenant.is_open,
        is_suspended: tenant.is_suspended,
        limits: limits.into(),
        ..Tenant::default()
    }
}

async fn find(context: &Context, name: &str) -> Result<Option<Tenant>, Failure> {
    let tenants = context.inspect(TenantsRequest::default()).await?.tenants;
    Ok(tenants.into_iter().find(|tenant| tenant.name == name))
}

fn not_found(name: &str) -> Failure {
    failed(format!("tenant {name} not found: create it, or use --from-backup if it was deleted"))
}

async fn copy(context: &Context, data: Data, destination: &Destination) -> Result<i64, Failure> {
    let mut signals = Signals::new()?;
    let shutdown = async move {
        signals.next().await;
    };
    let copied = quorate_migrate::run_restore(&context.client, data, destination, shutdown);
    copied.await.map_err(|error| match error {
        RestoreError::NoKeys => failed(format!(
            "{error}. If the tenant was deleted and then recreated (for example by `tenant \
             apply`), delete the new tenant, then use --from-backup with --at set to a time before \
             the original deletion. To restore an empty state, add --force"
        )),
        RestoreError::RolledBack(_) | RestoreError::Unknown { .. } => failed(error),
    })
}
