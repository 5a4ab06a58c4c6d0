//! Threads that serve the connections of clients, each with its own runtime.
//!
//! A connection stays on one thread, so its tasks need no locks among themselves. Waking a task of
//! another thread costs a system call, and the member answers many requests at once. So other
//! threads wake connections through the thread's [`WakeUps`], where only the first of several
//! wake-ups makes the call.

use std::cell::Cell;
use std::future::poll_fn;
use std::io;
use std::pin::pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Wake, Waker};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use quorate_metrics::Counter;
use tokio::net::TcpStream;
use tokio::runtime::{Builder, Handle, Runtime};
use tokio::sync::{Notify, oneshot};
use tokio::task::{AbortHandle, JoinSet};

/// The threads; by default none, so that connections are served by the tasks that accept them.
/// Dropping this ends the threads and their connections.
#[derive(Default)]
pub struct ClientThreads(Vec<ClientThread>);

struct ClientThread {
    handle: Handle,
    wake_ups: Arc<WakeUps>,
    connections: Arc<Counter>,
    /// Dropping it ends the thread.
    stop: Option<oneshot::Sender<()>>,
    thread: Option<JoinHandle<()>>,
}

/// Tasks of a thread that other threads have woken.
#[derive(Default)]
struct WakeUps {
    woken: Mutex<Vec<Waker>>,
    notify: Notify,
}

/// Wakes a connection.
struct ConnectionWaker {
    task: Waker,
    home: Arc<WakeUps>,
}

thread_local! {
    /// The address of this thread's [`WakeUps`].
    static HOME: Cell<*const WakeUps> = const { Cell::new(std::ptr::null()) };
}

/// Creates a runtime that runs all its tasks on the thread that blocks on it.
///
/// # Errors
/// If the system cannot create an event queue.
pub fn runtime() -> io::Result<Runtime> {
    builder().build()
}

fn builder() -> Builder {
    let mut builder = Builder::new_current_thread();
    builder
        .enable_all()
        .global_queue_interval(1)
        // Idle threads take turns, so with tokio's 10 s, one task per second would keep ten alive.
        .thread_keep_alive(Duration::from_secs(2));
    builder
}

impl ClientThreads {
    /// Starts `count` threads. Each also runs a future from `background`.
    ///
    /// # Errors
    /// If the system cannot create a thread or an event queue.
    pub fn start<F: Future<Output = ()> + Send + 'static>(
        count: usize,
        background: impl Fn() -> F,
    ) -> io::Result<Self> {
        let threads = (0..count).map(|number| ClientThread::start(number, background()));
        threads.collect::<io::Result<_>>().map(Self)
    }

    /// Serves a connection on the thread that has the fewest. Its task belongs to `connections`.
    pub(crate) fn spawn<F: Future<Output = ()> + Send>(
        &self,
        connections: &mut JoinSet<()>,
        stream: TcpStream,
        serve: impl FnOnce(TcpStream) -> F + Send + 'static,
    ) -> io::Result<AbortHandle> {
        let fewest = self.0.iter().min_by_key(|thread| thread.connections.get());
        let Some(thread) = fewest else {
            return Ok(connections.spawn(async { serve(stream).await }));
        };
        // Count the connection now, or a burst of accepts would all pick the same thread.
        let open = thread.connections.open();
        let home = thread.wake_ups.clone();
        // A socket is registered with one runtime, so detach it before moving it to another.
        let stream = stream.into_std()?;
        let serving = async move {
            match TcpStream::from_std(stream) {
                Ok(stream) => home.batch(serve(stream)).await,
                Err(error) => tracing::warn!(%error, "could not serve a connection"),
            }
            drop(open);
        };
        Ok(connections.spawn_on(serving, &thread.handle))
    }
}

impl ClientThread {
    fn start(
        number: usize,
        background: impl Future<Output = ()> + Send + 'static,
    ) -> io::Result<Self> {
        let runtime = builder().thread_name("clients-pool").build()?;
        let handle = runtime.handle().clone();
        let wake_ups = Arc::<WakeUps>::default();
        let (stop, stopped) = oneshot::channel::<()>();
        let home = wake_ups.clone();
        let run = move || {
            HOME.set(Arc::as_ptr(&home));
            runtime.spawn(background);
            runtime.block_on(async {
                tokio::select! {
                    () = home.pass_on() => {}
                    _ = stopped => {}
                }
            });
            // Dropping the runtime would wait for blocking tasks, which may be stuck on the disk.
            runtime.shutdown_background();
        };
        let thread = thread::Builder::new().name(format!("clients-{number}"));
        Ok(Self {
            handle,
            wake_ups,
            connections: Arc::default(),
            stop: Some(stop),
            thread: Some(thread.spawn(run)?),
        })
    }
}

impl Drop for ClientThread {
    fn drop(&mut self) {
        drop(self.stop.take());
        if let Some(thread) = self.thread.take() {
            // A panic was logged, and ended only that thread.
            let _ = thread.join();
        }
    }
}

impl WakeUps {
    fn woken(&self) -> MutexGuard<'_, Vec<Waker>> {
        self.woken.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Wakes the tasks that other threads have woken.
    async fn pass_on(&self) {
        loop {
            self.notify.notified().await;
            let woken = std::mem::take(&mut *self.woken());
            woken.into_iter().for_each(Waker::wake);
        }
    }

    /// Runs a future whose wake-ups from other threads go through this.
    async fn batch(self: Arc<Self>, future: impl Future<Output = ()>) {
        let mut future = pin!(future);
        // The task's waker, and the one that replaces it.
        let mut wakers: Option<(Waker, Waker)> = None;
        poll_fn(|context| {
            let task = context.waker();
            let cached = wakers.take().filter(|(cached, _)| cached.will_wake(task));
            let new = || {
                let batched = Arc::new(ConnectionWaker { task: task.clone(), home: self.clone() });
                (task.clone(), batched.into())
            };
            let (_, batched) = wakers.insert(cached.unwrap_or_else(new));
            future.as_mut().poll(&mut Context::from_waker(batched))
        })
        .await;
    }
}

impl Wake for ConnectionWaker {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        // A wake-up from the same thread needs no system call, so there is nothing to batch.
        if HOME.get() == Arc::as_ptr(&self.home) {
            return self.task.wake_by_ref();
        }
        let mut woken = self.home.woken();
        woken.push(self.task.clone());
        // If the list was not empty, a notification is already on its way.
        if woken.len() == 1 {
            drop(woken);
            self.home.notify.notify_one();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeMap;
    use std::future::pending;

    use tokio::net::TcpListener;
    use tokio::sync::mpsc;

    #[tokio::test]
    async fn connections_are_spread_and_no_wake_up_is_lost() {
        let threads = ClientThreads::start(3, pending).expect("threads");
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let address = listener.local_addr().expect("it is bound");
        let mut connections = JoinSet::new();
        let mut clients = Vec::new();
        let served = Arc::new(Mutex::new(BTreeMap::<_, usize>::new()));
        for _ in 0..6 {
            let (client, accepted) = tokio::join!(TcpStream::connect(address), listener.accept());
            let (stream, _) = accepted.expect("a connection");
            let (request_sender, mut requests) = mpsc::unbounded_channel::<u32>();
            let (response_sender, responses) = mpsc::unbounded_channel();
            let served = served.clone();
            let serve = async move |stream: TcpStream| {
                let name = thread::current().name().map(str::to_owned);
                *served.lock().expect("no panic").entry(name).or_default() += 1;
                while let Some(number) = requests.recv().await {
                    response_sender.send(number).expect("the test waits");
                }
                drop(stream);
            };
            let spawned = threads.spawn(&mut connections, stream, serve);
            spawned.expect("a socket can change its thread");
            clients.push((client.expect("it listens"), request_sender, responses));
        }
        for number in 0..2_000 {
            for (_, request_sender, _) in &clients {
                request_sender.send(number).expect("it is served");
            }
            for (_, _, responses) in &mut clients {
                assert_eq!(responses.recv().await, Some(number));
            }
        }
        drop(clients);
        while connections.join_next().await.is_some() {}
        let served = served.lock().expect("no panic");
        assert_eq!(served.values().copied().collect::<Vec<_>>(), [2, 2, 2]);
        assert!(threads.0.iter().all(|thread| thread.connections.get() == 0));
    }
}
