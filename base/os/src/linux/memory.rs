//! The memory that this process may use.

use std::fs;
use std::path::Path;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use super::usage::{memory, read};

/// Time after which the limit is read again. A pod can be resized while it runs.
const MAX_AGE: Duration = Duration::from_secs(10);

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
    // Without a free descriptor, nothing can be read.
    let bytes = read_limit().or(last.map(|(_, bytes)| bytes)).unwrap_or(u64::MAX);
    *last = Some((Instant::now(), bytes));
    bytes
}

fn read_limit() -> Option<u64> {
    let machine = memory(&read("/proc/meminfo"), "MemTotal:");
    let root = Path::new("/sys/fs/cgroup");
    let groups = read("/proc/self/cgroup");
    let limits = groups.lines().flat_map(|line| limits(root, line));
    limits.chain(machine).min()
}

/// The limits of one group of `/proc/self/cgroup` and of its parents.
fn limits(root: &Path, line: &str) -> Vec<u64> {
    let mut fields = line.splitn(3, ':').skip(1);
    let Some(controllers) = fields.next() else {
        return Vec::new();
    };
    let Some(path) = fields.next() else {
        return Vec::new();
    };
    let (root, file) = if controllers.is_empty() {
        (root.to_owned(), "memory.max")
    } else if controllers.split(',').any(|each| each == "memory") {
        (root.join("memory"), "memory.limit_in_bytes")
    } else {
        return Vec::new();
    };
    let group = root.join(path.trim_start_matches('/'));
    let above = group.ancestors().take_while(|each| each.starts_with(&root));
    // "max" is no limit. Missing files (the root's, or those of another namespace) set none.
    let texts = above.filter_map(|each| fs::read_to_string(each.join(file)).ok());
    texts.filter_map(|text| text.trim().parse().ok()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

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
        assert_eq!(limits(root.path(), line), [1 << 20]);

        let old = root.path().join("memory/a");
        fs::create_dir_all(&old).unwrap();
        fs::write(old.join("memory.limit_in_bytes"), "4096\n").unwrap();
        assert_eq!(limits(root.path(), "5:cpu,memory:/a"), [4096]);
        assert_eq!(limits(root.path(), "6:cpu:/a"), [0; 0]);
    }
}
