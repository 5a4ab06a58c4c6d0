//! Reaches a cluster through the client library.

use bytes::Bytes;
use futures_util::future::LocalBoxFuture;
use futures_util::{TryFutureExt as _, stream};
use quorate_client::{Client, Error, Watcher};
use quorate_proto::etcdserverpb::lease_client::LeaseClient;
use quorate_proto::etcdserverpb::{
    LeaseKeepAliveRequest, LeaseKeepAliveResponse, WatchCreateRequest, WatchResponse,
};

use super::errors::{advice, error_text, request_error, settings_error};
use super::snapshot::download;
use crate::host::{Cluster, Snapshot, Watch};
use crate::request::{Request, Response, with_requests};
use crate::stop::{RequestError, Stop};

pub(super) struct RemoteCluster {
    pub(super) client: Client,
}

impl Cluster for RemoteCluster {
    fn send(
        &self,
        request: Request,
        is_repeatable: bool,
    ) -> LocalBoxFuture<'_, Result<Response, RequestError>> {
        macro_rules! dispatch {
            ($($name:ident($request:ty),)*) => {
                match request {
                    $(Request::$name(request) => Box::pin(async move {
                        let response = self.client.request(request, is_repeatable).await;
                        Ok(Box::new(response.map_err(request_error)?) as Response)
                    }),)*
                }
            };
        }
        with_requests!(dispatch)
    }

    fn http<'a>(
        &'a self,
        endpoint: &'a str,
        request: http::Request<String>,
    ) -> LocalBoxFuture<'a, Result<http::Response<Bytes>, String>> {
        let response = self.client.http(endpoint, request);
        Box::pin(response.map_err(|error| error_text(&error)))
    }

    fn watch(&self, start_revision: i64) -> Box<dyn Watch + '_> {
        let mut watcher = Watcher::new(&self.client);
        watcher.add(WatchCreateRequest {
            key: Bytes::from_static(b"\0"),
            range_end: Bytes::from_static(b"\0"),
            start_revision,
            ..WatchCreateRequest::default()
        });
        Box::new(RemoteWatch { watcher })
    }

    fn snapshot<'a>(
        &'a self,
        on_progress: &'a dyn Fn(),
    ) -> LocalBoxFuture<'a, Result<Snapshot, Stop>> {
        Box::pin(download(&self.client, on_progress))
    }

    fn renew<'a>(
        &'a self,
        ids: &'a [i64],
    ) -> LocalBoxFuture<'a, Option<Vec<LeaseKeepAliveResponse>>> {
        Box::pin(renew(&self.client, ids))
    }

    fn disconnect(&self) {
        self.client.disconnect();
    }

    fn duplicate(&self) -> Result<Box<dyn Cluster>, String> {
        let client = Client::new(self.client.settings().clone()).map_err(settings_error)?;
        Ok(Box::new(Self { client }))
    }

    fn endpoints(&self) -> &[String] {
        &self.client.settings().endpoints
    }

    fn unsupported_certificates(&self) -> Option<Vec<String>> {
        self.client.unsupported_certificates()
    }

    fn login(&self) -> Option<(&str, &str)> {
        let settings = self.client.settings();
        Some((&*settings.user, &*settings.password)).filter(|(name, _)| !name.is_empty())
    }
}

struct RemoteWatch {
    watcher: Watcher,
}

impl Watch for RemoteWatch {
    fn next(&mut self) -> LocalBoxFuture<'_, Result<WatchResponse, String>> {
        Box::pin(async move {
            let response = self.watcher.next().await;
            let mut response = response.map_err(|error| error_text(&error))?;
            if response.canceled {
                let error = Error::of_cancel_reason(&response.cancel_reason);
                response.cancel_reason += advice(&error);
            }
            Ok(response)
        })
    }

    fn request_progress(&mut self) {
        self.watcher.request_progress();
    }
}

async fn renew(client: &Client, ids: &[i64]) -> Option<Vec<LeaseKeepAliveResponse>> {
    let rpc = async |connection| {
        let requests: Vec<_> = ids.iter().map(|&id| LeaseKeepAliveRequest { id }).collect();
        let mut client = LeaseClient::new(connection);
        client.lease_keep_alive(stream::iter(requests)).await
    };
    let mut responses = client.call(rpc, true).await.ok()?;
    let mut leases = Vec::new();
    for _ in ids {
        leases.push(responses.message().await.ok()??);
    }
    Some(leases)
}
