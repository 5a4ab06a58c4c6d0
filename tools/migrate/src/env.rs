//! What all steps share: the host, the limits, and the rules for retries and timeouts.

use std::fmt::Display;
use std::rc::Rc;
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::select;

use crate::command::Migrate;
use crate::host::Host;
use crate::limits::CopyLimits;
use crate::stop::Stop;
use crate::watchdog::Watchdog;

/// Pause after a failure.
const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// The environment of one run of the command.
#[derive(Clone)]
pub(crate) struct Env {
    pub(crate) host: Rc<dyn Host>,
    pub(crate) limits: CopyLimits,
    pub(crate) watchdog: Rc<Watchdog>,
}

impl Env {
    pub(crate) fn new(host: Rc<dyn Host>, limits: CopyLimits) -> Self {
        let watchdog = Rc::new(Watchdog::new(host.clone()));
        Self { host, limits, watchdog }
    }

    pub(crate) fn note(&self, text: impl Display) {
        self.host.note(&text.to_string());
    }

    /// Prints a result.
    pub(crate) fn report(&self, text: impl Display) -> Result<(), Stop> {
        self.host.print(&[text.to_string()]).map_err(Stop::Fail)
    }

    /// Returns `None` if `work` takes longer than `limit`.
    pub(crate) async fn timeout<T>(
        &self,
        limit: Duration,
        work: impl Future<Output = T>,
    ) -> Option<T> {
        race(work.map(Some), self.host.sleep(limit).map(|()| None)).await
    }

    /// Repeats a step until it succeeds, or fails permanently.
    pub(crate) async fn retry<T>(
        &self,
        step: impl AsyncFn() -> Result<T, Stop>,
    ) -> Result<T, String> {
        loop {
            let (reason, action) = match step().await {
                Ok(done) => return Ok(done),
                Err(Stop::Fail(reason)) => return Err(reason),
                Err(Stop::Retry(reason)) => (reason, "; retrying"),
                Err(Stop::CopyAgain) => {
                    let reason = "etcd has compacted changes that were not copied";
                    (reason.to_owned(), ": copying again")
                }
            };
            self.note(format_args!("{reason}{action}"));
            self.watchdog.retry(reason);
            self.host.sleep(RETRY_PAUSE).await;
        }
    }

    /// Like [`Self::retry`], for a step that cleans up. Returns `None` if it fails, or after
    /// `limit`.
    pub(crate) async fn retry_for<T>(
        &self,
        limit: Duration,
        step: impl AsyncFn() -> Result<T, Stop>,
    ) -> Option<T> {
        let result = self.timeout(limit, self.retry(step)).await?;
        result.map_err(|reason| self.note(reason)).ok()
    }

    /// Runs `work`. A cut-over fails if it makes no progress, or if `shutdown` resolves.
    pub(crate) async fn supervise<T>(
        &self,
        command: &Migrate,
        shutdown: impl Future<Output = ()>,
        work: impl Future<Output = Result<T, String>>,
    ) -> Result<T, String> {
        if !command.cut_over {
            return work.await;
        }
        let interrupted = shutdown.map(|()| "the cut-over was interrupted".to_owned());
        let stalled = self.watchdog.stalled(command.stall_timeout);
        race(work, race(interrupted, stalled).map(Err)).await
    }
}

/// Returns the output of the future that finishes first, and drops the other. `first` wins a tie.
pub(crate) fn race<T>(
    first: impl Future<Output = T>,
    second: impl Future<Output = T>,
) -> impl Future<Output = T> {
    // Boxed, because an `async fn` has room for its arguments twice, and races are nested.
    let both = select(Box::pin(first), Box::pin(second));
    async { both.await.factor_first().0 }
}
