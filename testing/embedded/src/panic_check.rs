//! Fails a test if its server panics in a task or a thread, which the test would not notice.

use std::sync::{Mutex, MutexGuard, Once, PoisonError};
use std::thread::{self, ThreadId};

struct Panic {
    /// The test's thread, which also runs the tasks of its members. `None` for other threads: their
    /// test is unknown, so all tests with a running member fail.
    test: Option<ThreadId>,
    message: String,
}

/// All panics of this process.
fn panics() -> MutexGuard<'static, Vec<Panic>> {
    static PANICS: Mutex<Vec<Panic>> = Mutex::new(Vec::new());
    PANICS.lock().unwrap_or_else(PoisonError::into_inner)
}

fn record_panics() {
    let print = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |info| {
        let thread = thread::current();
        // The test harness gives each thread the path of its test as a name.
        let is_test = thread.name().is_some_and(|name| name.contains("::"));
        panics().push(Panic { test: is_test.then(|| thread.id()), message: info.to_string() });
        print(info);
    }));
}

/// Asserts when it is dropped that the server has not panicked since its creation.
pub(crate) struct PanicCheck {
    earlier_panics: usize,
}

impl PanicCheck {
    pub(crate) fn start() -> Self {
        static HOOK: Once = Once::new();
        HOOK.call_once(record_panics);
        Self { earlier_panics: panics().len() }
    }
}

impl Drop for PanicCheck {
    fn drop(&mut self) {
        let this_test = thread::current().id();
        let message = panics()[self.earlier_panics..]
            .iter()
            .find(|panic| panic.test.is_none_or(|test| test == this_test))
            .map(|panic| panic.message.clone());
        if let Some(message) = message.filter(|_| !thread::panicking()) {
            panic!("a server's task or thread {message}");
        }
    }
}
