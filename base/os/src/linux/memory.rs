//! The memory that this process may use.

use std::path::Path;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};
use std::{fs, io};

use super::usage::memory;

/// Time after which the limit is read again. A pod can be resized while it runs.
const MAX_AGE: Duration = Duration::from_secs(10);

/// The limits of a control group of version 1.
const V1_LIMIT_FILES: &[&str] = &["memory.limit_in_bytes"];
/// The same for version 2. Beyond `memory.high`, the kernel throttles the process until it stalls.
const V2_LIMIT_FILES: &[&str] = &["memory.max", "memory.high"];

/// The smallest of the machine's memory and the limits of the process's control groups, in bytes;
/// `u64::MAX` if they are unknown. The result may be ten seconds old.
pub fn memory_limit_bytes() -> u64 {
    static LAST: Mutex<Option<(Instant, u64)>> = Mutex::new(None);
    let mut last = LAST.lock().unwrap_or_else(PoisonError::into_inner);
    if let Some((read_at, bytes)) = *last
        && read_at.elapsed() < MAX_AGE
    {
        return bytes;
    }
    let limit = read_limit();
    // Without a free descriptor, nothing can be read. That must not lift a limit.
    let bytes = match *last {
        Some((_, last_bytes)) if !limit.is_complete => limit.bytes.min(last_bytes),
        _ => limit.bytes,
    };
    *last = Some((Instant::now(), bytes));
    bytes
}

/// The lowest limit that was found.
#[derive(Debug, PartialEq)]
struct Limit {
    bytes: u64,
    /// All files that exist could be read.
    is_complete: bool,
}

impl Limit {
    const NONE: Self = Self { bytes: u64::MAX, is_complete: true };

    /// Returns the text of a file; empty if it is missing or cannot be read.
    fn read(&mut self, path: impl AsRef<Path>) -> String {
        fs::read_to_string(path).unwrap_or_else(|error| {
            self.is_complete &= error.kind() == io::ErrorKind::NotFound;
            String::new()
        })
    }

    fn lower_to(&mut self, bytes: Option<u64>) {
        self.bytes = self.bytes.min(bytes.unwrap_or(u64::MAX));
    }
}

fn read_limit() -> Limit {
    let mut limit = Limit::NONE;
    let machine = memory(&limit.read("/proc/meminfo"), "MemTotal:");
    limit.lower_to(machine);
    for line in limit.read("/proc/self/cgroup").lines() {
        add_group(&mut limit, Path::new("/sys/fs/cgroup"), line);
    }
    limit
}

/// Adds the limits of one group of `/proc/self/cgroup` and of its parents.
fn add_group(limit: &mut Limit, root: &Path, line: &str) {
    let mut fields = line.splitn(3, ':').skip(1);
    let Some(controllers) = fields.next() else {
        return;
    };
    let Some(path) = fields.next() else {
        return;
    };
    let (root, files) = if controllers.is_empty() {
        (root.to_owned(), V2_LIMIT_FILES)
    } else if controllers.split(',').any(|each| each == "memory") {
        (root.join("memory"), V1_LIMIT_FILES)
    } else {
        return;
    };
    let group = root.join(path.trim_start_matches('/'));
    let above = group.ancestors().take_while(|each| each.starts_with(&root));
    // "max" is no limit. Missing files (the root's, or those of another namespace) set none.
    for directory in above {
        for file in files {
            let bytes = limit.read(directory.join(file)).trim().parse().ok();
            limit.lower_to(bytes);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn limit(root: &Path, line: &str) -> Limit {
        let mut limit = Limit::NONE;
        add_group(&mut limit, root, line);
        limit
    }

    #[test]
    fn a_limit_that_cannot_be_read_is_not_a_missing_one() {
        let root = tempfile::tempdir().unwrap();
        assert_eq!(limit(root.path(), "0::/"), Limit::NONE);
        fs::create_dir(root.path().join("memory.max")).unwrap();
        assert!(!limit(root.path(), "0::/").is_complete);
    }

    #[test]
    fn the_lower_of_memory_high_and_memory_max_applies() {
        let root = tempfile::tempdir().unwrap();
        fs::create_dir(root.path().join("child")).unwrap();
        for (high, max) in [("4096\n", "max\n"), ("4096\n", "8192\n"), ("8192\n", "4096\n")] {
            fs::write(root.path().join("memory.high"), high).unwrap();
            fs::write(root.path().join("memory.max"), max).unwrap();
            assert_eq!(limit(root.path(), "0::/").bytes, 4096);
            assert_eq!(limit(root.path(), "0::/child").bytes, 4096);
        }
    }

    #[test]
    fn the_memory_limit_is_the_minimum_of_the_machine_and_all_parent_cgroups() {
        let meminfo = "MemTotal:       16384256 kB\nMemFree:          263036 kB\n";
        assert_eq!(memory(meminfo, "MemTotal:"), Some(16_384_256 << 10));
        assert!(memory_limit_bytes() < 1 << 50);

        let root = tempfile::tempdir().unwrap();
        let inner = root.path().join("system.slice/quorate.service");
        fs::create_dir_all(&inner).unwrap();
        fs::write(inner.join("memory.max"), "max\n").unwrap();
        fs::write(root.path().join("system.slice/memory.max"), "1048576\n").unwrap();
        let line = "0::/system.slice/quorate.service";
        assert_eq!(limit(root.path(), line).bytes, 1 << 20);

        let old = root.path().join("memory/a");
        fs::create_dir_all(&old).unwrap();
        fs::write(old.join("memory.limit_in_bytes"), "4096\n").unwrap();
        assert_eq!(limit(root.path(), "5:cpu,memory:/a").bytes, 4096);
        assert_eq!(limit(root.path(), "6:cpu:/a"), Limit::NONE);
    }
}
