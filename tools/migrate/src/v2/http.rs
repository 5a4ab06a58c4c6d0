//! Sends requests to the v2 API of either cluster.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use http::header::AUTHORIZATION;
use http::{Method, Request, StatusCode};
use serde_json::Value;

use crate::client::Client;
use crate::stop::Stop;

/// The v2 API of a cluster.
#[derive(Clone, Copy)]
pub(super) struct Api<'a> {
    pub(super) client: &'a Client,
    /// Name and password; `None` for a guest.
    pub(super) user: Option<(&'a str, &'a str)>,
}

pub(super) struct HttpResponse {
    url: String,
    response: http::Response<Bytes>,
}

impl<'a> Api<'a> {
    pub(super) fn as_guest(client: &'a Client) -> Self {
        Self { client, user: None }
    }

    pub(super) async fn get(self, path: &str) -> Result<HttpResponse, Stop> {
        self.send(Method::GET, path, String::new()).await
    }

    /// Tries the members in turn, so the request must be safe to repeat.
    pub(super) async fn send(
        self,
        method: Method,
        path: &str,
        body: String,
    ) -> Result<HttpResponse, Stop> {
        let mut request = Request::builder().method(method).uri(path);
        if let Some((name, password)) = self.user {
            let credentials = STANDARD.encode(format!("{name}:{password}"));
            request = request.header(AUTHORIZATION, format!("Basic {credentials}"));
        }
        let request = request.body(body);
        let request = request.map_err(|error| Stop::Fail(format!("{path}: {error}")))?;
        let mut problem = String::new();
        for endpoint in self.client.endpoints() {
            let url = format!("{endpoint}{path}");
            match self.client.http(endpoint, request.clone()).await {
                Ok(response) if response.status().is_server_error() => {
                    problem = HttpResponse { url, response }.refusal();
                }
                Ok(response) => return Ok(HttpResponse { url, response }),
                Err(text) => problem = text,
            }
        }
        Err(Stop::Retry(problem))
    }
}

impl HttpResponse {
    pub(super) fn status(&self) -> StatusCode {
        self.response.status()
    }

    /// Fails unless the request succeeded or has one of these statuses.
    pub(super) fn allow(&self, statuses: &[StatusCode]) -> Result<(), Stop> {
        if self.status().is_success() || statuses.contains(&self.status()) {
            Ok(())
        } else {
            Err(Stop::Fail(self.refusal()))
        }
    }

    pub(super) fn json(&self) -> Result<Value, Stop> {
        self.allow(&[])?;
        let json = serde_json::from_slice(self.response.body());
        json.map_err(|error| Stop::Fail(format!("{}: {error}", self.url)))
    }

    /// Whether the error is "Key not found" or "Not a directory".
    pub(super) fn is_missing_key(&self) -> bool {
        let code =
            || serde_json::from_slice::<Value>(self.response.body()).ok()?["errorCode"].as_u64();
        !self.status().is_success() && matches!(code(), Some(100 | 104))
    }

    /// The value of a header.
    pub(super) fn number(&self, header: &str, radix: u32) -> Result<u64, Stop> {
        let value = self.response.headers().get(header);
        let number = value.and_then(|value| u64::from_str_radix(value.to_str().ok()?, radix).ok());
        number.ok_or_else(|| Stop::Fail(format!("{}, without {header}", self.refusal())))
    }

    fn refusal(&self) -> String {
        let body = String::from_utf8_lossy(self.response.body());
        format!("{}: {}: {}", self.url, self.status(), body.trim())
    }
}
