//! A plain HTTP client for a member's client port and its metrics port.

use std::net::SocketAddr;

use quorate_testkit::http::{self, HttpResponse};

use super::text::Scrape;
use quorate_embedded::Member;

/// Maximum attempts when waiting for something.
const MAX_ATTEMPTS: usize = 2_000;

/// Sends HTTP requests to a member.
pub(crate) trait HttpClient {
    fn member(&self) -> &Member;

    /// Sends `METHOD TARGET` to the client port.
    async fn fetch(&self, request: &str) -> HttpResponse {
        fetch(self.member().client.address, request, "", "").await
    }

    async fn send(&self, request: &str, body: &str) -> HttpResponse {
        fetch(self.member().client.address, request, "", body).await
    }

    /// Sends as a user, with base64 credentials for HTTP Basic.
    async fn send_as(&self, basic: &str, request: &str, body: &str) -> HttpResponse {
        let header = format!("Authorization: Basic {basic}\r\n");
        fetch(self.member().client.address, request, &header, body).await
    }

    /// Sends a JSON body.
    async fn send_json(&self, request: &str, body: &str) -> HttpResponse {
        fetch(self.member().client.address, request, "Content-Type: application/json\r\n", body)
            .await
    }

    /// Gets `target` from the metrics port.
    async fn fetch_metrics(&self, target: &str) -> HttpResponse {
        fetch(self.member().metrics.address, &format!("GET {target}"), "", "").await
    }

    /// Reads `/metrics`.
    async fn scrape(&self) -> Scrape {
        let response = self.fetch_metrics("/metrics").await;
        assert_eq!(response.status, 200);
        let kind = Some("text/plain; version=0.0.4; charset=utf-8");
        assert_eq!(response.header("content-type"), kind);
        Scrape::parse(&response.body)
    }

    /// Reads `/metrics` until `shows` is true.
    async fn scrape_until(&self, shows: impl Fn(&Scrape) -> bool) -> Scrape {
        for _ in 0..MAX_ATTEMPTS {
            let scrape = self.scrape().await;
            if shows(&scrape) {
                return scrape;
            }
            tokio::time::sleep(std::time::Duration::from_millis(10)).await;
        }
        panic!("the awaited metrics did not appear");
    }
}

impl HttpClient for Member {
    fn member(&self) -> &Member {
        self
    }
}

async fn fetch(address: SocketAddr, request: &str, headers: &str, body: &str) -> HttpResponse {
    let response = http::fetch(address, request, headers, body).await;
    assert_eq!(response.header("transfer-encoding"), None, "{}", response.head);
    response
}
