use std::ffi::OsString;

use quorate_client::cli::failure::Failure;
use quorate_client::cli::time::seconds;
use quorate_proto::recipes::Contender;

use super::work;
use crate::arguments::{bytes, required};
use crate::context::Context;

/// Hold a lock while a command runs, or until interrupted.
///
/// The command and its child processes are killed before anyone else can acquire the lock.
/// ETCD_LOCK_KEY and ETCD_LOCK_REV hold the lock's key and fencing token. To prevent writes after
/// the lock is lost, use a txn with the condition `create("$ETCD_LOCK_KEY") = "$ETCD_LOCK_REV"`.
#[derive(clap::Args)]
pub(crate) struct Lock {
    /// Lock name.
    name: Option<OsString>,
    /// Command to run while holding the lock.
    #[arg(trailing_var_arg = true)]
    command: Vec<OsString>,
    /// Time until the lock is released if its holder dies.
    ///
    /// A number of seconds, or a duration such as 5m.
    #[arg(long, default_value_t = 10, value_parser = seconds)]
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
