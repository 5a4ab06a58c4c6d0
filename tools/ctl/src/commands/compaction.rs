use quorate_client::cli::failure::Failure;
use quorate_proto::etcdserverpb::CompactionRequest;

use crate::arguments::{number, required};
use crate::context::Context;

/// Discard the history before a revision.
///
/// Keys can still be read at that revision and later ones.
#[derive(clap::Args)]
pub(crate) struct Compaction {
    /// The oldest revision to keep.
    revision: Option<String>,
    /// Wait until the history is physically removed.
    #[arg(long)]
    physical: bool,
}

impl Compaction {
    pub(super) async fn run(self, context: &Context) -> Result<(), Failure> {
        let revision = required(self.revision, "compaction command needs 1 argument")?;
        let revision = number(&revision, 10).map_err(|failure| Failure::error(failure.text))?;
        let request = CompactionRequest { revision, physical: self.physical };
        context.client.write(request).await?;
        context.print.line(format_args!("compacted revision {revision}"))
    }
}
