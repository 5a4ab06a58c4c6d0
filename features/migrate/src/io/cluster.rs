//! Reaches a cluster through the client library.

use bytes::Bytes;
use futures_util::future::LocalBoxFuture;
use futures_util::{TryFutureExt as _, stream};
use quorate_client::{Client, Watcher};
use quorate_proto::etcdserverpb::lease_client::LeaseClient;
use quorate_proto::etcdserverpb::{
    LeaseKeepAliveRequest, LeaseKeepAliveResponse, WatchCreateRequest, WatchResponse,
};

use super::snapshot::{download, error_text, request_error};
use crate::host::{Cluster, Snapshot, Watch};
use crate::request::{Request, Response, with_requests};
use crate::stop::{RequestError, Stop};

impl Cluster for Client {
    fn send(
        &self,
        request: Request,
        is_repeatable: bool,
    ) -> LocalBoxFuture<'_, Result<Response, RequestError>> {
        macro_rules! dispatch {
            ($($name:ident($request:ty),)*) => {
                match request {
                    $(Request::$name(request) => Box::pin(async move {
                        let response = self.request(request, is_repeatable).await;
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
        Box::pin(Client::http(self, endpoint, request).map_err(error_text))
    }

    fn watch(&self, start_revision: i64) -> Box<dyn Watch + '_> {
        let mut watcher = Watcher::new(self);
        watcher.add(WatchCreateRequest {
            key: Bytes::from_static(b"\0"),
            range_end: Bytes::from_static(b"\0"),
            start_revision,
            ..WatchCreateRequest::default()
        });
        Box::new(watcher)
    }

    fn snapshot<'a>(
        &'a self,
        on_progress: &'a dyn Fn(),
    ) -> LocalBoxFuture<'a, Result<Snapshot, Stop>> {
        Box::pin(download(self, on_progress))
    }

    fn renew<'a>(
        &'a self,
        ids: &'a [i64],
    ) -> LocalBoxFuture<'a, Option<Vec<LeaseKeepAliveResponse>>> {
        Box::pin(renew(self, ids))
    }

    fn disconnect(&self) {
        Client::disconnect(self);
    }

    fn duplicate(&self) -> Result<Box<dyn Cluster>, String> {
        let client = Client::new(self.settings().clone());
        Ok(Box::new(client.map_err(error_text)?))
    }

    fn select(&self, job: Option<u64>) -> Result<Box<dyn Cluster>, String> {
        let mut settings = self.settings().clone();
        (settings.tenant, settings.job) = (None, job);
        Ok(Box::new(Client::new(settings).map_err(error_text)?))
    }

    fn endpoints(&self) -> &[String] {
        &self.settings().endpoints
    }

    fn login(&self) -> Option<(&str, &str)> {
        let settings = self.settings();
        Some((&*settings.user, &*settings.password)).filter(|(name, _)| !name.is_empty())
    }
}

impl Watch for Watcher {
    fn next(&mut self) -> LocalBoxFuture<'_, Result<WatchResponse, String>> {
        Box::pin(Watcher::next(self).map_err(error_text))
    }

    fn request_progress(&mut self) {
        Watcher::request_progress(self);
    }
}

async fn renew(client: &Client, ids: &[i64]) -> Option<Vec<LeaseKeepAliveResponse>> {
    let rpc = async |connection| {
        let requests: Vec<_> = ids.iter().map(|&id| LeaseKeepAliveRequest { id }).collect();
        let mut client = LeaseClient::new(connection);
        client.lease_keep_alive(stream::iter(requests)).await
    };
    let (mut responses, mut leases) = (client.call(rpc, true).await.ok()?, Vec::new());
    for _ in ids {
        leases.push(responses.message().await.ok()??);
    }
    Some(leases)
}
