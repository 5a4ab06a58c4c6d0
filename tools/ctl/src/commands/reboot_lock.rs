use std::ffi::OsString;
use std::os::fd::OwnedFd;
use std::process::Command;
use std::time::SystemTime;

use bytes::Bytes;
use quorate_client::cli::failure::Failure;
use quorate_client::cli::{machine_id, note};
use quorate_client::{Client, Error, Watcher};
use quorate_proto::etcdserverpb::WatchCreateRequest;
use quorate_proto::recipes::{Semaphore, SemaphoreError, TxnResponse};
use quorate_proto::time::{rfc1123, unix_ms};

use super::work::{self, Signals};
use crate::context::Context;

/// Limit how many machines reboot at the same time.
///
/// A machine takes a slot before it reboots and releases it afterward, so run `reboot-lock unlock`
/// on every boot. Compatible with locksmith.
#[derive(clap::Args)]
pub(crate) struct RebootLock {
    /// Machine group (each group has its own slots).
    #[arg(long, global = true, value_name = "NAME")]
    group: Option<String>,
    /// Machine ID [default: from /etc/machine-id].
    #[arg(long, global = true, value_name = "ID")]
    machine: Option<String>,
    #[command(subcommand)]
    action: Action,
}

#[derive(clap::Subcommand)]
enum Action {
    /// Show the number of slots and who holds them.
    Status,
    /// Set the number of slots (current holders keep theirs).
    SetMax {
        /// Number of slots (0 blocks all reboots).
        max: u32,
    },
    /// Take a slot for the machine, if one is free.
    Lock,
    /// Release the machine's slot, if it holds one.
    Unlock,
    /// Wait for a slot, then run a command that reboots the machine.
    ///
    /// If the command fails, the slot is released immediately. Otherwise it is held until
    /// `reboot-lock unlock` runs after the reboot.
    Run {
        /// Release the slot on exit (for commands that do not reboot).
        #[arg(long)]
        stays_up: bool,
        /// Command to run.
        #[arg(required = true, trailing_var_arg = true)]
        command: Vec<OsString>,
    },
}

impl RebootLock {
    pub(super) async fn run(self, context: &Context) -> Result<(), Failure> {
        let group = Group { client: &context.client, key: Semaphore::key(self.group.as_deref()) };
        let machine = || self.machine.clone().map_or_else(machine_id, Ok);
        match self.action {
            Action::Status => status(context, &group).await,
            Action::SetMax { max } => {
                let set = |semaphore: &mut Semaphore| {
                    semaphore.set_max(max);
                    Ok(())
                };
                group.change(set, false).await?;
                status(context, &group).await
            }
            Action::Lock => group.lock(&machine()?, false).await.map(drop),
            Action::Unlock => {
                let machine = machine()?;
                let _local_lock = lock_locally(&machine)?;
                if self.machine.is_some() && !machine_id().is_ok_and(|local_id| local_id == machine)
                {
                    note!("warning: if {machine} is still down, too many machines may reboot");
                }
                group.unlock(&machine).await
            }
            Action::Run { stays_up, command } => run(&group, &machine()?, &command, stays_up).await,
        }
    }
}

async fn status(Context { print, .. }: &Context, group: &Group<'_>) -> Result<(), Failure> {
    let semaphore = group.read().await?;
    let free = semaphore.free();
    let max = semaphore.max();
    print.lines([format!("Available: {free}"), format!("Max: {max}")])?;
    let holders = semaphore.holders();
    if !holders.is_empty() {
        print.lines(["", "MACHINE ID"])?;
    }
    for (holder, since) in holders {
        let since = since.and_then(|s| s.checked_mul(1000));
        let since = since.map_or("an unknown time".to_owned(), rfc1123);
        print.line(format_args!("{holder}  since {since}"))?;
    }
    Ok(())
}

/// Runs a command with a slot, and releases the slot only if the machine certainly stays up. A
/// slot that the machine already had is kept, because its first user may be rebooting the machine.
async fn run(
    group: &Group<'_>,
    machine: &str,
    command: &[OsString],
    stays_up: bool,
) -> Result<(), Failure> {
    let _local_lock = lock_locally(machine)?;
    let is_ours = group.lock(machine, true).await?;
    let mut signals = Signals::new()?;
    let mut job = Command::new(&command[0]);
    job.args(&command[1..]);
    let outcome = work::run(job, std::future::pending(), &mut signals).await;
    if is_ours && (stays_up || outcome.is_err() && !signals.is_interrupted) {
        let released = group.unlock(machine).await;
        return outcome.and(released);
    }
    note!("{machine} still holds its slot: run `quoratectl reboot-lock unlock` after the reboot");
    outcome
}

/// Takes a lock on this machine, so that `reboot-lock unlock` fails while a command runs with the
/// slot. The command holds it too, because it may outlive this process.
fn lock_locally(machine: &str) -> Result<OwnedFd, Failure> {
    quorate_os::try_machine_lock(&format!("quorate-reboot-lock/{machine}"))?.ok_or_else(|| {
        let text =
            format!("a running command holds the slot for {machine}: wait for it, or stop it");
        Failure::error(text)
    })
}

/// The slots of a group: one document in the cluster, which all machines share.
struct Group<'a> {
    client: &'a Client,
    key: Bytes,
}

impl Group<'_> {
    async fn read(&self) -> Result<Semaphore, Failure> {
        self.parse(&self.get().await?)
    }

    async fn get(&self) -> Result<TxnResponse, Error> {
        self.client.idempotent_txn(&Semaphore::get(&self.key)).await
    }

    /// Takes a slot, or waits for it. False if the machine had one.
    async fn lock(&self, machine: &str, waits: bool) -> Result<bool, Failure> {
        let now_s = || unix_ms(SystemTime::now()) / 1_000;
        let lock = |semaphore: &mut Semaphore| semaphore.lock(machine, now_s());
        let is_new = self.change(lock, waits).await?;
        if !is_new {
            note!("{machine} already holds a slot");
        }
        Ok(is_new)
    }

    async fn unlock(&self, machine: &str) -> Result<(), Failure> {
        let unlock = |semaphore: &mut Semaphore| semaphore.unlock(machine);
        if !self.change(unlock, false).await? {
            note!("{machine} does not hold a slot");
        }
        Ok(())
    }

    /// Changes the document, and retries after conflicts. False if nothing had to change.
    async fn change(
        &self,
        change: impl Fn(&mut Semaphore) -> Result<(), SemaphoreError>,
        waits: bool,
    ) -> Result<bool, Failure> {
        let mut is_written = false;
        let mut response = self.get().await?;
        loop {
            let mut semaphore = self.parse(&response)?;
            match change(&mut semaphore) {
                Ok(()) => {
                    is_written = true;
                    response = self.client.idempotent_txn(&semaphore.write()).await?;
                    if response.succeeded {
                        return Ok(true);
                    }
                }
                // An earlier write may have succeeded without a response.
                Err(SemaphoreError::AlreadyHeld | SemaphoreError::NotHeld) => {
                    return Ok(is_written);
                }
                Err(SemaphoreError::NoneFree) if waits => {
                    let request = WatchCreateRequest {
                        key: self.key.clone(),
                        start_revision: response.revision + 1,
                        ..WatchCreateRequest::default()
                    };
                    Watcher::first(self.client, request).await?;
                    response = self.get().await?;
                }
                Err(error) => return Err(Failure::error(error.to_string())),
            }
        }
    }

    fn parse(&self, response: &TxnResponse) -> Result<Semaphore, Failure> {
        Semaphore::read(&self.key, response).map_err(|error| Failure::error(error.to_string()))
    }
}
