//! The memory that this process may use.

use std::fs;
use std::path::Path;

use super::usage::{memory, read};

/// The smallest of the machine's memory and the limits of the process's control groups, in bytes;
/// `u64::MAX` if they are unknown.
pub fn memory_limit_bytes() -> u64 {
    let machine = memory(&read("/proc/meminfo"), "MemTotal:");
    let root = Path::new("/sys/fs/cgroup");
    let groups = read("/proc/self/cgroup");
    let limits = groups.lines().flat_map(|line| limits(root, line));
    limits.chain(machine).min().unwrap_or(u64::MAX)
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
