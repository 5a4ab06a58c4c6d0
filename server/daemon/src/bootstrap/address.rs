//! Compares URLs by their addresses, as etcd does.

use std::net::IpAddr;
use std::time::{Duration, Instant};

use quorate_net::{Url, UrlError, dns};
use tokio::time::sleep;

const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Why two lists of URLs are not equal. The texts are etcd's.
#[derive(Debug, thiserror::Error)]
pub(super) enum Difference {
    #[error("len({0:?}) != len({1:?})")]
    Length(Vec<String>, Vec<String>),
    #[error("resolved urls: {0:?} != {1:?}")]
    Addresses(Vec<String>, Vec<String>),
    #[error("failed to resolve {url}: {reason}")]
    Unresolved { url: Url, reason: String },
    #[error("{0}")]
    Invalid(#[from] UrlError),
}

/// Compares two sorted lists of URLs, first as text and then by their addresses. Retries failed
/// lookups until `deadline`. Does not resolve `localhost`.
pub(super) async fn compare(
    one: &[String],
    other: &[String],
    deadline: Instant,
) -> Result<(), Difference> {
    if one == other {
        return Ok(());
    }
    if one.len() != other.len() {
        return Err(Difference::Length(one.to_vec(), other.to_vec()));
    }
    let one = resolve(one, deadline).await?;
    let other = resolve(other, deadline).await?;
    if one == other { Ok(()) } else { Err(Difference::Addresses(one, other)) }
}

/// Replaces host names by addresses, and sorts the URLs.
async fn resolve(urls: &[String], deadline: Instant) -> Result<Vec<String>, Difference> {
    let mut resolved = Vec::new();
    for url in urls {
        let url = Url::parse(url)?;
        resolved.push(resolve_one(url, deadline).await?);
    }
    // Addresses may sort differently than the names they replaced.
    resolved.sort();
    Ok(resolved)
}

async fn resolve_one(url: Url, deadline: Instant) -> Result<String, Difference> {
    let bare = url.server_name();
    if url.scheme.is_unix() || bare == "localhost" || bare.parse::<IpAddr>().is_ok() {
        return Ok(url.to_string());
    }
    loop {
        let reason = match dns::lookup(bare, url.port).await.map(|all| all.first().copied()) {
            Ok(Some(address)) => return Ok(format!("{}://{address}", url.scheme)),
            Ok(None) => "no addresses found".to_owned(),
            Err(error) => error.to_string(),
        };
        if Instant::now() + RETRY_INTERVAL >= deadline {
            return Err(Difference::Unresolved { url, reason });
        }
        tracing::warn!("failed to resolve {url}: {reason}; retrying");
        sleep(RETRY_INTERVAL).await;
    }
}
