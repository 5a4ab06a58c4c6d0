use std::ffi::OsString;
use std::path::PathBuf;
use std::time::Duration;

use bytes::Bytes;
use prost::Message as _;
use quorate_client::cli::failure::Failure;
use quorate_client::cli::flags::with_password;
use quorate_client::cli::progress::Progress;
use quorate_client::{Client, Error, Reason, Settings, Watcher};
use quorate_proto::etcdserverpb::request_op::Request;
use quorate_proto::etcdserverpb::{
    DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest, WatchCreateRequest,
};
use quorate_proto::mvccpb::KeyValue;
use quorate_proto::mvccpb::event::EventType;
use tokio::time::{Instant, interval_at};

use super::watch::COMPACTED;
use crate::arguments::{bytes, open_range, required};
use crate::context::Context;

/// Maximum keys per read.
const PAGE_KEYS: i64 = 1000;
/// Bytes per write, well below the server's limit.
const MAX_BATCH_BYTES: usize = 1 << 20;
const REPORT_INTERVAL: Duration = Duration::from_secs(30);

/// Copy keys to another cluster, then replicate all changes.
///
/// Changes from the same revision are written together. Leases are not copied, and other keys at
/// the destination are left alone. Prints a running total of changes every 30 seconds.
#[derive(clap::Args)]
pub(crate) struct MakeMirror {
    /// Client URL of the destination cluster.
    destination: Option<String>,
    /// Copy only this prefix.
    #[arg(long, default_value = "", hide_default_value = true)]
    prefix: OsString,
    /// Replace the prefix with this one.
    #[arg(long)]
    dest_prefix: Option<OsString>,
    /// Remove the prefix at the destination.
    #[arg(long)]
    no_dest_prefix: bool,
    /// Revision to start replicating from.
    ///
    /// A revision above 1 skips the initial copy.
    #[arg(long, default_value_t = 0)]
    rev: i64,
    /// Writes per transaction (0 = unlimited).
    #[arg(long, default_value_t = 128)]
    max_txn_ops: u32,
    /// User for the destination.
    #[arg(long, default_value = "", hide_default_value = true)]
    dest_user: String,
    /// Password for the destination.
    #[arg(long, default_value = "", hide_default_value = true)]
    dest_password: String,
    /// CA bundle for the destination.
    #[arg(long, value_name = "FILE")]
    dest_cacert: Option<PathBuf>,
    /// Client certificate for the destination.
    #[arg(long, value_name = "FILE")]
    dest_cert: Option<PathBuf>,
    /// Private key for --dest-cert.
    #[arg(long, value_name = "FILE")]
    dest_key: Option<PathBuf>,
    /// Use plaintext if the URL has no scheme.
    #[arg(long, default_value = "true", action = clap::ArgAction::SetTrue)]
    dest_insecure_transport: bool,
}

/// The destination, and pending writes.
struct Mirror {
    client: Client,
    /// Length of the prefix to remove, and its replacement.
    old_prefix_bytes: usize,
    new_prefix: Bytes,
    max_ops: usize,
    ops: Vec<RequestOp>,
    bytes: usize,
    written: u64,
    progress: Progress,
}

impl MakeMirror {
    pub(super) async fn run(self, Context { client, print }: &Context) -> Result<(), Failure> {
        let (key, range_end) = open_range(bytes(&self.prefix), true);
        let range = RangeRequest { range_end: range_end.clone(), ..RangeRequest::of(key.clone()) };
        let rev = self.rev;
        let mut mirror = self.mirror(client.settings())?;
        let start_revision = match rev {
            ..=1 => mirror.copy(client, range).await? + 1,
            revision => revision,
        };
        let mut watcher = Watcher::new(client);
        watcher.add(WatchCreateRequest { key, range_end, start_revision, ..Default::default() });
        let mut report = interval_at(Instant::now() + REPORT_INTERVAL, REPORT_INTERVAL);
        loop {
            let response = tokio::select! {
                response = watcher.next() => response?,
                _ = report.tick() => {
                    print.line(mirror.written)?;
                    continue;
                }
            };
            if response.canceled {
                return Err(Failure::error(match response.compact_revision {
                    0 => response.cancel_reason,
                    _ => format!("{COMPACTED}; restart make-mirror without --rev"),
                }));
            }
            let mut revision = 0;
            for event in response.events {
                let is_put = event.r#type() == EventType::Put;
                let kv = event.kv.unwrap_or_default();
                if kv.mod_revision != revision {
                    mirror.flush().await?;
                    revision = kv.mod_revision;
                }
                mirror.add(kv, is_put).await?;
            }
            mirror.flush().await?;
        }
    }

    fn mirror(self, source: &Settings) -> Result<Mirror, Failure> {
        let destination = required(self.destination, "make-mirror takes one destination argument")?;
        let dest_prefix = self.dest_prefix.filter(|text| !text.is_empty());
        let new_prefix = match (dest_prefix, self.no_dest_prefix) {
            (Some(_), true) => {
                let text = "`--dest-prefix` and `--no-dest-prefix` cannot be set at the same time, \
                            choose one";
                return Err(Failure::arguments(text));
            }
            (Some(prefix), false) => bytes(&prefix),
            (None, true) => Bytes::new(),
            (None, false) => bytes(&self.prefix),
        };
        let settings = Settings {
            endpoints: destination.split(',').map(str::to_owned).collect(),
            server_name: None,
            token: String::new(),
            user: self.dest_user,
            password: self.dest_password,
            cacert: self.dest_cacert,
            cert: self.dest_cert,
            key: self.dest_key,
            tls_by_default: !self.dest_insecure_transport,
            ..source.clone()
        };
        Ok(Mirror {
            client: Client::new(with_password(settings)?)?,
            old_prefix_bytes: self.prefix.len(),
            new_prefix,
            max_ops: self.max_txn_ops as usize,
            ops: Vec::new(),
            bytes: 0,
            written: 0,
            progress: Progress::new("copying"),
        })
    }
}

/// Whether a page with fewer keys may succeed: large values can exceed the command timeout, the
/// server's limit for a response, or `--max-recv-bytes`.
fn may_be_too_large(error: &Error) -> bool {
    let was_sent = error.code().is_some();
    was_sent && error.is_temporary()
        || matches!(error.reason(), Some(Reason::ResponseTooLarge | Reason::TooMuchWork))
}

impl Mirror {
    /// Copies all keys of a range at one revision, and returns it.
    async fn copy(&mut self, source: &Client, range: RangeRequest) -> Result<i64, Failure> {
        let mut request = RangeRequest { limit: PAGE_KEYS, ..range };
        loop {
            let page = match source.read(request.clone()).await {
                Ok(page) => page,
                Err(error) if request.limit > 1 && may_be_too_large(&error) => {
                    request.limit = (request.limit / 10).max(1);
                    continue;
                }
                Err(error) => return Err(error.into()),
            };
            if page.encoded_len() < MAX_BATCH_BYTES / 2 {
                request.limit = PAGE_KEYS.min(request.limit * 2);
            }
            if request.revision == 0 {
                request.revision = page.header.map_or(0, |header| header.revision);
            }
            if let Some(last) = page.kvs.last() {
                request.key = [&last.key[..], b"\0"].concat().into();
            }
            for kv in page.kvs {
                self.add(kv, true).await?;
            }
            if !page.more {
                self.flush().await?;
                return Ok(request.revision);
            }
        }
    }

    /// Adds a change, after flushing if the batch is full.
    async fn add(&mut self, kv: KeyValue, is_put: bool) -> Result<(), Failure> {
        let suffix = &kv.key[self.old_prefix_bytes..];
        let key: Bytes = [&self.new_prefix[..], suffix].concat().into();
        let size = key.len() + kv.value.len();
        if self.ops.len() == self.max_ops || self.bytes + size > MAX_BATCH_BYTES {
            self.flush().await?;
        }
        self.bytes += size;
        let request = if is_put {
            Request::RequestPut(PutRequest::of(key, kv.value, 0))
        } else {
            Request::RequestDeleteRange(DeleteRangeRequest::of(key))
        };
        self.ops.push(RequestOp { request: Some(request) });
        Ok(())
    }

    /// Writes the batch. It may safely be written twice: there is no other writer.
    async fn flush(&mut self) -> Result<(), Failure> {
        if self.ops.is_empty() {
            return Ok(());
        }
        self.written += self.ops.len() as u64;
        self.bytes = 0;
        let request =
            TxnRequest { success: std::mem::take(&mut self.ops), ..TxnRequest::default() };
        self.client.read(request).await?;
        self.progress.update(|| format!("{} changes written", self.written));
        Ok(())
    }
}
