//! A token as v3 keys, as in etcd 3.6: below `/_etcd/registry/TOKEN` are `_config/size`, and
//! `members/ID` for each member.
//!
//! The requests are JSON to `/v3/`, which etcd serves unless `--enable-grpc-gateway=false`.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use http::header::AUTHORIZATION;
use http::{Method, Request};
use quorate_client::{Reason, etcd_reason};
use quorate_net::tls::Tls;
use serde_json::{Value, json};
use tokio::time::sleep;

use super::super::client::Client;
use super::{DiscoveryError, Entry, Failure, REQUEST_TIMEOUT, RETRY_DELAY, Registry};
use crate::config::KeyRegistry;

pub(crate) struct Keys<'a> {
    settings: &'a KeyRegistry,
    client: Client,
    /// Without a trailing slash.
    prefix: String,
}

impl<'a> Keys<'a> {
    /// # Errors
    /// If a certificate file cannot be used.
    pub(crate) fn new(settings: &'a KeyRegistry) -> Result<Self, DiscoveryError> {
        let tls = Tls::outgoing(settings.tls.clone());
        let tls = tls.map_err(|error| DiscoveryError::BadEndpoint(error.to_string()))?;
        Ok(Self {
            settings,
            client: Client(tls),
            prefix: format!("/_etcd/registry/{}", settings.token),
        })
    }

    /// Sends a request to the endpoints in turn, until one responds.
    async fn send(&self, path: &str, request: Value) -> Result<Value, Failure> {
        let mut failures = Vec::new();
        for endpoint in &self.settings.endpoints {
            let url = match (endpoint.contains(":/"), self.settings.is_secure) {
                (true, _) => endpoint.trim_end_matches('/').to_owned(),
                (false, true) => format!("https://{endpoint}"),
                (false, false) => format!("http://{endpoint}"),
            };
            let response = match self.token(&url).await {
                Ok(token) => self.send_to(&url, path, &token, &request).await,
                Err(failure) => Err(failure),
            };
            match response {
                Err(Failure::Unavailable(reason)) => failures.push(format!("{endpoint}: {reason}")),
                response => return response,
            }
        }
        Err(Failure::Unavailable(failures.join("; ")))
    }

    async fn send_to(
        &self,
        url: &str,
        path: &str,
        token: &str,
        body: &Value,
    ) -> Result<Value, Failure> {
        let mut request = Request::builder().method(Method::POST);
        if !token.is_empty() {
            request = request.header(AUTHORIZATION, token);
        }
        let path = format!("/v3/{path}");
        let body = body.to_string();
        let response = self.client.send(url, &path, request, body, REQUEST_TIMEOUT).await?;
        let body: Value = serde_json::from_slice(&response.body).unwrap_or_default();
        let message = body["message"].as_str();
        let message = message.unwrap_or("not an etcd v3 API response");
        let reason = || format!("status {}, {message}", response.status);
        match response.status {
            200 => Ok(body),
            // Only a login gets this error. It needs no token then.
            400..500 if etcd_reason(message) == Some(Reason::AuthDisabled) => Ok(Value::Null),
            400..500 => Err(Failure::Final(DiscoveryError::BadEndpoint(reason()))),
            _ => Err(Failure::Unavailable(reason())),
        }
    }

    /// An auth token. Empty if there is no user, or if authentication is not enabled.
    async fn token(&self, url: &str) -> Result<String, Failure> {
        let name = &self.settings.user;
        let password = &self.settings.password;
        if name.is_empty() {
            return Ok(String::new());
        }
        let request = json!({"name": name, "password": password});
        let response = self.send_to(url, "auth/authenticate", "", &request).await?;
        Ok(response["token"].as_str().unwrap_or_default().to_owned())
    }

    /// Reads the keys in `[key, end)`, or only `key` if `end` is empty.
    async fn range(&self, key: &str, end: &str) -> Result<Vec<Entry>, Failure> {
        let request = json!({"key": BASE64.encode(key), "range_end": BASE64.encode(end)});
        let response = self.send("kv/range", request).await?;
        let kvs = response["kvs"].as_array().into_iter().flatten();
        let entries = kvs.map(entry).collect::<Option<_>>();
        entries.ok_or_else(|| {
            let reason = "invalid response to a range request".to_owned();
            Failure::Final(DiscoveryError::BadEndpoint(reason))
        })
    }
}

fn entry(kv: &Value) -> Option<Entry> {
    let text = |field: &str| {
        let bytes = BASE64.decode(kv[field].as_str().unwrap_or_default());
        Some(String::from_utf8_lossy(&bytes.ok()?).trim().to_owned())
    };
    Some(Entry {
        id: text("key")?.rsplit('/').next()?.to_owned(),
        pairs: text("value")?,
        // The JSON gateway encodes 64-bit integers as strings.
        created: kv["create_revision"].as_str()?.parse().ok()?,
    })
}

impl Registry for Keys<'_> {
    fn name(&self) -> &str {
        &self.prefix
    }

    async fn size(&self) -> Result<String, Failure> {
        let key = format!("{}/_config/size", self.prefix);
        let Some(size) = self.range(&key, "").await?.into_iter().next() else {
            let prefix = self.prefix.clone();
            return Err(Failure::Final(DiscoveryError::SizeNotFound(prefix)));
        };
        Ok(size.pairs)
    }

    async fn list(&self) -> Result<(Vec<Entry>, u64), Failure> {
        let first = format!("{}/members/", self.prefix);
        // `0` is the character after `/`.
        let end = format!("{}/members0", self.prefix);
        Ok((self.range(&first, &end).await?, 0))
    }

    async fn register(&self, id: &str, pairs: &str) -> Result<bool, Failure> {
        let key = BASE64.encode(format!("{}/members/{id}", self.prefix));
        let request = json!({
            // A create revision of 0 means that the key does not exist.
            "compare": [{"key": key, "target": "CREATE", "result": "EQUAL", "create_revision": "0"}],
            "success": [{"request_put": {"key": key, "value": BASE64.encode(pairs)}}],
        });
        let response = self.send("kv/txn", request).await?;
        Ok(response["succeeded"] == true)
    }

    /// Waits for a fixed time instead of watching: the list is short, so reading it again is cheap.
    async fn wait(&self, _: u64) -> Result<(), Failure> {
        sleep(RETRY_DELAY).await;
        Ok(())
    }
}
