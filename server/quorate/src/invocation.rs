//! The result of parsing the command line.

use super::{Config, Migrate, RestoreBackup, UtilCommand};

/// What to do, according to the command line.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum Invocation {
    /// Run a server. The warnings are about settings without the expected effect. Log them once the
    /// log is open.
    Serve(Box<Config>, Vec<String>),
    /// Print [`version::text`](super::version::text).
    Version,
    /// Print this text.
    Help(String),
    /// Execute a command of `quorate util`.
    Util(Box<UtilCommand>),
    /// Copy a running etcd.
    Migrate(Box<Migrate>),
    /// Restore a snapshot or a continuous backup.
    Restore(Box<RestoreBackup>),
    /// Run a cluster of three to try out.
    Demo(Demo),
}

/// The settings of `quorate demo`.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Demo {
    /// Flags for all members, including those that were set as variables.
    pub flags: Vec<String>,
}
