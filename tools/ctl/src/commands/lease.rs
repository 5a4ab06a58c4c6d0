use std::time::Duration;

use quorate_client::Error;
use quorate_client::cli::failure::Failure;
use quorate_client::cli::time::seconds;
use quorate_proto::etcdserverpb::{
    LeaseGrantRequest, LeaseLeasesRequest, LeaseRevokeRequest, LeaseTimeToLiveRequest,
    ResponseHeader,
};

use crate::arguments::{lease_id, number, required};
use crate::context::Context;
use crate::message::{base64, json, lease_hex};
use crate::print::Format;

/// Create, renew and revoke leases.
///
/// When a lease expires or is revoked, its keys are deleted.
#[derive(clap::Subcommand)]
pub(crate) enum Lease {
    /// Create a lease.
    Grant {
        /// Time to live: seconds, or a duration such as 5m.
        ttl: Option<String>,
    },
    /// Revoke a lease and delete its keys.
    Revoke {
        /// Lease ID in hex.
        id: Option<String>,
    },
    /// Print a lease's remaining time.
    Timetolive {
        /// Lease ID in hex.
        id: Option<String>,
        /// Also list the attached keys.
        #[arg(long)]
        keys: bool,
    },
    /// List all leases.
    List,
    /// Renew a lease until interrupted.
    KeepAlive {
        /// Lease ID in hex.
        id: Option<String>,
        /// Renew once.
        #[arg(long)]
        once: bool,
    },
}

impl Lease {
    pub(super) async fn run(self, context: &Context) -> Result<(), Failure> {
        let parse = |id, error: &str| lease_id(&required::<String>(id, error)?);
        match self {
            Self::Grant { ttl } => {
                let ttl = required(ttl, "lease grant command needs TTL argument")?;
                // Scripts may expect etcdctl's error.
                let ttl = seconds(&ttl).or_else(|_| number(&ttl, 10));
                grant(context, ttl.map_err(|failure| failure.context("bad TTL"))?).await
            }
            Self::Revoke { id } => {
                let id = parse(id, "lease revoke command needs 1 argument")?;
                let text = format!("lease {} revoked", lease_hex(id));
                let response = context.client.write(LeaseRevokeRequest { id }).await;
                let response = response
                    .map_err(|error| Failure::from(error).context("failed to revoke lease"))?;
                context.print.response(&response, |out| out.line(text))
            }
            Self::Timetolive { id, keys } => {
                let id = parse(id, "lease timetolive command needs lease ID as argument")?;
                time_to_live(context, LeaseTimeToLiveRequest { id, keys }).await
            }
            Self::List => list(context).await,
            Self::KeepAlive { id, once } => {
                let id = parse(id, "lease keep-alive command needs lease ID as argument")?;
                renew(context, id, once).await
            }
        }
    }
}

async fn grant(Context { client, print }: &Context, ttl: i64) -> Result<(), Failure> {
    let lease = client.write(LeaseGrantRequest { ttl, id: 0 }).await;
    let lease = lease.map_err(|error| Failure::from(error).context("failed to grant lease"))?;
    let id = lease.id;
    let hex = lease_hex(lease.id);
    let ttl = lease.ttl;
    match print.format {
        Format::Json => {
            let rest = format!(r#""ID":{id},"TTL":{ttl},"Error":"""#);
            print.line(flat_json(lease.header, &rest))
        }
        _ => print.response(&lease, |out| {
            out.line(format_args!("lease {hex} granted with TTL({ttl}s)"));
        }),
    }
}

async fn time_to_live(
    Context { client, print }: &Context,
    request: LeaseTimeToLiveRequest,
) -> Result<(), Failure> {
    let lease = client.read(request).await.map_err(bad_connection)?;
    let id = lease.id;
    let ttl = lease.ttl;
    let granted = lease.granted_ttl;
    if print.format == Format::Json {
        let keys: Vec<_> = lease.keys.iter().map(|key| base64(key)).collect();
        let keys =
            if keys.is_empty() { "null".to_owned() } else { format!("[{}]", keys.join(",")) };
        let rest = format!(r#""id":{id},"ttl":{ttl},"granted-ttl":{granted},"keys":{keys}"#);
        return print.line(flat_json(lease.header, &rest));
    }
    let hex = lease_hex(id);
    print.response(&lease, |out| {
        if granted == 0 && ttl == -1 {
            return out.line(format_args!("lease {hex} already expired"));
        }
        let line = format!("lease {hex} granted with TTL({granted}s), remaining({ttl}s)");
        if !request.keys {
            return out.line(line);
        }
        let keys = lease.keys.join(&b' ');
        out.byte_line(&[line.as_bytes(), b", attached keys([", &keys, b"])"]);
    })
}

async fn list(Context { client, print }: &Context) -> Result<(), Failure> {
    let response = client.read(LeaseLeasesRequest {}).await;
    let response = response.map_err(bad_connection)?;
    let ids = response.leases.iter().map(|lease| lease.id);
    if print.format == Format::Json {
        let ids: Vec<_> = ids.map(|id| format!(r#"{{"id":{id}}}"#)).collect();
        let rest = format!(r#""leases":[{}]"#, ids.join(","));
        return print.line(flat_json(response.header, &rest));
    }
    print.response(&response, |out| {
        out.line(format_args!("found {} leases", ids.len()));
        ids.for_each(|id| out.line(lease_hex(id)));
    })
}

async fn renew(Context { client, print }: &Context, id: i64, once: bool) -> Result<(), Failure> {
    let hex = lease_hex(id);
    loop {
        let renewed = client.keep_alive(id).await.map_err(bad_connection)?;
        let ttl = renewed.ttl;
        if ttl <= 0 {
            return if once {
                Err(Failure::connection("etcdserver: requested lease not found"))
            } else if print.format == Format::Simple {
                print.line(format_args!("lease {hex} expired or revoked."))
            } else {
                Ok(())
            };
        }
        match print.format {
            Format::Json => {
                let rest = format!(r#""ID":{id},"TTL":{ttl}"#);
                print.line(flat_json(renewed.header, &rest))?;
            }
            _ => print.response(&renewed, |out| {
                out.line(format_args!("lease {hex} keepalived with TTL({ttl})"));
            })?,
        }
        if once {
            return Ok(());
        }
        tokio::time::sleep(Duration::from_secs(ttl.unsigned_abs()) / 3).await;
    }
}

/// etcdctl exits with 2 after any error of `timetolive`, `list` and `keep-alive`.
fn bad_connection(error: Error) -> Failure {
    Failure::connection(Failure::from(error).text)
}

/// JSON with the header's fields at the top level, as etcdctl prints leases.
fn flat_json(header: Option<ResponseHeader>, rest: &str) -> String {
    let header = json(&header.unwrap_or_default());
    let header = header.trim_end_matches('}');
    let comma = if header.len() > 1 { "," } else { "" };
    format!("{header}{comma}{rest}}}")
}
