use std::ffi::OsString;

use quorate_client::failure::Failure;
use quorate_proto::inspect::{Usage, UsageRequest};

use crate::arguments::bytes;
use crate::context::Context;
use crate::print::{key, size};

/// Print the space that keys take, by prefix, the largest first.
///
/// TOTAL is what counts against the quota. HISTORY is the part of older versions and deletions,
/// which compaction frees.
#[derive(clap::Args)]
pub(crate) struct Du {
    /// Only keys with this prefix.
    prefix: Option<OsString>,
    /// The number of segments after the prefix by which keys are grouped.
    #[arg(long, default_value_t = 1)]
    depth: i64,
    /// What ends a segment.
    #[arg(long, default_value = "/")]
    delimiter: String,
    /// The number of groups.
    #[arg(long, default_value_t = 20)]
    limit: i64,
}

impl Du {
    pub(super) async fn run(self, context: &Context) -> Result<(), Failure> {
        let request = UsageRequest {
            prefix: self.prefix.as_ref().map(bytes).unwrap_or_default(),
            delimiter: self.delimiter,
            depth: self.depth,
            limit: self.limit,
        };
        let response = context.inspect(request).await?;
        let mut rows = response.groups.clone();
        rows.push(Usage {
            name: "(all)".into(),
            ..response.total.clone().unwrap_or_default()
        });
        context.print.columns(&response, &rows, |usage| {
            let size = |bytes: i64| size(bytes.unsigned_abs());
            vec![
                ("TOTAL", size(usage.total_bytes)),
                ("HISTORY", size(usage.history_bytes)),
                ("VALUES", size(usage.value_bytes)),
                ("KEYS", usage.keys.to_string()),
                ("NAME", key(&usage.name)),
            ]
        })
    }
}
