//! The resources that this process uses, read from `/proc`.

use std::fs;

use crate::shared::Usage;

/// Clock ticks per second in `/proc` (`USER_HZ`), which is the same on every machine.
const TICKS_PER_S: f64 = 100.0;

/// The resources that this process uses.
pub fn usage() -> Usage {
    let status = read("/proc/self/status");
    let (cpu_seconds, since_boot) = cpu_and_start(&read("/proc/self/stat")).unzip();
    Usage {
        open_files: fs::read_dir("/proc/self/fd").map(Iterator::count).ok(),
        resident_bytes: memory(&status, "VmRSS:"),
        virtual_bytes: memory(&status, "VmSize:"),
        cpu_seconds,
        start_seconds: since_boot.and_then(|seconds| Some(boot_seconds()? + seconds)),
    }
}

/// The physical memory of this process without mapped files; `None` if it is unknown.
pub fn anonymous_bytes() -> Option<u64> {
    memory(&read("/proc/self/status"), "RssAnon:")
}

fn read(path: &str) -> String {
    fs::read_to_string(path).unwrap_or_default()
}

fn boot_seconds() -> Option<f64> {
    let stat = read("/proc/stat");
    let boot = stat.lines().find_map(|line| line.strip_prefix("btime "))?;
    boot.trim().parse().ok()
}

/// Returns the CPU time of the process, and its start after the machine's boot, in seconds.
fn cpu_and_start(stat: &str) -> Option<(f64, f64)> {
    // The second field is the program's name in parentheses, which may contain anything.
    let (_, rest) = stat.rsplit_once(") ")?;
    let fields: Vec<&str> = rest.split(' ').collect();
    let ticks = |field: usize| fields.get(field - 3)?.parse::<f64>().ok();
    let user = ticks(14)?;
    let system = ticks(15)?;
    let started = ticks(22)?;
    Some(((user + system) / TICKS_PER_S, started / TICKS_PER_S))
}

/// Returns the size in a line of `/proc/self/status`, in bytes.
pub(super) fn memory(status: &str, name: &str) -> Option<u64> {
    let line = status.lines().find_map(|line| line.strip_prefix(name))?;
    let kib: u64 = line.trim().strip_suffix(" kB")?.parse().ok()?;
    Some(kib * 1024)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn proc_stat_is_parsed_if_the_program_name_has_parentheses() {
        let stat = "7 (a) b) S 1 2 3 4 5 6 7 8 9 10 150 50 13 14 15 16 17 18 12345 20";
        assert_eq!(cpu_and_start(stat), Some((2.0, 123.45)));
        assert_eq!(cpu_and_start("7 (a) S 1"), None);
        assert_eq!(memory("VmRSS:\t     12 kB\n", "VmRSS:"), Some(12_288));
    }
}
