use std::ffi::OsString;

use quorate_cli::failure::Failure;
use quorate_recipes::Contender;

use super::work;
use crate::arguments::{bytes, required};
use crate::context::Context;

/// Hold a lock, until interrupted or while a command runs.
///
/// The command and its child processes are killed before anyone else can acquire the lock.
/// ETCD_LOCK_KEY contains the lock's key, ETCD_LOCK_REV the fencing token. To reject writes after
/// the lock is lost, compare both: txn with `create("$ETCD_LOCK_KEY") = "$ETCD_LOCK_REV"`.
#[derive(clap::Args)]
pub(crate) struct Lock {
    /// The lock's name.
    name: Option<OsString>,
    /// Run this while it is held.
    #[arg(trailing_var_arg = true)]
    command: Vec<OsString>,
    /// Seconds until the lock of a failed holder is released.
    #[arg(long, default_value_t = 10)]
    ttl: i64,
}

impl Lock {
    pub(super) async fn run(self, context: &Context) -> Result<(), Failure> {
        let error = "lock takes a lock name argument and an optional command to execute";
        let name = bytes(&required(self.name, error)?);
        let contender = |lease| Contender::lock(&name, lease);
        work::hold(context, self.ttl, contender, &self.command).await
    }
}
