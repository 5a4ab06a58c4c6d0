//! A token as a directory of v2 keys: `_config/size`, and one key for each member, named by its id.

use std::time::{Duration, Instant};

use http::header::CONTENT_TYPE;
use http::{Method, Request};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use quorate_net::tls::Tls;
use serde_json::Value;
use tokio::time::sleep;

use super::super::client::{Client, Response};
use super::{DiscoveryError, Entry, Failure, REQUEST_TIMEOUT, RETRY_DELAY, Registry};

/// How long to watch for more members before the list is read again.
const WATCH_TIMEOUT: Duration = Duration::from_secs(60);
const QUERY: &str = "?quorum=false&recursive=false&sorted=false";

pub(crate) struct Tree<'a> {
    client: Client,
    /// Without a trailing slash.
    url: &'a str,
}

impl<'a> Tree<'a> {
    pub(crate) fn new(url: &'a str) -> Self {
        Self { client: Client(Tls::anonymous()), url: url.trim_end_matches('/') }
    }

    /// Reads a key below the token. The key must exist.
    async fn get(&self, path: &str) -> Result<(Response, Value), Failure> {
        let (response, event) = decode(self.client.get(self.url, path, REQUEST_TIMEOUT).await?)?;
        // 100 is the v2 error "Key not found".
        if response.status == 404 && event["errorCode"] == 100 {
            let url = self.url.to_owned();
            return Err(Failure::Final(DiscoveryError::SizeNotFound(url)));
        }
        Ok((response, event))
    }
}

impl Registry for Tree<'_> {
    fn name(&self) -> &str {
        self.url
    }

    async fn size(&self) -> Result<String, Failure> {
        let (response, event) = self.get(&format!("/_config/size{QUERY}")).await?;
        let value = event["node"]["value"].as_str();
        value.map(str::to_owned).ok_or_else(|| bad_endpoint(&response))
    }

    async fn list(&self) -> Result<(Vec<Entry>, u64), Failure> {
        let (response, event) = self.get(QUERY).await?;
        let index = response.headers.get("X-Etcd-Index");
        let index = index.and_then(|index| index.to_str().ok()?.parse().ok());
        // An empty directory has no `nodes`.
        let nodes = match &event["node"] {
            Value::Object(node) => node.get("nodes").and_then(Value::as_array),
            _ => return Err(bad_endpoint(&response)),
        };
        let entries = nodes.into_iter().flatten().filter_map(entry);
        Ok((entries.collect(), index.ok_or_else(|| bad_endpoint(&response))?))
    }

    async fn register(&self, id: &str, pairs: &str) -> Result<bool, Failure> {
        let path = format!("/{id}?prevExist=false");
        let request = Request::builder()
            .method(Method::PUT)
            .header(CONTENT_TYPE, "application/x-www-form-urlencoded");
        let response =
            self.client.send(self.url, &path, request, form(pairs), REQUEST_TIMEOUT).await;
        let (response, event) = decode(response?)?;
        match (response.status, event["errorCode"].as_u64()) {
            (200 | 201, None) => Ok(true),
            // 105 is the v2 error "Key already exists".
            (412, Some(105)) => Ok(false),
            _ => Err(bad_endpoint(&response)),
        }
    }

    async fn wait(&self, index: u64) -> Result<(), Failure> {
        let query = format!("?recursive=true&wait=true&waitIndex={}", index + 1);
        let began = Instant::now();
        match self.client.get(self.url, &query, WATCH_TIMEOUT).await {
            Ok(response) if response.status >= 500 => Err(unavailable(&response)),
            Ok(response) if response.status == 200 && !response.body.is_empty() => Ok(()),
            // The service has ended the watch, or no longer has the events after `index`.
            Ok(_) => {
                sleep(RETRY_DELAY).await;
                Ok(())
            }
            // A watch that times out is not a failure: nobody has registered.
            Err(_) if began.elapsed() >= WATCH_TIMEOUT => Ok(()),
            Err(error) => Err(error.into()),
        }
    }
}

/// Decodes the JSON of a response.
fn decode(response: Response) -> Result<(Response, Value), Failure> {
    if response.status >= 500 {
        return Err(unavailable(&response));
    }
    match serde_json::from_slice(&response.body) {
        Ok(event) => Ok((response, event)),
        Err(_) => Err(bad_endpoint(&response)),
    }
}

fn unavailable(response: &Response) -> Failure {
    Failure::Unavailable(format!("status {}", response.status))
}

fn bad_endpoint(response: &Response) -> Failure {
    let body = String::from_utf8_lossy(&response.body);
    let start: String = body.trim().chars().take(120).collect();
    Failure::Final(DiscoveryError::BadEndpoint(format!("status {}, {start:?}", response.status)))
}

/// Decodes the node of a member. `None` for `_config`.
fn entry(node: &Value) -> Option<Entry> {
    let key = node["key"].as_str()?;
    let id = key.rsplit('/').next()?;
    (id != "_config").then_some(())?;
    Some(Entry {
        id: id.to_owned(),
        pairs: node["value"].as_str()?.to_owned(),
        created: node["createdIndex"].as_u64()?,
    })
}

/// The form that sets a key to this value.
fn form(value: &str) -> String {
    format!("value={}", utf8_percent_encode(value, NON_ALPHANUMERIC))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn form_values_are_percent_encoded() {
        assert_eq!(form("a=http://b:1,\u{e9}"), "value=a%3Dhttp%3A%2F%2Fb%3A1%2C%C3%A9");
    }
}
