//! Restores and clones tenants. This selects the data; `quorate_migrate` copies it.

use std::fs::File;
use std::io::BufWriter;
use std::path::PathBuf;
use std::time::{Duration, Instant, SystemTime};

use quorate_backup::{LastState, REVISION_BUMP};
use quorate_cli::failure::Failure;
use quorate_etcd_files::bolt::Database;
use quorate_etcd_files::{HashCheck, SnapshotHeader, SnapshotWriter};
use quorate_migrate::{Data, Destination};
use quorate_proto::inspect::tenant::Status;
use quorate_proto::inspect::{MembersRequest, Moment, Tenant, TenantLimit, TenantsRequest};
use quorate_proto::time::{rfc3339, unix_ms};
use quorate_store::Revision;
use quorate_store::tenant::{self, Limit};

use crate::arguments::{MOMENT, moment};
use crate::commands::work::Signals;
use crate::context::Context;
use crate::from_backup::{self, Backup, FromBackup, failed};
use crate::print::note;

/// Time in which a working backup catches up with its cluster.
const BACKUP_TIMEOUT: Duration = Duration::from_secs(5);
const BACKUP_POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Replace the data of a tenant with that of a snapshot or of the continuous backup.
///
/// It keeps its id and settings, and gets the keys, leases and users of that moment. Its
/// connections are closed, its revision increases, and all earlier ones are compacted. Until the
/// copy is complete, it is served unchanged. A deleted tenant is created again from the backup.
#[derive(clap::Args)]
#[command(group(clap::ArgGroup::new("data").args(["from_snapshot", "from_backup"]).required(true)))]
pub(crate) struct Restore {
    /// The tenant.
    name: String,
    #[command(flatten)]
    origin: Origin,
    /// Create it although it has returned to etcd, or the backup is behind, has a gap, or is that
    /// of another cluster or generation. If another cluster still serves it, both then do.
    #[arg(long, requires = "from_backup")]
    force: bool,
}

/// Create a tenant with a new id, and with the settings, keys, leases and users of another.
///
/// Copies its current state, unless a snapshot or a backup is given.
#[derive(clap::Args)]
pub(crate) struct CloneTenant {
    /// The tenant to copy.
    name: String,
    /// The name of the copy.
    new: String,
    #[command(flatten)]
    origin: Origin,
}

#[derive(clap::Args)]
struct Origin {
    /// Read this snapshot of a tenant or of an etcd.
    #[arg(long, value_name = "FILE", conflicts_with = "from_backup")]
    from_snapshot: Option<PathBuf>,
    #[command(flatten)]
    backup: FromBackup,
    /// The moment in the backup; a revision is one of the tenant. Default: its last state.
    #[arg(long, value_name = MOMENT, value_parser = moment, requires = "from_backup")]
    at: Option<Moment>,
}

impl Restore {
    pub(super) async fn run(self, context: &Context) -> Result<(), Failure> {
        let name = &self.name;
        let current = find(context, name).await?;
        current.iter().try_for_each(check_is_served)?;
        let problem = self.origin.catch_up(context, current.as_ref()).await?;
        let (data, recorded) = self.origin.open(name, current.as_ref()).await?;
        let before = current.clone();
        let destination = match (current, recorded) {
            (Some(current), Some(recorded)) if current.id != recorded.id => {
                return Err(failed(format!(
                    "at that moment, the name {name} belonged to another tenant, with the id \
                     {:x}: choose another moment, or use `quoratectl tenant clone`. To get that \
                     tenant back with its id, first delete the current one",
                    recorded.id
                )));
            }
            (Some(tenant), _) => Destination::Existing {
                tenant,
                temporary_id: fastrand::u64(1..),
            },
            (None, Some(tenant)) => {
                let state = self.origin.last_state(&tenant).await?;
                if state.tenant.status == tenant::Status::Moved {
                    return Err(has_moved(name));
                }
                let problem = (state
                    .is_frozen
                    .then_some("its clients have returned to etcd"))
                .or(state
                    .may_be_outdated
                    .then_some("the backup is corrupt, or has a gap, which may close in a moment"))
                .or(problem);
                if let Some(reason) = problem.filter(|_| !self.force) {
                    return Err(failed(format!(
                        "tenant {name} may have later writes, or be served elsewhere: {reason}. To \
                         restore it anyway, add --force"
                    )));
                }
                let mut last = describe(&state.tenant, state.revision);
                if state.may_be_outdated {
                    last = close(last);
                }
                // Its clients may also have seen revisions that the backup lacks.
                let bump_revision = last.revision - tenant.revision + REVISION_BUMP.cast_signed();
                // As for one that exists, the settings do not go back in time.
                Destination::New {
                    tenant: last,
                    bump_revision,
                }
            }
            (None, None) => return Err(not_found(name)),
        };
        let revision = copy(context, data, &destination).await?;
        let mut text = format!("Tenant {name} restored to the state of revision {revision}");
        // The restore has succeeded, whatever happens to this request.
        if let Ok(Some(after)) = find(context, name).await {
            text += &format!(", as revision {}. Keys: {}", after.revision, after.keys);
            note_missing_auth(before.as_ref(), &after);
        }
        context.print.line(text)
    }
}

fn check_is_served(tenant: &Tenant) -> Result<(), Failure> {
    let name = &tenant.name;
    match tenant.status() {
        Status::Moved => Err(has_moved(name)),
        _ if tenant.is_mirror => Err(failed(format!(
            "tenant {name} is being copied, or has returned to etcd: finish the migration, or \
             delete it if a killed command has left it incomplete. If its source is lost, first \
             save it with `quoratectl tenant clone`"
        ))),
        Status::Active => Ok(()),
        Status::Suspended if (tenant.revision, tenant.bytes) == (1, 0) => Err(failed(format!(
            "tenant {name} is suspended and empty: if it is the target of a killed restore, clone \
             or move, delete it, and repeat that command. Otherwise resume it first"
        ))),
        Status::Suspended | Status::Unchanged => Err(failed(format!(
            "tenant {name} is suspended: resume it with `quoratectl tenant set {name} \
             --suspended=false`"
        ))),
    }
}

fn has_moved(name: &str) -> Failure {
    failed(format!(
        "tenant {name} has moved to another cluster: restore it there, from that cluster's backup. \
         For its data from before the move, use `quoratectl tenant clone`"
    ))
}

impl CloneTenant {
    pub(super) async fn run(self, context: &Context) -> Result<(), Failure> {
        let Self { name, new, origin } = self;
        if find(context, &new).await?.is_some() {
            return Err(failed(format!(
                "tenant {new} exists already: choose another name, or delete it if a killed \
                 command has left it suspended"
            )));
        }
        let current = find(context, &name).await?;
        if let Some(reason) = origin.catch_up(context, current.as_ref()).await? {
            note(format_args!("the last writes may be missing: {reason}"));
        }
        let (data, recorded) = origin.open(&name, current.as_ref()).await?;
        let settings = match (current.clone(), recorded) {
            // The current one may be open, although the earlier one was not.
            (Some(current), Some(recorded)) if current.id != recorded.id => {
                let id = recorded.id;
                note(format_args!(
                    "copying an earlier tenant {name}, with the id {id:x}"
                ));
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
        let destination = Destination::New {
            tenant: Tenant {
                id,
                name: new.clone(),
                ..settings
            },
            bump_revision: 0,
        };
        let revision = copy(context, data, &destination).await?;
        if let Ok(Some(clone)) = find(context, &new).await {
            note_missing_auth(current.as_ref(), &clone);
        }
        context.print.line(format_args!(
            "Tenant {new} created, with the id {id:x} and the state of revision {revision}"
        ))
    }
}

impl Origin {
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
                "--at {} is in the future: check its zone, or omit it for the last state",
                rfc3339(at.time)
            )));
        }
        let read = move |backup: &Backup| write_snapshot(backup, at);
        let (file, tenant) = from_backup::read_store(Some(name.into()), location, read).await?;
        Ok((Data::File(Database::open(file).map_err(failed)?), tenant))
    }

    async fn last_state(&self, recorded: &Tenant) -> Result<LastState, Failure> {
        let (id, name) = (recorded.id, recorded.name.clone());
        let location = self.backup.location();
        let location = location.expect("only a backup records a tenant");
        from_backup::read_store(Some(name), location, move |backup| backup.last_state(id)).await
    }

    /// For a deleted tenant, waits until the backup has all that the cluster has done so far.
    /// Returns the reason if it has not.
    async fn catch_up(
        &self,
        context: &Context,
        current: Option<&Tenant>,
    ) -> Result<Option<&'static str>, Failure> {
        let (None, Some(location)) = (current, self.backup.location()) else {
            return Ok(None);
        };
        let cluster = context.inspect(MembersRequest {}).await?;
        let statuses = cluster.members.iter().filter_map(|it| it.status.as_ref());
        let committed = statuses.map(|status| status.raft_index).max();
        let cluster_id = cluster.header.unwrap_or_default().cluster_id;
        let deadline = Instant::now() + BACKUP_TIMEOUT;
        loop {
            match location.last_index(cluster_id).await? {
                None => return Ok(Some("the backup is of another cluster or generation")),
                Some(last) if committed.is_some_and(|index| last >= index) => return Ok(None),
                Some(_) if Instant::now() > deadline => {
                    return Ok(Some("the backup is behind, see `quoratectl backup status`"));
                }
                Some(_) => tokio::time::sleep(BACKUP_POLL_INTERVAL).await,
            }
        }
    }
}

/// The users come from the copied state, but `--open` from the last settings.
fn note_missing_auth(before: Option<&Tenant>, after: &Tenant) {
    if before.map_or(after.is_open, |it| it.is_auth_enabled) && !after.is_auth_enabled {
        note("in that state, the tenant's authentication is disabled");
    }
}

/// For outdated settings: the operator may have closed the tenant since.
fn close(mut tenant: Tenant) -> Tenant {
    if std::mem::take(&mut tenant.is_open) {
        note(
            "the tenant will not be open, because its last settings are unknown: to open it, use \
             `quoratectl tenant set NAME --open`",
        );
    }
    tenant
}

/// Writes a moment of a tenant to a file in `$TMPDIR` that has no name.
fn write_snapshot(backup: &Backup, at: Option<Moment>) -> Result<(File, Option<Tenant>), Failure> {
    let at = quorate_recorder::Moment::from_wire(at);
    backup.restore(at, |restored, store, values| {
        let header = SnapshotHeader {
            applied: restored.state_machine.applied(),
            time: restored.state_machine.time(),
            head: restored.head.clone(),
        };
        let file = BufWriter::new(tempfile::tempfile()?);
        let file = SnapshotWriter::new((store, values), header).write(file);
        let file = file.map_err(failed)?.into_inner().map_err(failed)?;
        let revision = restored.head.revision;
        Ok((file, store.tenant().map(|it| describe(it, revision))))
    })
}

fn describe(tenant: &tenant::Tenant, revision: Revision) -> Tenant {
    let limits = Limit::ALL.map(|limit| TenantLimit {
        name: limit.name().to_owned(),
        value: tenant.limits.get(limit),
    });
    Tenant {
        id: tenant.id,
        revision: revision.to_wire(),
        name: tenant.name.clone(),
        is_open: tenant.is_open,
        limits: limits.into(),
        ..Tenant::default()
    }
}

async fn find(context: &Context, name: &str) -> Result<Option<Tenant>, Failure> {
    let tenants = context.inspect(TenantsRequest::default()).await?.tenants;
    Ok(tenants.into_iter().find(|tenant| tenant.name == name))
}

fn not_found(name: &str) -> Failure {
    failed(format!(
        "tenant {name} not found: create it, or use --from-backup if it was deleted"
    ))
}

async fn copy(context: &Context, data: Data, destination: &Destination) -> Result<i64, Failure> {
    let mut signals = Signals::new()?;
    let shutdown = async move {
        signals.next().await;
    };
    let copied = quorate_migrate::restore(&context.client, data, destination, shutdown);
    copied.await.map_err(failed)
}
