//! The tenants of a cluster.

mod certificate;
mod restore;
mod settings;

use std::collections::BTreeMap;
use std::fmt::Display;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use quorate_client::cli::failure::Failure;
use quorate_client::cli::note;
use quorate_client::{ErrorKind, Reason};
use quorate_proto::inspect::change_tenant_request::{Action, Openness};
use quorate_proto::inspect::job::Step;
use quorate_proto::inspect::tenant::Status;
use quorate_proto::inspect::{
    self, ChangeTenantRequest, ChangeTenantResponse, JobsRequest, TenantsRequest,
};
use quorate_proto::size::size;
use quorate_store::tenant::Limit;

use crate::context::Context;
use crate::print::Row;
use settings::Settings;

/// The pause before `tenant apply` repeats a change that was refused for now.
const RETRY_PAUSE: Duration = Duration::from_millis(500);

/// Manage tenants (preview).
///
/// Each tenant looks like a separate etcd cluster to its clients. To run any other command in a
/// tenant, add --tenant NAME.
#[derive(clap::Subcommand)]
pub(crate) enum Tenant {
    /// Create a tenant.
    Create {
        /// Tenant name (lowercase letters, digits and hyphens), also used in its host name.
        name: String,
        #[command(flatten)]
        settings: Settings,
    },
    /// Create or update the tenants listed in a file.
    ///
    /// Each line holds the arguments to `create`. Omitted settings are reset to their defaults.
    /// Tenants that are not in the file are left alone.
    Apply {
        file: PathBuf,
    },
    /// List tenants and their sizes.
    List,
    /// Show a tenant's settings, limits and usage.
    Show {
        name: String,
    },
    /// Change a tenant's settings.
    Set {
        name: String,
        #[command(flatten)]
        settings: Settings,
        /// Reject clients and pause lease expiry (=false to resume).
        #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true")]
        #[arg(value_name = "BOOL", hide_possible_values = true)]
        suspended: Option<bool>,
    },
    /// Delete a tenant and all its keys, and disconnect its clients.
    Delete {
        name: String,
        /// Delete even if the tenant has keys or an unfinished move.
        #[arg(long)]
        force: bool,
    },
    Certificate(certificate::Certificate),
    Restore(restore::Restore),
    Clone(restore::CloneTenant),
}

impl Tenant {
    pub(super) async fn run(self, context: &Context) -> Result<(), Failure> {
        match self {
            Self::Create { name, settings } => create(context, &name, &settings).await,
            Self::Apply { file } => apply(context, &file).await,
            Self::List => {
                let response = context.inspect(TenantsRequest::default()).await?;
                context.print.columns(&response, &response.tenants, row)
            }
            Self::Show { name } => {
                let response = context.inspect(named(name)?).await?;
                let texts =
                    response.tenants.iter().map(|tenant| describe(tenant, &response.domain));
                let text: String = texts.collect();
                context.print.response(&response, |out| out.line(text.trim_end()))
            }
            Self::Set { name, settings, suspended } => {
                let mut request = settings.request(Action::Set, &name);
                request.set_status(match suspended {
                    None => Status::Unchanged,
                    Some(true) => Status::Suspended,
                    Some(false) => Status::Active,
                });
                if request == Settings::default().request(Action::Set, &name) {
                    return Err(Failure::arguments(
                        "nothing to set: see `quoratectl tenant set --help`",
                    ));
                }
                context.write(request, &format!("Tenant {name} updated")).await
            }
            Self::Delete { name, force } => delete(context, name, force).await,
            Self::Restore(restore) => restore.run(context).await,
            Self::Clone(clone) => clone.run(context).await,
            Self::Certificate(certificate) => {
                let (tenant, _) = find(context, certificate.name.clone()).await?;
                certificate.run(context, &tenant).await
            }
        }
    }
}

/// A request without a name would list all tenants.
fn named(name: String) -> Result<TenantsRequest, Failure> {
    if name.is_empty() {
        Err(Failure::arguments("the tenant name is empty"))
    } else {
        Ok(TenantsRequest { name })
    }
}

/// A tenant, and the domain of the host names.
async fn find(context: &Context, name: String) -> Result<(inspect::Tenant, String), Failure> {
    let mut response = context.inspect(named(name)?).await?;
    let tenant = response.tenants.pop();
    let tenant = tenant.ok_or_else(|| Failure::error("the response has no tenant"))?;
    Ok((tenant, response.domain))
}

async fn create(context: &Context, name: &str, settings: &Settings) -> Result<(), Failure> {
    let response = context.client.write(settings.request(Action::Create, name)).await?;
    let text = format!("Tenant {name} created with ID {:x}", response.id);
    context.print.response(&response, |out| out.line(text))?;
    if settings.open != Some(true) {
        note!(
            "Clients need a certificate (`quoratectl tenant certificate {name}`) or a user \
             (`quoratectl --tenant {name} user add root`, then `auth enable`)."
        );
    }
    Ok(())
}

async fn apply(context: &Context, file: &Path) -> Result<(), Failure> {
    let invalid = |error: &dyn Display| Failure::arguments(format!("{}: {error}", file.display()));
    let text = std::fs::read_to_string(file).map_err(|error| invalid(&error))?;
    // Nothing is changed unless the whole file is valid.
    let requests = settings::parse_file(&text).map_err(|error| invalid(&error))?;
    let existing = context.inspect(TenantsRequest::default()).await?.tenants;
    let existing: BTreeMap<_, _> =
        existing.iter().map(|tenant| (tenant.name.as_str(), tenant)).collect();
    for mut request in requests {
        let (name, is_open) = (request.name.clone(), request.openness() == Openness::Open);
        let done = match existing.get(name.as_str()) {
            None => "created",
            // A tenant that has moved can no longer be changed.
            Some(tenant) if tenant.status() == Status::Moved => continue,
            Some(tenant) if (tenant.is_open, &tenant.limits) == (is_open, &request.limits) => {
                continue;
            }
            Some(_) => {
                request.set_action(Action::Set);
                "updated"
            }
        };
        let response = match write_with_retries(context, request).await {
            Ok(response) => response,
            // It is moving in or out, or is being restored. The others must not wait for that.
            Err(error) if error.reason() == Some(Reason::TenantBusy) => {
                note!("Tenant {name} skipped: {}", Failure::from(error).text);
                continue;
            }
            Err(error) => return Err(Failure::from(error).context(&format!("tenant {name}"))),
        };
        let text = format!("Tenant {name} {done}");
        context.print.response(&response, |out| out.line(text))?;
    }
    Ok(())
}

/// Retries for the timeout of a request: the first tenant is refused while a member restarts.
async fn write_with_retries(
    context: &Context,
    request: ChangeTenantRequest,
) -> Result<ChangeTenantResponse, quorate_client::Error> {
    let (start, timeout) = (Instant::now(), context.client.settings().request_timeout);
    loop {
        match context.client.write(request.clone()).await {
            Err(error) if error.kind() == ErrorKind::Unavailable && start.elapsed() < timeout => {}
            result => return result,
        }
        tokio::time::sleep(RETRY_PAUSE).await;
    }
}

async fn delete(context: &Context, name: String, force: bool) -> Result<(), Failure> {
    let (inspect::Tenant { id, name, keys, status, job, .. }, _) = find(context, name).await?;
    if keys > 0 && !force && status != Status::Moved as i32 {
        return Err(Failure::error(format!(
            "tenant {name} has {keys} keys: add --force to delete it anyway"
        )));
    }
    if !force && status == Status::Moved as i32 {
        let jobs = context.inspect(JobsRequest { id: job, tenant: String::new() }).await?.jobs;
        if jobs.iter().any(|job| job.step() == Step::Delivering) {
            return Err(Failure::error(format!(
                "the new cluster has not confirmed the move of tenant {name}, so this may be its \
                 only copy: see `quoratectl job list`. To delete it anyway, add --force"
            )));
        }
    }
    let text = format!("Tenant {name} deleted");
    let request =
        ChangeTenantRequest { action: Action::Delete.into(), name, id, ..Default::default() };
    context.write(request, &text).await
}

fn status(tenant: &inspect::Tenant) -> &'static str {
    match tenant.status() {
        Status::Moved => "moved",
        Status::Suspended if tenant.is_suspended => "suspended",
        Status::Suspended => "held",
        _ if tenant.is_mirror => "being copied",
        _ if tenant.is_full => "full",
        Status::Active | Status::Unchanged => "active",
    }
}

fn access(tenant: &inspect::Tenant) -> &'static str {
    match (tenant.is_auth_enabled, tenant.is_open) {
        (true, _) => "users",
        (false, true) => "open",
        (false, false) => "certificates",
    }
}

fn row(tenant: &inspect::Tenant) -> Row {
    vec![
        ("NAME", tenant.name.clone()),
        ("ID", format!("{:x}", tenant.id)),
        ("STATUS", status(tenant).to_owned()),
        ("ACCESS", access(tenant).to_owned()),
        ("REVISION", tenant.revision.to_string()),
        ("KEYS", tenant.keys.to_string()),
        ("SIZE", size(tenant.bytes)),
    ]
}

fn describe(tenant: &inspect::Tenant, domain: &str) -> String {
    let mut text = String::new();
    let host = (!domain.is_empty()).then(|| ("HOST", format!("{}.{domain}", tenant.name)));
    let job = (tenant.job != 0).then(|| ("JOB", format!("{:016x}", tenant.job)));
    for (heading, cell) in row(tenant).into_iter().take(5).chain(host).chain(job) {
        text += &format!("{:<10}{cell}\n", heading.to_lowercase());
    }
    let load = tenant.load.unwrap_or_default();
    let row = |limit: &inspect::TenantLimit| {
        let known = Limit::ALL.into_iter().find(|kind| kind.name() == limit.name);
        let used = known.and_then(|known| match known {
            Limit::QuotaBytes => Some(tenant.bytes),
            Limit::HistoryBytes => Some(tenant.history_bytes),
            Limit::Keys => Some(tenant.keys),
            Limit::Leases => Some(tenant.leases),
            Limit::Watches => Some(load.watches),
            Limit::Connections => Some(load.connections),
            Limit::MemoryBytes => Some(load.state_memory_bytes),
            Limit::KeysPerWrite | Limit::LogBytesPerSecond => None,
        });
        let number = |value: u64| {
            if limit.name.contains("bytes") { size(value) } else { value.to_string() }
        };
        let value = Some(limit.value).filter(|value| *value > 0);
        vec![
            ("LIMIT", limit.name.clone()),
            ("VALUE", value.map_or("none".to_owned(), number)),
            ("USED", used.map(number).unwrap_or_default()),
        ]
    };
    format!(
        "{text}\n{}\nThis member is using {} for the tenant's connections.\nSince it started, it \
         has logged {} and used {:.1} s of thread time for the tenant.\n",
        crate::print::columns(&tenant.limits, row),
        size(load.buffer_memory_bytes),
        size(load.logged_bytes),
        load.thread_time_us as f64 / 1e6
    )
}
