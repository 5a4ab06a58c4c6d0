//! Discovers endpoints in DNS SRV records.

use quorate_net::srv::{self, SearchError};

use crate::cli::failure::Failure;
use crate::cli::note;

/// Returns the client endpoints of the cluster in `domain`. `cluster` selects one of several.
pub(crate) async fn endpoints(
    domain: &str,
    cluster: &str,
    insecure: bool,
) -> Result<Vec<String>, Failure> {
    let resolver = quorate_net::system_resolver();
    let separator = if cluster.is_empty() { "" } else { "-" };
    let mut services = vec![("https", "etcd-client-ssl")];
    services.extend(insecure.then_some(("http", "etcd-client")));
    let mut endpoints = Vec::new();
    let mut errors = Vec::new();
    for (scheme, service) in services {
        let name = format!("_{service}{separator}{cluster}._tcp.{domain}");
        match srv::search(&resolver, &name).await {
            Ok(service) => {
                let targets = service.targets.iter();
                endpoints.extend(targets.map(|(host, port)| format!("{scheme}://{host}:{port}")));
            }
            Err(error) => errors.push(error),
        }
    }
    if endpoints.is_empty() {
        let causes: Vec<_> = errors.iter().map(SearchError::to_string).collect();
        return Err(Failure::connection(format!(
            "found no client SRV records for {domain}: {}. Check the domain, or set --endpoints \
             instead",
            causes.join("; ")
        )));
    }
    // Most domains have only one of the two services.
    for error in errors.iter().filter(|error| !error.is_not_found()) {
        note!("warning: {error}");
    }
    Ok(endpoints)
}
