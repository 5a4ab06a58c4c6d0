use std::collections::BTreeMap;
use std::ffi::OsString;

use quorate_client::Watcher;
use quorate_client::cli::failure::Failure;
use quorate_client::cli::note;
use quorate_client::cli::time::{MOMENT, optional_moment};
use quorate_proto::etcdserverpb::{WatchCreateRequest, WatchResponse};
use quorate_proto::inspect::Moment;
use quorate_proto::mvccpb::Event;
use quorate_proto::mvccpb::event::EventType;

use super::get::resolve;
use super::words;
use crate::arguments::{THIRD_KEY, bytes, open_range};
use crate::context::Context;
use crate::input;
use crate::message::{json, quoted, string};
use crate::print::{Format, Printer, Text};

const CANCELED: &str = "watch is canceled by the server";
pub(super) const COMPACTED: &str = "etcdserver: mvcc: required revision has been compacted";

/// Watch a key, range or prefix for changes.
///
/// A command after `--` runs for each change, with the details (quoted) in ETCD_WATCH_REVISION,
/// ETCD_WATCH_EVENT_TYPE, ETCD_WATCH_KEY and ETCD_WATCH_VALUE.
#[derive(clap::Args)]
pub(crate) struct Watch {
    /// Key, optionally followed by a range end (exclusive).
    ///
    /// Can also be set with ETCDCTL_WATCH_KEY and ETCDCTL_WATCH_RANGE_END.
    #[arg(value_name = "KEY")]
    keys: Vec<OsString>,
    /// Match all keys that start with KEY.
    #[arg(long)]
    prefix: bool,
    /// Revision or time to start from (0 = now).
    ///
    /// 5m means five minutes ago.
    #[arg(long, default_value = "0", value_name = MOMENT, value_parser = optional_moment)]
    rev: Moment,
    /// Also print previous values.
    #[arg(long)]
    prev_kv: bool,
    /// Print the revision periodically while idle.
    #[arg(long)]
    progress_notify: bool,
    /// Read `watch` and `progress` commands from standard input.
    #[arg(short, long)]
    interactive: bool,
    /// Command to run for each change.
    #[arg(last = true)]
    command: Vec<OsString>,
}

/// A line of `watch -i`.
#[derive(clap::Subcommand)]
enum Line {
    Watch(Watch),
    Progress,
}

impl Watch {
    pub(super) async fn run(self, context: &Context) -> Result<(), Failure> {
        let mut watcher = Watcher::new(&context.client);
        if self.interactive {
            if self.has_arguments() {
                note!("warning: --interactive ignores these arguments: put them on a `watch` line");
            }
            return interact(context, watcher).await;
        }
        watcher.add(self.request(context).await?);
        loop {
            let response = match watcher.next().await.map_err(Failure::from) {
                Ok(response) => response,
                Err(failure) if failure.is_connection() => return Err(failure),
                Err(failure) => {
                    note!("watch was canceled ({})", failure.text);
                    return Err(Failure::interrupted(CANCELED));
                }
            };
            show(context.print, &response)?;
            if response.canceled {
                return Err(Failure::interrupted(CANCELED));
            }
            run_for_each(&self.command, &response)?;
        }
    }

    fn has_arguments(&self) -> bool {
        let Self { keys, prefix, rev, prev_kv, progress_notify, interactive: _, command } = self;
        let has_flags = *prefix || *prev_kv || *progress_notify || *rev != Moment::default();
        has_flags || !keys.is_empty() || !command.is_empty()
    }

    async fn request(&self, context: &Context) -> Result<WatchCreateRequest, Failure> {
        let variable = |name| std::env::var_os(name).filter(|value| !value.is_empty());
        let key = variable("ETCDCTL_WATCH_KEY");
        let end = variable("ETCDCTL_WATCH_RANGE_END");
        if key.is_some() && !self.keys.is_empty() {
            let text = "bad number of arguments (found conflicting environment key)";
            return Err(Failure::arguments(text));
        }
        if key.is_none()
            && let Some(end) = &end
        {
            let text =
                format!("ETCDCTL_WATCH_KEY is empty but got ETCDCTL_WATCH_RANGE_END={end:?}");
            return Err(Failure::arguments(text));
        }
        let keys: Vec<_> = self.keys.iter().chain(&key).chain(&end).collect();
        let (key, range_end) = match &keys[..] {
            [] => return Err(Failure::arguments("bad number of arguments")),
            [key] if self.prefix => open_range(bytes(key), true),
            [_, _, ..] if self.prefix => {
                let text = "`range_end` and `--prefix` are mutually exclusive";
                return Err(Failure::arguments(text));
            }
            [key] => (bytes(key), bytes::Bytes::new()),
            [key, end] => (bytes(key), bytes(end)),
            [_, _, _, ..] => return Err(Failure::arguments(THIRD_KEY)),
        };
        let revision = resolve(context, &key, &range_end, self.rev).await?;
        Ok(WatchCreateRequest {
            key,
            range_end,
            // The revision of a time was written before that time.
            start_revision: revision + i64::from(self.rev.time > 0),
            prev_kv: self.prev_kv,
            progress_notify: self.progress_notify,
            ..WatchCreateRequest::default()
        })
    }
}

async fn interact(context: &Context, mut watcher: Watcher) -> Result<(), Failure> {
    let mut lines = input::lines();
    let mut commands = BTreeMap::new();
    loop {
        tokio::select! {
            line = lines.recv() => {
                let Some(line) = line else {
                    return Err(Failure::input("error reading watch request line: EOF"));
                };
                match parse(context, line?.trim_ascii_end()).await {
                    Ok(Some((request, command))) => {
                        commands.insert(watcher.add(request), command);
                    }
                    Ok(None) => watcher.request_progress(),
                    Err(Failure { text, .. }) => note!("{text}"),
                }
            }
            response = watcher.next(), if !commands.is_empty() => {
                let response = response?;
                show(context.print, &response)?;
                if response.canceled {
                    commands.remove(&response.watch_id);
                }
                let command = commands.get(&response.watch_id);
                run_for_each(command.map_or(&[], Vec::as_slice), &response)?;
            }
        }
    }
}

/// Parses a line of `watch -i` to a request and the command for its events; `None` for `progress`.
async fn parse(
    context: &Context,
    bytes: &[u8],
) -> Result<Option<(WatchCreateRequest, Vec<OsString>)>, Failure> {
    let line = String::from_utf8_lossy(bytes);
    let invalid = |reason: &str| Failure::input(format!("Invalid command {line} ({reason})"));
    match line.to_ascii_lowercase().split_whitespace().next() {
        Some("watch" | "progress") => {}
        Some(_) => return Err(invalid("only support watch")),
        None => {
            let text = format!("Invalid command: {line} (watch and progress supported)");
            return Err(Failure::input(text));
        }
    }
    match words::command(bytes).map_err(|failure| invalid(&failure.text))? {
        Line::Progress => Ok(None),
        Line::Watch(watch) => match watch.request(context).await {
            Ok(request) => Ok(Some((request, watch.command))),
            Err(_) if line.trim() == "watch" => Err(invalid("command type or key is not provided")),
            Err(failure) => Err(invalid(&failure.text)),
        },
    }
}

fn show(print: Printer, response: &WatchResponse) -> Result<(), Failure> {
    if response.canceled {
        let reason = match response.compact_revision {
            0 => &response.cancel_reason,
            _ => COMPACTED,
        };
        note!("watch was canceled ({reason})");
    }
    let header = response.header.unwrap_or_default();
    if response.events.is_empty() && !response.canceled {
        print.line(format_args!("progress notify: {}", header.revision))?;
    }
    let events = response.events.iter();
    match print.format {
        Format::Json => {
            let events = if response.events.is_empty() {
                "null".to_owned()
            } else {
                format!("[{}]", events.map(json).collect::<Vec<_>>().join(","))
            };
            print.line(format_args!(
                concat!(
                    r#"{{"Header":{},"Events":{},"CompactRevision":{},"Canceled":{},"#,
                    r#""Created":false,"CancelReason":{}}}"#
                ),
                json(&header),
                events,
                response.compact_revision,
                response.canceled,
                string(&response.cancel_reason),
            ))
        }
        Format::Fields => {
            let events: String = events.map(|event| print.fields(event)).collect();
            print.bytes((print.fields(&header) + &events).as_bytes())
        }
        Format::Simple | Format::Table | Format::Protobuf => {
            // The watch id is internal.
            let response = WatchResponse {
                watch_id: 0,
                created: false,
                cancel_reason: String::new(),
                ..response.clone()
            };
            print.response(&response, |out| events.for_each(|event| simple(out, event)))
        }
    }
}

fn simple(out: &mut Text, event: &Event) {
    out.line(event.r#type().as_str_name());
    let pairs = event.prev_kv.iter().chain(&event.kv);
    pairs.for_each(|pair| out.pair(pair));
}

/// Runs the command for each event, and waits for it.
fn run_for_each(command: &[OsString], response: &WatchResponse) -> Result<(), Failure> {
    let Some((program, arguments)) = command.split_first() else {
        return Ok(());
    };
    let revision = response.header.map_or(0, |header| header.revision);
    for event in &response.events {
        let kv = event.kv.clone().unwrap_or_default();
        let is_put = event.r#type() == EventType::Put;
        let kind = if is_put { "\"PUT\"" } else { "\"DELETE\"" };
        let status = std::process::Command::new(program)
            .args(arguments)
            .env("ETCD_WATCH_REVISION", revision.to_string())
            .env("ETCD_WATCH_EVENT_TYPE", kind)
            .env("ETCD_WATCH_KEY", quoted(&kv.key))
            .env("ETCD_WATCH_VALUE", quoted(&kv.value))
            .status();
        let error = match status {
            Ok(status) if status.success() => continue,
            Ok(status) => match status.code() {
                Some(code) => format!("exit status {code}"),
                None => status.to_string(),
            },
            Err(error) => error.to_string(),
        };
        let words: Vec<_> = command.iter().map(|word| quoted(&bytes(word))).collect();
        note!("command [{}] error ({error})", words.join(" "));
        return Err(Failure::exit(1));
    }
    Ok(())
}
