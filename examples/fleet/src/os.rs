//! The two calls that differ between Linux and other Unix systems.

use std::io;
use std::path::PathBuf;

/// Hides the memory and the environment of this process from other processes of its user.
/// Returns whether the system supports that.
#[cfg(target_os = "linux")]
pub(crate) fn hide_memory() -> io::Result<bool> {
    use rustix::process::{DumpableBehavior, set_dumpable_behavior};

    set_dumpable_behavior(DumpableBehavior::NotDumpable)?;
    Ok(true)
}

#[cfg(not(target_os = "linux"))]
pub(crate) fn hide_memory() -> io::Result<bool> {
    Ok(false)
}

/// Returns a path that starts this program. On Linux, it starts the running version even if the
/// file was replaced.
pub(crate) fn executable_path() -> io::Result<PathBuf> {
    if cfg!(target_os = "linux") {
        return Ok("/proc/self/exe".into());
    }
    std::env::current_exe()
}

#[cfg(test)]
mod tests {
    #[test]
    fn executable_path_names_the_running_program() {
        let program = super::executable_path().unwrap().canonicalize().unwrap();
        let running = std::env::current_exe().unwrap();
        assert_eq!(program, running.canonicalize().unwrap());
    }
}
