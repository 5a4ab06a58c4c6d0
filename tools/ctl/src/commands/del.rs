use std::time::Duration;

use quorate_client::cli::failure::Failure;
use quorate_client::cli::note;
use quorate_proto::etcdserverpb::{DeleteRangeRequest, DeleteRangeResponse};

use crate::arguments::Keys;
use crate::context::Context;
use crate::message::quoted;
use crate::print::Text;

/// Time for the user to interrupt `del KEY END`, which may be meant as a list of two keys.
const RANGE_DELAY: Duration = Duration::from_secs(2);

/// Delete a key or a range of keys.
#[derive(clap::Args)]
pub(crate) struct Del {
    #[command(flatten)]
    keys: Keys,
    /// Print deleted keys.
    #[arg(long)]
    prev_kv: bool,
    /// Delete a key range without the warning and 2-second delay.
    #[arg(long)]
    range: bool,
}

impl Del {
    pub(super) async fn run(self, context: &Context) -> Result<(), Failure> {
        let response = context.client.write(self.request()?).await?;
        context.print.response(&response, |out| simple(out, &response))
    }

    /// Warns and blocks for [`RANGE_DELAY`] if the range lacks `--range`.
    pub(super) fn request(&self) -> Result<DeleteRangeRequest, Failure> {
        if self.keys.keys.len() > 2 {
            return Err(Failure::arguments(
                "del command needs one argument as key and an optional argument as range_end",
            ));
        }
        let (key, range_end) = self.keys.range("del")?;
        if self.keys.keys.len() == 2 && !self.range {
            note!(
                "Warning: Keys between {} and {} will be deleted. Please interrupt the command \
                 within next 2 seconds to cancel. You can provide `--range` flag to avoid the \
                 delay.",
                quoted(&key),
                quoted(&range_end)
            );
            std::thread::sleep(RANGE_DELAY);
        }
        Ok(DeleteRangeRequest { key, range_end, prev_kv: self.prev_kv })
    }
}

pub(super) fn simple(out: &mut Text, response: &DeleteRangeResponse) {
    out.line(response.deleted);
    response.prev_kvs.iter().for_each(|pair| out.pair(pair));
}
