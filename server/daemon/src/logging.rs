//! The server's log: one line per message, in etcd's format.
//!
//! Code logs with `tracing`'s macros, with etcd's field names where etcd has one:
//! `info!("data-dir" = %path, "opened")`. This module defines the format of lines, and writes them
//! to the outputs.
//!
//! Each output has a queue and a writer thread, since writing to an unread pipe blocks.
//! `tracing-appender` has such queues too, but does not count the lines that a write error lost,
//! and can only be flushed by closing it.
//!
//! LOGLINE-1: each line is written whole, with one write to each output.
//! LOGLINE-2: an output that fails or blocks loses lines; it never blocks or stops the server. Once
//!           it accepts lines again, a line there gives the number of lost ones.
//! LOGLINE-3: the URLs in a library's message are redacted. Our own messages keep keys and names as
//!           they are, and redact a URL where they format it (REDACT-1).
//! LOGLINE-4: a line has no control characters, except the tabs between columns.

mod file;

use std::backtrace::{Backtrace, BacktraceStatus};
use std::fmt::{self, Write as _};
use std::io::{self, Write};
use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::mpsc::{Receiver, Sender, SyncSender, TrySendError, channel, sync_channel};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant, SystemTime};

use tracing::field::{Field, Visit};
use tracing::level_filters::LevelFilter;
use tracing::{Event, Level, Metadata, Subscriber};
use tracing_subscriber::layer::{Context, Layer, SubscriberExt};
use tracing_subscriber::registry::Registry;
use tracing_subscriber::reload;

use self::file::LogFile;
use crate::config::{Config, LogFormat, LogOutput};
use quorate_node::metrics::LOST_LOG_LINES;
use quorate_proto::text::escape;
use quorate_proto::time::{rfc3339, unix_ms};

/// Maximum number of lines that wait for each output.
const MAX_WAITING: usize = 4_096;
/// Timeout for writing the last lines to an output when the process exits.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(1);

/// Changes the level while the server runs.
type LevelHandle = reload::Handle<LevelFilter, Registry>;

/// Why the log could not be set up.
#[derive(Debug, thiserror::Error)]
pub enum LoggingError {
    /// A file of `--log-outputs` cannot be opened. Name another, or make it writable.
    #[error("cannot open the log file {}: {source}", path.display())]
    Open {
        /// Its path, as configured.
        path: PathBuf,
        /// The system's error.
        source: io::Error,
    },
    /// The process has a log already.
    #[error("logging was initialized twice")]
    Twice,
}

/// The log of this process once it is set up.
static LOG: OnceLock<Log> = OnceLock::new();

struct Log {
    level: LevelHandle,
    queues: Vec<Queue>,
}

/// Changes the log level. Does nothing before [`init`].
pub fn set_level(level: Level) {
    if let Some(log) = LOG.get() {
        // This fails only after the subscriber is gone, when nothing logs any more.
        let _ = log.level.reload(LevelFilter::from_level(level));
    }
}

/// Flushes the log before the process exits, without waiting for a blocked output. Also call it
/// before the last line is logged, so that a full queue has room for that line.
pub fn flush() {
    if let Some(log) = LOG.get() {
        log.queues.iter().for_each(|queue| queue.flush(FLUSH_TIMEOUT));
    }
}

/// Sets up the log of this process.
///
/// # Errors
/// [`LoggingError::Open`] for a file, [`LoggingError::Twice`] at the second call.
pub fn init(config: &Config) -> Result<(), LoggingError> {
    let outputs = config.log_outputs.iter().map(open);
    let queues = outputs.map(|output| Ok(Queue::of(output?, config.log_format)));
    let queues = queues.collect::<Result<Vec<_>, _>>()?;
    let (subscriber, handle) = subscriber(config, queues.clone());
    tracing::subscriber::set_global_default(subscriber).map_err(|_| LoggingError::Twice)?;
    LOG.set(Log { level: handle, queues }).map_err(|_| LoggingError::Twice)?;
    // The default hook writes to standard error, which may block.
    std::panic::set_hook(Box::new(|panic| {
        let backtrace = Backtrace::capture();
        let backtrace = (backtrace.status() == BacktraceStatus::Captured).then_some(backtrace);
        flush();
        // A library may have panicked.
        let message = quorate_net::redact(&panic.to_string()).into_owned();
        tracing::error!(backtrace = backtrace.map(tracing::field::display), "{message}");
        flush();
    }));
    Ok(())
}

type Output = Box<dyn Write + Send>;

fn open(output: &LogOutput) -> Result<Output, LoggingError> {
    Ok(match output {
        LogOutput::Stderr => Box::new(io::stderr()),
        LogOutput::Stdout => Box::new(io::stdout()),
        LogOutput::File(path) => {
            let file = LogFile::open(path);
            Box::new(file.map_err(|source| LoggingError::Open { path: path.clone(), source })?)
        }
    })
}

/// The queue of lines for an output.
#[derive(Clone)]
struct Queue {
    waiting: SyncSender<Waiting>,
    state: Arc<OutputState>,
}

#[derive(Default)]
struct OutputState {
    /// Lost lines that the output has not reported yet.
    lost_lines: AtomicU64,
    /// Number of items that the writer has taken from the queue.
    progress: AtomicU64,
    /// One more than `progress` at the start of the last flush that timed out; 0 if none has.
    blocked_before: AtomicU64,
}

impl OutputState {
    fn count_lost_line(&self) {
        self.lost_lines.fetch_add(1, Relaxed);
        LOST_LOG_LINES.fetch_add(1, Relaxed);
    }
}

enum Waiting {
    Line(Arc<str>),
    /// Answered once all earlier lines are written.
    Flush(Sender<()>),
}

impl Queue {
    fn of(output: Output, format: LogFormat) -> Self {
        let (waiting, lines) = sync_channel(MAX_WAITING);
        let state = Arc::<OutputState>::default();
        let queue = Self { waiting, state: state.clone() };
        std::thread::spawn(move || write_lines(output, &lines, &state, format));
        queue
    }

    fn push(&self, line: &Arc<str>) {
        if self.waiting.try_send(Waiting::Line(line.clone())).is_err() {
            self.state.count_lost_line();
        }
    }

    /// Waits for the queued lines, for at most `timeout`. Does not wait again for an output that is
    /// still blocked, or each panic in a handler would stall its thread.
    fn flush(&self, timeout: Duration) {
        let next_item = self.state.progress.load(Relaxed) + 1;
        if self.state.blocked_before.load(Relaxed) == next_item {
            return;
        }
        let began = Instant::now();
        let (written, all_written) = channel();
        let mut request = Waiting::Flush(written);
        // Poll, because a bounded std channel has no send with a timeout.
        while let Err(TrySendError::Full(returned)) = self.waiting.try_send(request) {
            if began.elapsed() >= timeout {
                break;
            }
            request = returned;
            std::thread::sleep(Duration::from_millis(1));
        }
        let remaining = timeout.saturating_sub(began.elapsed());
        if all_written.recv_timeout(remaining).is_err() {
            self.state.blocked_before.store(next_item, Relaxed);
        }
    }
}

fn write_lines(
    mut output: Output,
    lines: &Receiver<Waiting>,
    state: &OutputState,
    format: LogFormat,
) {
    let mut write = |line: &str| output.write_all(line.as_bytes()).and_then(|()| output.flush());
    for waiting in lines {
        state.progress.fetch_add(1, Relaxed);
        let count = state.lost_lines.load(Relaxed);
        if count > 0 && write(&lost_lines(format, count)).is_ok() {
            // Subtract instead of resetting: more lines may have been dropped during the write.
            state.lost_lines.fetch_sub(count, Relaxed);
        }
        match waiting {
            Waiting::Line(line) => {
                if write(&line).is_err() {
                    state.count_lost_line();
                }
            }
            Waiting::Flush(written) => {
                let _ = written.send(());
            }
        }
    }
}

fn lost_lines(format: LogFormat, count: u64) -> String {
    let fields = Fields {
        message: "log lines were dropped: this output was blocked".to_owned(),
        json: format!(",\"lines\":{count}"),
        is_from_library: false,
    };
    let caller = concat!("quorate_daemon/logging.rs:", line!());
    written(format, SystemTime::now(), "warn", caller, &fields)
}

fn subscriber(
    config: &Config,
    outputs: Vec<Queue>,
) -> (impl Subscriber + Send + Sync + use<>, LevelHandle) {
    let (level, handle) = reload::Layer::new(LevelFilter::from_level(config.log_level));
    let lines = Lines { format: config.log_format, outputs };
    (Registry::default().with(level).with(lines), handle)
}

/// Writes each message as a line.
struct Lines {
    format: LogFormat,
    outputs: Vec<Queue>,
}

impl<S: Subscriber> Layer<S> for Lines {
    /// Hides messages of libraries below the level of warnings: h2 alone would flood the log.
    fn enabled(&self, metadata: &Metadata<'_>, _: Context<'_, S>) -> bool {
        !is_from_library(metadata) || *metadata.level() <= Level::WARN
    }

    fn on_event(&self, event: &Event<'_>, _: Context<'_, S>) {
        let line = line(self.format, SystemTime::now(), event).into();
        self.outputs.iter().for_each(|output| output.push(&line));
    }
}

fn is_from_library(metadata: &Metadata<'_>) -> bool {
    !metadata.target().starts_with("quorate")
}

fn line(format: LogFormat, now: SystemTime, event: &Event<'_>) -> String {
    let metadata = event.metadata();
    let mut fields = Fields { is_from_library: is_from_library(metadata), ..Fields::default() };
    event.record(&mut fields);
    let level = match *metadata.level() {
        Level::ERROR => "error",
        Level::WARN => "warn",
        Level::INFO => "info",
        Level::DEBUG | Level::TRACE => "debug",
    };
    written(format, now, level, &caller(metadata), &fields)
}

fn written(
    format: LogFormat,
    now: SystemTime,
    level: &str,
    caller: &str,
    Fields { message, json, .. }: &Fields,
) -> String {
    let ts = rfc3339(unix_ms(now));
    let json = escape(json);
    match format {
        LogFormat::Json => {
            let caller = serde_json::Value::from(caller);
            let message = escape(serde_json::Value::from(message.as_str()));
            format!(
                "{{\"level\":\"{level}\",\"ts\":\"{ts}\",\"caller\":{caller},\"msg\":{message}{json}}}\n"
            )
        }
        LogFormat::Console => {
            // Tabs separate columns and newlines separate messages.
            let message = escape(message.replace(['\n', '\t'], " "));
            let mut line = format!("{ts}\t{level}\t{caller}\t{message}");
            if let Some(json) = json.strip_prefix(',') {
                write!(line, "\t{{{json}}}").expect("writing to a String does not fail");
            }
            line.push('\n');
            line
        }
    }
}

/// A message's text, and its other fields as `,"name":value`, one after another.
#[derive(Default)]
struct Fields {
    message: String,
    json: String,
    is_from_library: bool,
}

impl Fields {
    fn push(&mut self, field: &Field, value: &dyn fmt::Display) {
        write!(self.json, ",\"{}\":{value}", field.name())
            .expect("writing to a String does not fail");
    }

    fn push_text(&mut self, field: &Field, text: &str) {
        let text = if self.is_from_library { quorate_net::redact(text) } else { text.into() };
        if field.name() == "message" {
            self.message = text.into_owned();
        } else {
            self.push(field, &serde_json::Value::from(text));
        }
    }
}

impl Visit for Fields {
    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        self.push_text(field, &format!("{value:?}"));
    }

    fn record_str(&mut self, field: &Field, value: &str) {
        self.push_text(field, value);
    }

    fn record_bool(&mut self, field: &Field, value: bool) {
        self.push(field, &value);
    }

    fn record_i64(&mut self, field: &Field, value: i64) {
        self.push(field, &value);
    }

    fn record_u64(&mut self, field: &Field, value: u64) {
        self.push(field, &value);
    }

    fn record_f64(&mut self, field: &Field, value: f64) {
        // JSON has no numbers for NaN and infinity.
        if value.is_finite() {
            self.push(field, &value);
        } else {
            self.push_text(field, &value.to_string());
        }
    }
}

/// The source of a message, as `crate/file.rs:line`.
fn caller(metadata: &Metadata<'_>) -> String {
    let krate = metadata.target().split("::").next().unwrap_or_default();
    let file = metadata.file().unwrap_or("unknown");
    let file = file.rsplit_once("/src/").map_or(file, |(_, below)| below);
    format!("{krate}/{file}:{}", metadata.line().unwrap_or(0))
}

#[cfg(test)]
mod tests {
    use std::sync::Mutex;

    use super::*;

    /// An output that can be read back.
    #[derive(Clone, Default)]
    struct Captured(Arc<Mutex<Vec<u8>>>);

    impl Write for Captured {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            assert!(bytes.ends_with(b"\n"), "LOGLINE-1");
            self.0.lock().unwrap().write(bytes)
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    impl Captured {
        /// Removes and returns what was logged.
        fn take(&self) -> String {
            String::from_utf8(std::mem::take(&mut *self.0.lock().unwrap())).unwrap()
        }
    }

    fn log_with(config: &Config, log: impl FnOnce(&LevelHandle)) -> [String; 2] {
        let outputs = [Captured::default(), Captured::default()];
        let queue = |output: &Captured| Queue::of(Box::new(output.clone()), config.log_format);
        let queues: Vec<_> = outputs.iter().map(queue).collect();
        let (subscriber, handle) = subscriber(config, queues.clone());
        tracing::subscriber::with_default(subscriber, || log(&handle));
        queues.iter().for_each(|queue| queue.flush(Duration::MAX));
        outputs.map(|output| output.take())
    }

    #[test]
    fn every_output_gets_json_lines_in_etcds_format() {
        let lines = log_with(&Config::default(), |_| {
            tracing::info!(
                "data-dir" = %"a\"b\n", count = 3, ok = true, ratio = 0.5, list = ?["x"], "ready \u{1}"
            );
        });
        assert_eq!(lines[0], lines[1]);
        let (head, tail) = lines[0].split_once(",\"ts\":\"").unwrap();
        assert_eq!(head, "{\"level\":\"info\"");
        let (ts, tail) = tail.split_once("\",\"caller\":\"quorate_daemon/logging.rs:").unwrap();
        assert_eq!(ts.len(), "2026-11-22T11:00:00.000Z".len());
        let (_, tail) = tail.split_once('"').unwrap();
        assert_eq!(
            tail,
            ",\"msg\":\"ready \\u0001\",\"data-dir\":\"a\\\"b\\n\",\"count\":3,\"ok\":true,\
             \"ratio\":0.5,\"list\":\"[\\\"x\\\"]\"}\n"
        );
    }

    #[test]
    fn logline_3_secrets_in_urls_are_masked() {
        let [line, _] = log_with(&Config::default(), |_| {
            let url = "https://user:hunter2@host/path?signature=hunter2";
            tracing::warn!(target: "reqwest", url, list = ?[url], "cannot reach {url}");
        });
        assert_eq!(line.matches("https://***@host/path?***").count(), 3);
        assert!(!line.contains("hunter2"), "{line}");
    }

    #[test]
    fn logline_4_keys_are_logged_unmasked_and_without_control_characters() {
        for log_format in [LogFormat::Json, LogFormat::Console] {
            let [line, _] = log_with(&Config { log_format, ..Config::default() }, |_| {
                let key = "sip:ann@https://host/page?id=1\u{202e}";
                tracing::warn!(key, "cannot read {key}");
            });
            assert_eq!(line.matches(r"sip:ann@https://host/page?id=1\u202e").count(), 2, "{line}");
        }
    }

    #[test]
    fn the_console_format_has_columns() {
        let config = Config { log_format: LogFormat::Console, ..Config::default() };
        let [line, _] = log_with(&config, |_| tracing::warn!(key = 1, "two\nlines"));
        let columns: Vec<_> = line.split('\t').collect();
        assert_eq!((columns[1], columns[3], columns[4]), ("warn", "two lines", "{\"key\":1}\n"));
        let [line, _] = log_with(&config, |_| tracing::error!("no fields"));
        assert!(line.ends_with("\tno fields\n"), "{line}");
    }

    #[test]
    fn the_log_level_filters_lines_and_can_be_changed() {
        fn speak(round: u32) {
            tracing::debug!("debug {round}");
            tracing::info!("info {round}");
            tracing::error!("error {round}");
        }
        let config = Config { log_format: LogFormat::Console, ..Config::default() };
        let [lines, _] = log_with(&config, |handle| {
            speak(1);
            handle.reload(LevelFilter::DEBUG).unwrap();
            speak(2);
            handle.reload(LevelFilter::ERROR).unwrap();
            speak(3);
        });
        let messages: Vec<_> =
            lines.lines().map(|line| line.rsplit_once('\t').unwrap().1).collect();
        assert_eq!(messages, ["info 1", "error 1", "debug 2", "info 2", "error 2", "error 3"]);
    }

    #[test]
    fn dependencies_log_only_warnings_and_errors() {
        let config = Config { log_level: Level::DEBUG, ..Config::default() };
        let [lines, _] = log_with(&config, |_| {
            tracing::info!(target: "h2::proto", "chatter");
            tracing::warn!(target: "h2::proto", "trouble");
        });
        assert_eq!(lines.lines().count(), 1);
        assert!(lines.contains("trouble"), "{lines}");
    }

    /// Blocks until it may accept or must refuse a line. Accepts all lines once the sender is
    /// dropped.
    struct Stuck(Receiver<bool>, Captured);

    impl Write for Stuck {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            match self.0.recv() {
                Ok(true) | Err(_) => self.1.write(bytes),
                Ok(false) => Err(io::ErrorKind::StorageFull.into()),
            }
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    #[test]
    fn lines_for_a_blocked_output_are_dropped_and_counted() {
        let (allow, allowed) = channel();
        let stuck = Captured::default();
        let other = Captured::default();
        let queues = [
            Queue::of(Box::new(Stuck(allowed, stuck.clone())), LogFormat::Json),
            Queue::of(Box::new(other.clone()), LogFormat::Json),
        ];
        allow.send(false).unwrap();
        let config = Config::default();
        let (subscriber, _) = subscriber(&config, queues.to_vec());
        tracing::subscriber::with_default(subscriber, || {
            // The writer thread holds one or two more.
            for line in 0..MAX_WAITING + 12 {
                tracing::info!(line, "a line");
                if line % 1_000 == 0 {
                    queues[1].flush(Duration::MAX);
                }
            }
        });
        queues[1].flush(Duration::MAX);
        assert_eq!(other.take().lines().count(), MAX_WAITING + 12);
        drop(allow);
        queues[0].flush(Duration::MAX);
        let text = stuck.take();
        let (written, reports): (Vec<_>, Vec<_>) =
            text.lines().partition(|line| line.contains("a line"));
        let count = |line: &&str| {
            let count = line.split_once("\"lines\":").expect("a count").1;
            count.trim_end_matches('}').parse::<usize>().unwrap()
        };
        let dropped: usize = reports.iter().map(count).sum();
        assert!(dropped > 0, "LOGLINE-2: {reports:?}");
        assert_eq!(written.len() + dropped, MAX_WAITING + 12);
        assert!(LOST_LOG_LINES.load(Relaxed) >= dropped as u64);
    }

    /// Signals that a write has begun, and never finishes it.
    struct Hung(Sender<()>);

    impl Write for Hung {
        fn write(&mut self, _: &[u8]) -> io::Result<usize> {
            self.0.send(()).unwrap();
            loop {
                std::thread::park();
            }
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    #[test]
    fn a_flush_waits_only_once_for_a_blocked_output() {
        let (begin, began) = channel();
        let queue = Queue::of(Box::new(Hung(begin)), LogFormat::Json);
        queue.push(&Arc::from("a line\n"));
        began.recv().unwrap();
        queue.flush(Duration::ZERO);
        assert_ne!(queue.state.blocked_before.load(Relaxed), 0);
        queue.flush(Duration::MAX);
    }

    #[test]
    fn timestamps_are_formatted_as_dates() {
        for (secs, millis, text) in [
            (0, 0, "1970-01-01T00:00:00.000Z"),
            (951_782_399, 999, "2000-02-28T23:59:59.999Z"),
            (951_782_400, 0, "2000-02-29T00:00:00.000Z"),
            (1_795_345_200, 7, "2026-11-22T11:00:00.007Z"),
            (4_107_542_400, 0, "2100-03-01T00:00:00.000Z"),
        ] {
            let time = SystemTime::UNIX_EPOCH + Duration::from_millis(secs * 1_000 + millis);
            assert_eq!(rfc3339(unix_ms(time)), text);
        }
    }

    #[test]
    fn log_files_are_appended_to_and_open_errors_name_the_file() {
        let path = std::env::temp_dir().join(format!("quorate-log-{}", std::process::id()));
        std::fs::write(&path, "before\n").unwrap();
        open(&LogOutput::File(path.clone())).unwrap().write_all(b"after\n").unwrap();
        assert_eq!(std::fs::read_to_string(&path).unwrap(), "before\nafter\n");
        std::fs::remove_file(&path).unwrap();

        let below = LogOutput::File("/dev/null/log".into());
        let error = open(&below).err().unwrap().to_string();
        assert!(error.starts_with("cannot open the log file /dev/null/log: "), "{error}");
    }
}
