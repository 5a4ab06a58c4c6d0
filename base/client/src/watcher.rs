//! Watchers that survive a lost connection: each resumes after its last event.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures_util::future::BoxFuture;
use quorate_proto::Reason;
use quorate_proto::etcdserverpb::watch_client::WatchClient;
use quorate_proto::etcdserverpb::watch_request::RequestUnion;
use quorate_proto::etcdserverpb::{
    WatchCreateRequest, WatchProgressRequest, WatchRequest, WatchResponse,
};
use tokio::sync::mpsc;
use tokio::time::sleep;
use tokio_stream::wrappers::UnboundedReceiverStream;
use tonic::{Request, Response, Status, Streaming};

use crate::client::{CallKind, Client};
use crate::error::Error;
use crate::links::{Link, RETRY_PAUSE};
use crate::login::{Connection, require_leader};
use crate::settings::Notice;

/// Several watchers on one stream, with all options. [`Client::watch`] is simpler.
pub struct Watcher {
    client: Client,
    /// The requests, by watch id. Their start revision is updated to that of the next event.
    watches: BTreeMap<i64, WatchCreateRequest>,
    /// Whether to request the progress once the stream is open.
    wants_progress: bool,
    stream: Option<Stream>,
}

struct Stream {
    sender: Sender,
    responses: Streaming<WatchResponse>,
    link: Arc<Link>,
}

type Sender = mpsc::UnboundedSender<WatchRequest>;

impl Watcher {
    /// Creates a stream without watchers.
    pub fn new(client: &Client) -> Self {
        Self {
            client: client.clone(),
            watches: BTreeMap::new(),
            wants_progress: false,
            stream: None,
        }
    }

    /// Waits for the first response of a new watcher.
    ///
    /// # Errors
    /// As [`Self::next`].
    pub async fn first(
        client: &Client,
        request: WatchCreateRequest,
    ) -> Result<WatchResponse, Error> {
        let mut watcher = Self::new(client);
        watcher.add(request);
        watcher.next().await
    }

    /// Adds a watcher and returns its id.
    pub fn add(&mut self, mut request: WatchCreateRequest) -> i64 {
        let last = self.watches.last_key_value();
        let id = last.map_or(1, |(last, _)| last + 1);
        request.watch_id = id;
        self.send(RequestUnion::CreateRequest(request.clone()));
        self.watches.insert(id, request);
        id
    }

    /// Requests the progress of all watchers. The response has no events.
    pub fn request_progress(&mut self) {
        self.wants_progress = self.stream.is_none();
        self.send(RequestUnion::ProgressRequest(WatchProgressRequest {}));
    }

    fn send(&self, request: RequestUnion) {
        if let Some(Stream { sender, .. }) = &self.stream {
            let request_union = Some(request);
            // If the stream is closed, `next` opens it again.
            let _ = sender.send(WatchRequest { request_union });
        }
    }

    /// Returns the next response with events, progress or an error. Cancel safe.
    ///
    /// # Errors
    /// Errors that another member would return as well.
    pub async fn next(&mut self) -> Result<WatchResponse, Error> {
        self.next_boxed().await
    }

    /// Boxed, so that other crates do not compile tonic's client again.
    fn next_boxed(&mut self) -> BoxFuture<'_, Result<WatchResponse, Error>> {
        Box::pin(self.receive())
    }

    async fn receive(&mut self) -> Result<WatchResponse, Error> {
        loop {
            let Some(stream) = &mut self.stream else {
                self.open().await?;
                continue;
            };
            let result = stream.responses.message().await;
            let link = stream.link.clone();
            match result {
                Ok(Some(response)) if self.needs_login(&response) => {
                    self.client.links.fail_over(&link);
                    self.stream = None;
                    sleep(RETRY_PAUSE).await;
                }
                Ok(Some(response)) => {
                    self.update_revisions(&response);
                    if response.canceled || !response.created {
                        return Ok(response);
                    }
                }
                Ok(None) => self.stream = None,
                Err(status) => {
                    self.stream = None;
                    let error = self.client.links.fail(&link, status);
                    if !error.fails_over {
                        return Err(error);
                    }
                }
            }
        }
    }

    /// Whether a watcher was refused because the token of an old connection has expired.
    fn needs_login(&self, response: &WatchResponse) -> bool {
        let settings = self.client.settings();
        let has_password = settings.token.is_empty() && !settings.user.is_empty();
        has_password
            && response.canceled
            && Error::of_cancel_reason(&response.cancel_reason).reason == Some(Reason::InvalidToken)
    }

    async fn open(&mut self) -> Result<(), Error> {
        let watches = &self.watches;
        let limit = self.client.settings().receive_limit();
        let rpc = |connection| open_stream(connection, watches, limit);
        let result = self.client.call_on_link(rpc, CallKind::Repeatable).await;
        match result {
            Ok(((sender, responses), link)) => {
                self.stream = Some(Stream { sender, responses, link });
            }
            // Watchers run until they are stopped, so they also wait for a server.
            Err(error) if error.fails_over => {
                self.client.settings().notify(Notice::WatchRetry(&error));
                sleep(RETRY_PAUSE).await;
            }
            Err(error) => return Err(error),
        }
        if std::mem::take(&mut self.wants_progress) {
            self.request_progress();
        }
        Ok(())
    }

    /// Sets the revisions from which a new stream must resume.
    fn update_revisions(&mut self, response: &WatchResponse) {
        if response.canceled {
            self.watches.remove(&response.watch_id);
            return;
        }
        let revision = response.header.map_or(0, |header| header.revision);
        let last = response.events.last().and_then(|event| event.kv.as_ref());
        for (id, watch) in &mut self.watches {
            // A requested progress notification applies to all watchers.
            if *id == response.watch_id || response.watch_id < 0 {
                match last {
                    Some(kv) => watch.start_revision = kv.mod_revision + 1,
                    None if response.created && watch.start_revision > 0 => {}
                    None => watch.start_revision = revision + 1,
                }
            }
        }
    }
}

/// Opens a stream with these watchers. `limit` is the maximum length of a response, in bytes.
async fn open_stream(
    connection: Connection,
    watches: &BTreeMap<i64, WatchCreateRequest>,
    limit: usize,
) -> Result<Response<(Sender, Streaming<WatchResponse>)>, Status> {
    let (sender, requests) = mpsc::unbounded_channel();
    for request in watches.values() {
        let request_union = Some(RequestUnion::CreateRequest(request.clone()));
        let _ = sender.send(WatchRequest { request_union });
    }
    let mut requests = Request::new(UnboundedReceiverStream::new(requests));
    // Otherwise a member without a leader would keep the stream open and send nothing.
    require_leader(&mut requests);
    let mut client = WatchClient::new(connection).max_decoding_message_size(limit);
    let responses = client.watch(requests).await?;
    Ok(responses.map(|responses| (sender, responses)))
}
