//! Metrics of this process. Values that the system does not report are omitted.

use quorate_metrics::Text;
use rustix::process::{Resource, getrlimit};

use quorate_net::limits::max_open_files;

pub(super) fn render(out: &mut Text) {
    let usage = quorate_os::usage();
    if let Some(open) = usage.open_files
        && let Some(limit) = max_open_files()
    {
        out.gauge("process_open_fds", open);
        out.gauge("process_max_fds", limit);
        out.gauge("os_fd_used", open);
        out.gauge("os_fd_limit", limit);
    }
    if let Some(bytes) = usage.resident_bytes {
        out.gauge("process_resident_memory_bytes", bytes);
    }
    if let Some(bytes) = quorate_os::anonymous_bytes() {
        out.gauge("quorate_anonymous_memory_bytes", bytes);
    }
    if let Some(bytes) = usage.virtual_bytes {
        out.gauge("process_virtual_memory_bytes", bytes);
    }
    // -1 means no limit.
    let max_bytes =
        getrlimit(Resource::As).current.map_or("-1".to_owned(), |bytes| bytes.to_string());
    out.gauge("process_virtual_memory_max_bytes", max_bytes);
    if let Some(seconds) = usage.cpu_seconds {
        out.counter("process_cpu_seconds_total", seconds);
    }
    if let Some(seconds) = usage.start_seconds {
        out.gauge("process_start_time_seconds", seconds);
    }
}
