//! Reports which segment could not be read when the disk fails under a mapping.
//!
//! Readers touch only pages that were in memory a moment ago, so this takes a page that is evicted
//! right after its use, and is unreadable, too. The kernel then sends SIGBUS to the reading thread,
//! which ends the process; the next start repairs the block. Continuing with a page of zeros would
//! be wrong, because the reader may have verified the value's checksum already (P6).
//!
//! The handler only writes the segment and the offset. It allocates nothing, takes no lock, and
//! calls only `poll`, `write` and `raise`.

use std::io::{Cursor, Write as _};
use std::sync::Once;
use std::sync::atomic::{AtomicU32, AtomicUsize, Ordering};

/// Maximum number of mappings that the handler knows: 256 GiB of log, with segments of 64 MiB.
const SLOTS: usize = 4096;

static MAPPED: [Slot; SLOTS] = [const { Slot::free() }; SLOTS];

struct Slot {
    /// The mapping's address; 0 for a free slot.
    start: AtomicUsize,
    len: AtomicUsize,
    number: AtomicU32,
}

impl Slot {
    const fn free() -> Self {
        Self { start: AtomicUsize::new(0), len: AtomicUsize::new(0), number: AtomicU32::new(0) }
    }
}

/// The registration of a mapping with the handler, until this is dropped.
#[derive(Debug)]
pub(super) struct Watched(usize);

/// Registers a mapping with the handler; `None` if there are too many.
pub(super) fn watch(start: usize, len: usize, number: u32) -> Option<Watched> {
    let free = MAPPED.iter().position(|slot| {
        let claimed = slot.start.compare_exchange(0, start, Ordering::Relaxed, Ordering::Relaxed);
        claimed.is_ok()
    })?;
    MAPPED[free].number.store(number, Ordering::Relaxed);
    // The length goes last: the handler matches no address while it is zero.
    MAPPED[free].len.store(len, Ordering::Release);
    Some(Watched(free))
}

impl Drop for Watched {
    fn drop(&mut self) {
        MAPPED[self.0].len.store(0, Ordering::Relaxed);
        MAPPED[self.0].start.store(0, Ordering::Release);
    }
}

/// Installs the handler for the whole process.
pub(super) fn install() {
    static INSTALLED: Once = Once::new();
    INSTALLED.call_once(|| {
        let handler: extern "C" fn(libc::c_int, *mut libc::siginfo_t, *mut libc::c_void) =
            report_fault;
        #[allow(unsafe_code)]
        // SAFETY: All zeroes are a `sigaction` without flags and with an empty mask; the handler
        // has the signature that SA_SIGINFO requires, and may run at any point (see the module
        // comment).
        let refused = unsafe {
            let mut action: libc::sigaction = std::mem::zeroed();
            action.sa_sigaction = handler as libc::sighandler_t;
            action.sa_flags = libc::SA_SIGINFO | libc::SA_RESETHAND | libc::SA_ONSTACK;
            libc::sigaction(libc::SIGBUS, &raw const action, std::ptr::null_mut()) != 0
        };
        if refused {
            tracing::warn!(
                "could not install a SIGBUS handler; a disk error on a mapped file will kill the \
                 process without a message"
            );
        }
    });
}

extern "C" fn report_fault(_: libc::c_int, info: *mut libc::siginfo_t, _: *mut libc::c_void) {
    #[allow(unsafe_code)]
    // SAFETY: With SA_SIGINFO, the kernel passes a valid `siginfo_t`; for SIGBUS it contains an
    // address.
    let address = unsafe { (*info).si_addr().addr() };
    let (text, len) = message(address);
    let mut stderr = libc::pollfd { fd: libc::STDERR_FILENO, events: libc::POLLOUT, revents: 0 };
    #[allow(unsafe_code)]
    // SAFETY: `stderr` is one `pollfd`, and the text's bytes are valid. SA_RESETHAND has restored
    // the default action, so raising the signal again ends the process.
    unsafe {
        // The process must end even if standard error is blocked.
        if libc::poll(&raw mut stderr, 1, 0) == 1 {
            libc::write(libc::STDERR_FILENO, text.as_ptr().cast(), len);
        }
        libc::raise(libc::SIGBUS);
    }
}

/// The message for an unreadable address: a buffer, and the length of the text in it.
fn message(address: usize) -> ([u8; 160], usize) {
    let hit = MAPPED.iter().find_map(|slot| {
        let len = slot.len.load(Ordering::Acquire);
        // An address below the mapping wraps around, and so fails the length check too.
        let offset = address.wrapping_sub(slot.start.load(Ordering::Relaxed));
        (offset < len).then(|| (slot.number.load(Ordering::Relaxed), offset))
    });
    let mut text = Cursor::new([0; 160]);
    // Formatting numbers into a buffer allocates nothing. A text that is too long is truncated.
    let _ = write!(text, "quorate: SIGBUS: the disk could not be read");
    if let Some((number, offset)) = hit {
        let _ = write!(text, " at offset {offset} of segment {number}");
    }
    let _ = writeln!(text, "; this member must stop");
    let len = text.position() as usize;
    (text.into_inner(), len)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn message_for(address: usize) -> String {
        let (text, len) = message(address);
        String::from_utf8(text[..len].to_vec()).expect("text")
    }

    #[test]
    fn an_address_is_named_as_long_as_it_is_watched() {
        let known = " at offset 4095 of segment 4294967295; this member must stop\n";
        let watched = watch(1 << 40, 4096, u32::MAX).expect("a free slot");
        assert!(message_for((1 << 40) + 4095).ends_with(known));
        assert!(!message_for((1 << 40) + 4096).contains("segment"));
        assert!(!message_for((1 << 40) - 1).contains("segment"));
        drop(watched);
        assert!(!message_for((1 << 40) + 4095).contains("segment"));
    }
}
