//! The flags with which the operator confirms the plan of a rescue or a restore.

use clap::Args;
use quorate_rescue::Options;

#[derive(Args, Clone, Debug, Default, Eq, PartialEq)]
#[group(skip)]
pub(crate) struct Confirmation {
    /// Carry out the plan.
    ///
    /// A plan prints this flag with the timelines that it replaces. The command then refuses to
    /// replace any other one, such as that of the cluster which it has created.
    #[arg(long, value_name = "TIMELINES", num_args = 0..=1, require_equals = true)]
    #[arg(value_delimiter = ',', hide_short_help = true)]
    apply: Option<Vec<String>>,
    /// Confirm that these missing members are lost.
    #[arg(long, value_name = "NAMES", value_delimiter = ',')]
    lost: Vec<String>,
    /// Confirm that these servers may be stopped, although they have a leader.
    #[arg(long, value_name = "NAMES", value_delimiter = ',')]
    stop: Vec<String>,
    /// Do not read the server's backup.
    #[arg(long)]
    ignore_backup: bool,
    /// Proceed even if the old cluster works, or a missing member shows life.
    ///
    /// Two clusters may then accept writes.
    #[arg(long)]
    accept_split_brain: bool,
}

impl Confirmation {
    pub(crate) fn options(&self) -> Options {
        Options {
            applies: self.apply.is_some(),
            confirmed_timelines: self.apply.clone().unwrap_or_default(),
            lost: self.lost.clone(),
            stop: self.stop.clone(),
            ignores_backup: self.ignore_backup,
            accepts_split_brain: self.accept_split_brain,
            ..Options::default()
        }
    }
}
