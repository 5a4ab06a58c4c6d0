//! Notices when the parent process has exited.
//!
//! The system then gives its children another parent: process 1, or a service manager. Linux's
//! `PR_SET_PDEATHSIG` is no substitute, because it also fires when the *thread* that started the
//! child exits, and test runners start servers from short-lived threads.

use std::os::unix::process::parent_id;

/// The process that started this one.
#[derive(Clone, Copy, Debug)]
pub struct Parent {
    /// 0 if it is outside this process's container.
    id: u32,
}

impl Parent {
    /// Returns `None` if the parent has already exited.
    ///
    /// An ID of 1 does not prove that, because a test runner in a container is often process 1.
    /// But a child starts in its parent's session, and the process that adopts it is usually in
    /// another one. An orphan is not detected if it shares its new parent's session, or if it was
    /// started in a session of its own.
    pub fn find() -> Option<Self> {
        let parent = Self { id: parent_id() };
        let process_id = std::process::id();
        let is_adopted = match (session(process_id), session(parent.id)) {
            (Some(ours), Some(parents)) => ours != process_id && ours != parents,
            _ => false,
        };
        if is_adopted { None } else { Some(parent) }
    }

    /// Whether all of its threads have exited, for any reason.
    pub fn has_exited(self) -> bool {
        parent_id() != self.id
    }
}

/// The ID of a process's session, which is 0 if its leader is outside the container. Process 0
/// means this one. Returns `None` if the system does not reveal it.
fn session(process: u32) -> Option<u32> {
    #[allow(unsafe_code)]
    // SAFETY: It takes only a number. The wrapper of rustix assumes that the result is never 0.
    let session = unsafe { libc::getsid(process.cast_signed()) };
    u32::try_from(session).ok()
}
