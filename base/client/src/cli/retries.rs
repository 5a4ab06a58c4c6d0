//! Notes about connection attempts and retries.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use crate::{Notice, NoticeHandler};
use quorate_net::RecentErrors;

use crate::cli::failure::Failure;
use crate::cli::note;
use crate::cli::setting::with_flags;

/// How long the same error of a retried request is not written again.
const REPEAT_INTERVAL: Duration = Duration::from_secs(60);

/// Writes the error of a request that is retried to standard error, the same one at most once a
/// minute.
pub fn note_retry(error: &Failure) {
    static RECENT: Mutex<RecentErrors<String>> = Mutex::new(RecentErrors::new());
    let mut recent = RECENT.lock().unwrap_or_else(PoisonError::into_inner);
    if recent.is_new(error.text.clone(), REPEAT_INTERVAL, Instant::now()) {
        note!("{}; retrying", error.text);
    }
}

/// Writes a client's notices to standard error. `debug` is the flag of that name.
pub fn note_notices(debug: bool) -> NoticeHandler {
    Arc::new(move |notice| match notice {
        Notice::Debug(text) | Notice::Unreachable(text) => {
            if debug {
                note!("debug: {}", with_flags(text, &[]));
            }
        }
        Notice::WatchRetry(error) => note_retry(&error.clone().into()),
    })
}
