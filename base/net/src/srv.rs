//! Looks up SRV records through the search list of `resolv.conf`, in the order of Go's resolver.
//!
//! The DNS library reads `search`, `domain` and `ndots`, but searches only for addresses.
//!
//! Source: docs/spec/v2-api.md §4.4.

use std::io;

use domain::base::iana::{Rcode, Rtype};
use domain::base::wire::ParseError;
use domain::base::{Name, ParsedName};
use domain::rdata::Srv;
use domain::resolv::StubResolver;
use domain::resolv::stub::conf::ResolvOptions;
use futures_util::future::BoxFuture;

/// A larger `ndots` counts as this.
const MAX_NDOTS: usize = 15;

/// The SRV records of one name.
#[derive(Debug)]
pub struct Service {
    /// The absolute name that has the records.
    pub name: String,
    /// Hosts and ports, in the order of the response; not empty.
    pub targets: Vec<(String, u16)>,
}

/// A search that has found no records.
#[derive(Debug, thiserror::Error)]
#[error("error querying DNS SRV records for {}", describe(.0))]
pub struct SearchError(Vec<(String, QueryError)>);

impl SearchError {
    /// Whether the DNS has confirmed for every name that it has no records.
    pub fn is_not_found(&self) -> bool {
        self.0.iter().all(|(_, error)| matches!(error, QueryError::NoHost | QueryError::NoRecords))
    }
}

/// Why one name has no records.
#[derive(Debug, thiserror::Error)]
enum QueryError {
    #[error("invalid name")]
    Name,
    #[error("{0}")]
    Io(#[from] io::Error),
    #[error("{0}")]
    Response(#[from] ParseError),
    #[error("no such host")]
    NoHost,
    #[error("DNS server returned {0}")]
    Refused(Rcode),
    #[error("no such records")]
    NoRecords,
}

/// Returns the records of the first name in the search order that has any. A `name` that ends with
/// a dot is absolute. Each query ends after the resolver's timeout.
///
/// Boxed, so that other crates do not compile the resolver again.
///
/// # Errors
/// If no name has records.
pub fn search<'a>(
    resolver: &'a StubResolver,
    name: &'a str,
) -> BoxFuture<'a, Result<Service, SearchError>> {
    Box::pin(async move {
        let mut failures = Vec::new();
        for name in search_order(resolver.options(), name) {
            // Any failure continues the search: name servers often refuse or drop foreign names.
            match query(resolver, &name).await {
                Ok(targets) => return Ok(Service { name, targets }),
                Err(error) => failures.push((name, error)),
            }
        }
        Err(SearchError(failures))
    })
}

/// The absolute names to query for `name`.
fn search_order(options: &ResolvOptions, name: &str) -> Vec<String> {
    if name.ends_with('.') {
        return vec![name.to_owned()];
    }
    let suffixes = options.search.as_slice().iter().filter(|suffix| !suffix.is_root());
    let mut names: Vec<String> = suffixes.map(|suffix| format!("{name}.{suffix}.")).collect();
    let has_enough_dots = name.matches('.').count() >= options.ndots.min(MAX_NDOTS);
    let position = if has_enough_dots { 0 } else { names.len() };
    names.insert(position, format!("{name}."));
    names
}

async fn query(resolver: &StubResolver, name: &str) -> Result<Vec<(String, u16)>, QueryError> {
    let name: Name<Vec<u8>> = name.parse().map_err(|_| QueryError::Name)?;
    let response = resolver.query((name, Rtype::SRV)).await?;
    match response.header().rcode() {
        Rcode::NOERROR => {}
        Rcode::NXDOMAIN => return Err(QueryError::NoHost),
        other => return Err(QueryError::Refused(other)),
    }
    let mut targets = Vec::new();
    for record in response.answer()?.limit_to::<Srv<ParsedName<_>>>() {
        let record = record?;
        let srv = record.data();
        targets.push((srv.target().to_string(), srv.port()));
    }
    if targets.is_empty() { Err(QueryError::NoRecords) } else { Ok(targets) }
}

fn describe(failures: &[(String, QueryError)]) -> String {
    let texts: Vec<_> = failures.iter().map(|(name, error)| format!("{name} ({error})")).collect();
    texts.join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::resolv_conf;

    #[test]
    fn srv_names_are_searched_in_the_order_of_go() {
        let cases = [
            ("", "_s._tcp.x", "_s._tcp.x."),
            ("search a b.c.", "_s._tcp.x", "_s._tcp.x. _s._tcp.x.a. _s._tcp.x.b.c."),
            ("search a b", "_s._tcp.x.", "_s._tcp.x."),
            ("search a\noptions ndots:2", "_s._tcp.x", "_s._tcp.x. _s._tcp.x.a."),
            ("search . a\noptions ndots:3", "_s._tcp.x", "_s._tcp.x.a. _s._tcp.x."),
            ("search a\ndomain b", "_s._tcp.x", "_s._tcp.x. _s._tcp.x.b."),
        ];
        for (text, name, order) in cases {
            let conf = resolv_conf::parse(text.as_bytes());
            assert_eq!(search_order(&conf.options, name).join(" "), order, "{text}");
        }
    }
}
