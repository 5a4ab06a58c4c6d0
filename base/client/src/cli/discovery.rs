//! Discovers endpoints in DNS SRV records.

use std::io;
use std::time::Duration;

use domain::base::iana::Rtype;
use domain::base::{Name, ParsedName};
use domain::rdata::Srv;
use domain::resolv::StubResolver;
use futures_util::future::BoxFuture;
use tokio::time::timeout;

use crate::cli::failure::Failure;

const LOOKUP_TIMEOUT: Duration = Duration::from_secs(5);

/// Returns the client endpoints of the cluster in `domain`. `cluster` selects one of several.
pub(crate) async fn endpoints(
    domain: &str,
    cluster: &str,
    insecure: bool,
) -> Result<Vec<String>, Failure> {
    let domain = domain.trim_end_matches('.');
    let separator = if cluster.is_empty() { "" } else { "-" };
    let mut services = vec![("https", "etcd-client-ssl")];
    services.extend(insecure.then_some(("http", "etcd-client")));
    let mut endpoints = Vec::new();
    for (scheme, service) in services {
        let record = format!("_{service}{separator}{cluster}._tcp.{domain}.");
        let targets = timeout(LOOKUP_TIMEOUT, look_up(&record)).await;
        let targets = targets.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()));
        let targets = targets.map_err(|error| {
            Failure::connection(format!("cannot look up the SRV record {record}: {error}"))
        })?;
        endpoints.extend(targets.iter().map(|target| format!("{scheme}://{target}")));
    }
    if endpoints.is_empty() {
        let text = format!("{domain} has no client SRV records: set --endpoints instead");
        return Err(Failure::connection(text));
    }
    Ok(endpoints)
}

/// Returns the hosts and ports of an SRV record.
///
/// Boxed, so that other crates do not compile the resolver again.
fn look_up(record: &str) -> BoxFuture<'_, io::Result<Vec<String>>> {
    Box::pin(async move {
        let name: Name<Vec<u8>> = record.parse().map_err(io::Error::other)?;
        let response = StubResolver::new().query((name, Rtype::SRV)).await?;
        let records = response.answer().map_err(io::Error::other)?;
        let records = records.limit_to::<Srv<ParsedName<_>>>().flatten();
        let targets =
            records.map(|record| format!("{}:{}", record.data().target(), record.data().port()));
        Ok(targets.collect())
    })
}
