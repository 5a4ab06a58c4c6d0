use std::collections::BTreeMap;
use std::time::Instant;

use futures_util::future::join_all;
use quorate_client::cli::failure::Failure;
use quorate_client::cli::note;
use quorate_client::{Client, Reason};
use quorate_proto::Unary;
use quorate_proto::etcdserverpb::{
    HashKvRequest, HashKvResponse, RangeRequest, StatusRequest, StatusResponse,
};

use super::{alarm, member::members};
use crate::context::Context;
use crate::message::{json, quoted, string};
use crate::print::{Format, Printer, Row, duration, size};

/// Check the health and status of individual members.
#[derive(clap::Subcommand)]
pub(crate) enum Endpoint {
    /// Check whether each member can serve requests.
    Health(Targets),
    /// Print the status of each member.
    Status(Targets),
    /// Print each member's history hash (hashes at the same revision must match).
    Hashkv {
        #[command(flatten)]
        targets: Targets,
        /// Last revision to hash (0 = latest).
        #[arg(long, default_value_t = 0)]
        rev: i64,
    },
}

/// Selects members.
#[derive(clap::Args)]
pub(crate) struct Targets {
    /// Use all cluster members instead of only those in --endpoints.
    #[arg(long)]
    cluster: bool,
}

impl Targets {
    pub(super) async fn endpoints(&self, client: &Client) -> Result<Vec<String>, Failure> {
        if !self.cluster {
            return Ok(client.settings().endpoints.clone());
        }
        let response = members(client, false).await.map_err(|mut failure| {
            failure.text.insert_str(0, "failed to fetch endpoints from etcd cluster member list: ");
            failure
        });
        let members = response?.members.into_iter();
        Ok(members.flat_map(|member| member.client_ur_ls).collect())
    }
}

impl Endpoint {
    pub(super) async fn run(self, context: &Context) -> Result<(), Failure> {
        if context.print.format == Format::Protobuf {
            return Err(context.print.unsupported());
        }
        match self {
            Self::Health(targets) => health(context, targets).await,
            Self::Status(targets) => status(context, targets).await,
            Self::Hashkv { targets, rev } => hash(context, targets, rev).await,
        }
    }
}

/// Prints the results of all endpoints. `row`, `json` and `fields` each format one result.
fn show<T: Default>(
    print: Printer,
    results: &[T],
    row: impl Fn(&T) -> Row,
    json: impl Fn(&T) -> String,
    fields: impl Fn(&T) -> String,
) -> Result<(), Failure> {
    match print.format {
        Format::Json if results.is_empty() => print.line("null"),
        Format::Json => {
            let items: Vec<_> = results.iter().map(json).collect();
            print.line(format_args!("[{}]", items.join(",")))
        }
        Format::Fields => results.iter().try_for_each(|result| print.line(fields(result))),
        _ => print.rows(results, row),
    }
}

/// The outcome of a health check.
#[derive(Default)]
struct Health {
    endpoint: String,
    took: String,
    /// Empty if the endpoint is healthy.
    error: String,
    /// 0 if it is unknown.
    cluster: u64,
}

async fn health(Context { client, print }: &Context, targets: Targets) -> Result<(), Failure> {
    let endpoints = targets.endpoints(client).await?.into_iter();
    let checks = endpoints.map(async |endpoint| {
        let started = Instant::now();
        let checked = check(client, &endpoint).await;
        Health {
            endpoint,
            took: duration(started.elapsed()),
            cluster: *checked.as_ref().unwrap_or(&0),
            error: checked.map_or_else(|failure| failure.text, |_| String::new()),
        }
    });
    let checks = join_all(checks).await;
    if print.format == Format::Simple {
        for check in &checks {
            let endpoint = &check.endpoint;
            let took = &check.took;
            match &check.error[..] {
                "" => print.line(format_args!(
                    "{endpoint} is healthy: successfully committed proposal: took = {took}"
                ))?,
                error => note!("{endpoint} is unhealthy: failed to commit proposal: {error}"),
            }
        }
    } else {
        let is_healthy = |check: &Health| check.error.is_empty().to_string();
        let row = |check: &Health| {
            vec![
                ("ENDPOINT", check.endpoint.clone()),
                ("HEALTH", is_healthy(check)),
                ("TOOK", check.took.clone()),
                ("ERROR", check.error.clone()),
            ]
        };
        let json = |check: &Health| {
            let error = match &check.error[..] {
                "" => String::new(),
                error => format!(r#","error":{}"#, string(error)),
            };
            let endpoint = string(&check.endpoint);
            let health = is_healthy(check);
            let took = &check.took;
            format!(r#"{{"endpoint":{endpoint},"health":{health},"took":"{took}"{error}}}"#)
        };
        let fields = |check: &Health| {
            let endpoint = quoted(check.endpoint.as_bytes());
            let health = is_healthy(check);
            let took = &check.took;
            let error = &check.error;
            format!(
                "\"Endpoint\" : {endpoint}\n\"Health\" : {health}\n\"Took\" : {took}\n\"Error\" : \
                 {error}\n"
            )
        };
        show(*print, &checks, row, json, fields)?;
    }
    check_same_cluster(checks.iter().map(|check| (&check.endpoint, check.cluster)))?;
    if checks.iter().all(|check| check.error.is_empty()) {
        Ok(())
    } else {
        Err(Failure::error("unhealthy cluster"))
    }
}

/// Describes endpoints of different clusters, which are given with the ids of these; `None` if
/// there is only one. The id 0 is unknown.
pub(super) fn different_clusters<'a>(
    endpoints: impl IntoIterator<Item = (&'a String, u64)>,
) -> Option<String> {
    let mut clusters = BTreeMap::<u64, Vec<&str>>::new();
    for (endpoint, cluster) in endpoints.into_iter().filter(|(_, id)| *id != 0) {
        clusters.entry(cluster).or_default().push(endpoint);
    }
    (clusters.len() > 1).then(|| {
        let each = clusters.iter();
        let each = each.map(|(id, endpoints)| format!("{id:x}: {}", endpoints.join(", ")));
        let count = clusters.len();
        let each = each.collect::<Vec<_>>().join("; ");
        format!("the endpoints belong to {count} different clusters, with separate data ({each})")
    })
}

fn check_same_cluster<'a>(
    endpoints: impl IntoIterator<Item = (&'a String, u64)>,
) -> Result<(), Failure> {
    different_clusters(endpoints).map_or(Ok(()), |problem| Err(Failure::error(problem)))
}

/// Returns the id of the cluster. Fails if the member cannot read a key through a quorum, or if an
/// alarm is active. A denied permission counts as success, because denying it also needs a quorum.
async fn check(client: &Client, endpoint: &str) -> Result<u64, Failure> {
    let member = client.member(endpoint)?;
    let request = RangeRequest::of("health");
    let cluster = match member.read(request).await {
        Ok(response) => response.header.map_or(0, |header| header.cluster_id),
        Err(error) if error.reason() == Some(Reason::PermissionDenied) => 0,
        Err(error) => return Err(error.into()),
    };
    let alarms = alarm::list(&member).await;
    let alarms = alarms.map_err(|_| Failure::error("Unable to fetch the alarm list"))?.alarms;
    if alarms.is_empty() {
        return Ok(cluster);
    }
    let names = alarms.iter().map(|alarm| format!("{} ", alarm.alarm().as_str_name()));
    Err(Failure::error(format!("Active Alarm(s): {}", names.collect::<String>())))
}

/// Sends a request to each endpoint, and prints the responses with `show`. Reports endpoints
/// without a response, and returns the last of their errors.
async fn each<R: Unary>(
    client: &Client,
    targets: Targets,
    request: R,
    subject: &str,
    show: impl FnOnce(&[(String, R::Response)]) -> Result<(), Failure>,
) -> Result<Option<Failure>, Failure> {
    let mut responses = Vec::new();
    let mut last_failure = None;
    for endpoint in targets.endpoints(client).await? {
        let result = client.member(&endpoint)?.read(request.clone()).await;
        match result.map_err(Failure::from) {
            Ok(response) => responses.push((endpoint, response)),
            Err(failure) if failure.is_connection() => return Err(failure),
            Err(failure) => {
                note!("Failed to get the {subject} of endpoint {endpoint} ({})", failure.text);
                last_failure = Some(failure);
            }
        }
    }
    show(&responses)?;
    Ok(last_failure)
}

/// Formats an endpoint and its response, whose field has `name`.
fn json_of<M: prost::Name>(name: &str) -> impl Fn(&(String, M)) -> String {
    move |(endpoint, response)| {
        let endpoint = string(endpoint);
        let response = json(response);
        format!(r#"{{"Endpoint":{endpoint},"{name}":{response}}}"#)
    }
}

async fn status(Context { client, print }: &Context, targets: Targets) -> Result<(), Failure> {
    let show = |responses: &[(String, StatusResponse)]| {
        show(
            *print,
            responses,
            |(endpoint, status)| status_row(endpoint, status),
            json_of("Status"),
            |(endpoint, status)| status_fields(*print, endpoint, status),
        )?;
        let clusters = responses.iter().map(|(endpoint, status)| {
            let header = status.header.unwrap_or_default();
            (endpoint, header.cluster_id)
        });
        check_same_cluster(clusters)
    };
    let failure = each(client, targets, StatusRequest {}, "status", show).await?;
    failure.map_or(Ok(()), |_| Err(Failure::exit(1)))
}

fn status_row(endpoint: &str, status: &StatusResponse) -> Row {
    let id = status.header.map_or(0, |header| header.member_id);
    let percent_in_use = status.db_size_in_use.saturating_mul(100).checked_div(status.db_size);
    let percent_unused = 100_i64.saturating_sub(percent_in_use.unwrap_or(100));
    let downgrade = status.downgrade_info.clone().unwrap_or_default();
    vec![
        ("ENDPOINT", endpoint.to_owned()),
        ("ID", format!("{id:x}")),
        ("VERSION", status.version.clone()),
        ("STORAGE VERSION", status.storage_version.clone()),
        ("DB SIZE", size(status.db_size.unsigned_abs())),
        ("IN USE", size(status.db_size_in_use.unsigned_abs())),
        ("PERCENTAGE NOT IN USE", format!("{percent_unused}%")),
        ("QUOTA", size(status.db_size_quota.unsigned_abs())),
        ("IS LEADER", (status.leader == id).to_string()),
        ("IS LEARNER", status.is_learner.to_string()),
        ("RAFT TERM", status.raft_term.to_string()),
        ("RAFT INDEX", status.raft_index.to_string()),
        ("RAFT APPLIED INDEX", status.raft_applied_index.to_string()),
        ("ERRORS", status.errors.join(", ")),
        ("DOWNGRADE TARGET VERSION", downgrade.target_version),
        ("DOWNGRADE ENABLED", downgrade.enabled.to_string()),
    ]
}

fn status_fields(print: Printer, endpoint: &str, status: &StatusResponse) -> String {
    let header = print.fields(&status.header.unwrap_or_default());
    let downgrade = status.downgrade_info.clone().unwrap_or_default();
    let lines = [
        ("Version", quoted(status.version.as_bytes())),
        ("StorageVersion", quoted(status.storage_version.as_bytes())),
        ("DBSize", status.db_size.to_string()),
        ("DBSizeInUse", status.db_size_in_use.to_string()),
        ("DBSizeQuota", status.db_size_quota.to_string()),
        ("Leader", status.leader.to_string()),
        ("IsLearner", status.is_learner.to_string()),
        ("RaftIndex", status.raft_index.to_string()),
        ("RaftTerm", status.raft_term.to_string()),
        ("RaftAppliedIndex", status.raft_applied_index.to_string()),
        ("Errors", format!("[{}]", status.errors.join(" "))),
        ("Endpoint", quoted(endpoint.as_bytes())),
        ("DowngradeTargetVersion", quoted(downgrade.target_version.as_bytes())),
        ("DowngradeEnabled", downgrade.enabled.to_string()),
    ];
    let lines = lines.map(|(name, value)| format!("\"{name}\" : {value}\n"));
    header + &lines.concat()
}

async fn hash(
    Context { client, print }: &Context,
    targets: Targets,
    revision: i64,
) -> Result<(), Failure> {
    let row = |(endpoint, response): &(String, HashKvResponse)| {
        vec![
            ("ENDPOINT", endpoint.clone()),
            ("HASH", response.hash.to_string()),
            ("HASH REVISION", response.hash_revision.to_string()),
        ]
    };
    let fields = |(endpoint, response): &(String, HashKvResponse)| {
        let header = print.fields(&response.header.unwrap_or_default());
        let endpoint = quoted(endpoint.as_bytes());
        let hash = response.hash;
        let revision = response.hash_revision;
        format!(
            "{header}\"Endpoint\" : {endpoint}\n\"Hash\" : {hash}\n\
             \"HashRevision\" : {revision}\n"
        )
    };
    let show = |responses: &[_]| show(*print, responses, row, json_of("HashKV"), fields);
    let failure = each(client, targets, HashKvRequest { revision }, "hash", show).await?;
    failure.map_or(Ok(()), Err)
}
