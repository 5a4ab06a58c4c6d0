use bytes::Bytes;
use quorate_client::Reason;
use quorate_client::cli::failure::Failure;
use quorate_client::cli::time::{MOMENT, optional_moment};
use quorate_history::{Moment, read_range};
use quorate_proto::etcdserverpb::kv_client::KvClient;
use quorate_proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use quorate_proto::etcdserverpb::{RangeRequest, RangeResponse};
use quorate_proto::inspect::{self, RangeAtRequest, RangeAtResponse};

use crate::arguments::{Keys, is_serializable};
use crate::context::{Context, is_etcdctl};
use crate::from_backup::{self, Backup, FromBackup, failed};
use crate::print::{Format, Text};

/// Read a key or a range of keys.
#[derive(clap::Args)]
pub(crate) struct Get {
    #[command(flatten)]
    keys: Keys,
    /// Linearizable (l) or serializable (s).
    ///
    /// A serializable read is served by one member and may be stale.
    #[arg(long, default_value = "l", value_name = "l|s")]
    consistency: String,
    /// Sort order: ASCEND or DESCEND.
    #[arg(long, default_value = "", hide_default_value = true)]
    order: String,
    /// Sort by CREATE, KEY, MODIFY, VALUE or VERSION.
    #[arg(long, default_value = "", hide_default_value = true)]
    sort_by: String,
    /// Maximum number of keys (0 = all).
    #[arg(long, default_value_t = 0)]
    limit: i64,
    /// Read at this revision or time (0 = latest).
    ///
    /// 5m means five minutes ago. If you are root, compacted history is read from the cluster's
    /// continuous backup.
    #[arg(long, default_value = "0", value_name = MOMENT, value_parser = optional_moment)]
    pub(super) rev: inspect::Moment,
    /// Print only keys.
    #[arg(long)]
    keys_only: bool,
    /// Print only the count.
    #[arg(long)]
    count_only: bool,
    /// Print only values (simple format only).
    #[arg(long)]
    print_value_only: bool,
    /// Minimum create revision.
    #[arg(long, default_value_t = 0)]
    min_create_rev: i64,
    /// Maximum create revision.
    #[arg(long, default_value_t = 0)]
    max_create_rev: i64,
    /// Minimum modification revision.
    #[arg(long, default_value_t = 0)]
    min_mod_rev: i64,
    /// Maximum modification revision.
    #[arg(long, default_value_t = 0)]
    max_mod_rev: i64,
    /// Stream the result in chunks.
    ///
    /// The simple format prints each chunk as it arrives, which bounds memory usage.
    #[arg(long)]
    stream: bool,
    #[command(flatten)]
    pub(super) backup: FromBackup,
}

impl Get {
    pub(super) async fn run(self, context: &Context) -> Result<(), Failure> {
        let Context { client, print } = context;
        let mut request = self.request()?;
        if self.print_value_only && print.format != Format::Simple {
            return Err(Failure::arguments("print-value-only is only for `--write-out=simple`"));
        }
        let show = |response: &RangeResponse| {
            print.response(response, |out| {
                if self.count_only {
                    out.line(response.count);
                } else if self.print_value_only {
                    response.kvs.iter().for_each(|kv| out.value(kv));
                } else {
                    simple(out, response);
                }
            })
        };
        if let Some(location) = self.backup.location() {
            let read = move |backup: &Backup| read_backup(backup, request, self.rev);
            return show(&from_backup::read(location, [None, Some(self.rev)], read).await?);
        }
        if self.rev.time > 0 {
            let past = range_at(context, request.clone(), self.rev).await?;
            if let Some(response) = past.range {
                return show(&response);
            }
            request.revision = past.revision;
        }
        if self.stream {
            return self.read_stream(context, &request, show).await;
        }
        match client.read(request.clone()).await.map_err(Failure::from) {
            // Scripts for etcdctl expect its error.
            Err(failure) if failure.reason == Some(Reason::Compacted) && !is_etcdctl() => {
                show(&read_compacted(context, request, failure).await?)
            }
            result => show(&result?),
        }
    }

    async fn read_stream(
        &self,
        context: &Context,
        request: &RangeRequest,
        show: impl Fn(&RangeResponse) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        let Context { client, print } = context;
        client.check_length(request)?;
        let rpc = async |connection| {
            let kv = KvClient::new(connection);
            let mut kv = kv.max_decoding_message_size(client.settings().receive_limit());
            kv.range_stream(request.clone()).await
        };
        let mut responses = client.call(rpc, true).await?;
        // The other formats start with the header, which arrives last.
        let is_incremental = print.format == Format::Simple && !self.count_only;
        let mut merged = RangeResponse::default();
        while let Some(response) = responses.message().await? {
            let piece = response.range_response.unwrap_or_default();
            if is_incremental {
                show(&piece)?;
                continue;
            }
            merged.header = piece.header.or(merged.header);
            merged.kvs.extend(piece.kvs);
            merged.more |= piece.more;
            merged.count = merged.count.max(piece.count);
        }
        show(&merged)
    }

    pub(super) fn request(&self) -> Result<RangeRequest, Failure> {
        let (key, range_end) = self.keys.range("get")?;
        if self.keys_only && self.count_only {
            return Err(Failure::arguments(
                "`--keys-only` and `--count-only` cannot be set at the same time, choose one",
            ));
        }
        let serializable = is_serializable(&self.consistency)?;
        let unknown = |option, value, choices| {
            Failure::feature(format!("bad sort {option} {value}: expected {choices}"))
        };
        let sort_order = match &self.order.to_uppercase()[..] {
            "" => SortOrder::None,
            "ASCEND" => SortOrder::Ascend,
            "DESCEND" => SortOrder::Descend,
            _ => return Err(unknown("order", &self.order, "ASCEND or DESCEND")),
        };
        let sort_target = match &self.sort_by.to_uppercase()[..] {
            "" | "KEY" => SortTarget::Key,
            "CREATE" => SortTarget::Create,
            "MODIFY" => SortTarget::Mod,
            "VALUE" => SortTarget::Value,
            "VERSION" => SortTarget::Version,
            _ => {
                return Err(unknown(
                    "target",
                    &self.sort_by,
                    "CREATE, KEY, MODIFY, VALUE or VERSION",
                ));
            }
        };
        let (min_create_revision, max_create_revision) =
            bounds("Create", self.min_create_rev, self.max_create_rev)?;
        let (min_mod_revision, max_mod_revision) =
            bounds("Mod", self.min_mod_rev, self.max_mod_rev)?;
        Ok(RangeRequest {
            key,
            range_end,
            limit: self.limit,
            revision: self.rev.revision.max(0),
            sort_order: sort_order.into(),
            sort_target: sort_target.into(),
            serializable,
            keys_only: self.keys_only,
            count_only: self.count_only,
            min_mod_revision,
            max_mod_revision,
            min_create_revision,
            max_create_revision,
        })
    }
}

fn read_backup(
    backup: &Backup,
    request: RangeRequest,
    at: inspect::Moment,
) -> Result<RangeResponse, Failure> {
    backup.at(Moment::from_wire(Some(at)), |source, revision| {
        read_range(source, revision, request, usize::MAX).map_err(failed)
    })
}

/// Has a member resolve a moment, and read the range from its backup if that is compacted.
async fn range_at(
    context: &Context,
    range: RangeRequest,
    at: inspect::Moment,
) -> Result<RangeAtResponse, Failure> {
    let request = RangeAtRequest {
        range: Some(range),
        at: Some(at),
        with_backup: true,
        ..Default::default()
    };
    context.for_backup_search().await?.inspect(request).await
}

/// Reads a range that has failed with `compacted` from the member's backup.
async fn read_compacted(
    context: &Context,
    range: RangeRequest,
    compacted: Failure,
) -> Result<RangeResponse, Failure> {
    let at = inspect::Moment { revision: range.revision, time: 0 };
    match range_at(context, range, at).await {
        Ok(past) => past.range.ok_or(compacted),
        // There is no backup for this user, or the server is etcd.
        Err(failure)
            if matches!(failure.reason, Some(Reason::Compacted | Reason::UnknownMethod)) =>
        {
            Err(compacted)
        }
        Err(failure) => Err(compacted.with_details([failure.text])),
    }
}

/// Returns the number in `at`, or the revision at the time in `at`, which must not be compacted.
pub(super) async fn resolve(
    context: &Context,
    key: &Bytes,
    range_end: &Bytes,
    at: inspect::Moment,
) -> Result<i64, Failure> {
    if at.time == 0 {
        return Ok(at.revision);
    }
    let range = RangeRequest { range_end: range_end.clone(), ..RangeRequest::of(key.clone()) };
    let request = RangeAtRequest { range: Some(range), at: Some(at), ..Default::default() };
    Ok(context.inspect(request).await?.revision)
}

/// Checks the bounds of a revision filter. A negative one is no bound, like 0.
fn bounds(name: &str, min: i64, max: i64) -> Result<(i64, i64), Failure> {
    if max > 0 && min > max {
        return Err(Failure::feature(format!("getMin{name}Rev(={min}) > getMax{name}Rev(={max})")));
    }
    Ok((min.max(0), max.max(0)))
}

/// Prints keys and values on separate lines.
pub(super) fn simple(out: &mut Text, response: &RangeResponse) {
    response.kvs.iter().for_each(|pair| out.pair(pair));
}

/// Prints a response with the keys and values that it has.
pub(super) fn show(context: &Context, response: &RangeResponse) -> Result<(), Failure> {
    context.print.response(response, |out| simple(out, response))
}
