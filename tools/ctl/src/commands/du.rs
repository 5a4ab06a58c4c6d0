use std::ffi::OsString;

use quorate_client::cli::failure::Failure;
use quorate_kubernetes::DEFAULT_ROOT;
use quorate_proto::inspect::{
    Grouping, Usage, UsageRequest, UsageResponse, Writes, WritesRequest, WritesResponse,
};

use crate::arguments::bytes;
use crate::context::Context;
use crate::print::{Format, key, size};

/// Show which keys use the most space.
///
/// TOTAL counts against the quota. HISTORY is the space used by old versions and deleted keys,
/// which compaction frees.
///
/// With no prefix and no --by, also breaks down Kubernetes objects by kind, namespace and write
/// count.
#[derive(clap::Args)]
pub(crate) struct Du {
    /// Only keys with this prefix.
    prefix: Option<OsString>,
    /// Group by.
    #[arg(long, ignore_case = true)]
    by: Option<By>,
    /// Grouping depth below the prefix, in segments.
    #[arg(long, default_value_t = 1)]
    depth: i64,
    /// Key segment separator.
    #[arg(long, default_value = "/")]
    delimiter: String,
    /// Maximum rows per table.
    #[arg(long, default_value_t = 20)]
    limit: i64,
    /// Same as kube-apiserver's --etcd-prefix.
    #[arg(long, value_name = "PREFIX", default_value = DEFAULT_ROOT)]
    etcd_prefix: String,
}

#[derive(Clone, Copy, clap::ValueEnum)]
enum By {
    /// Space used per key prefix.
    Prefix,
    /// Space used per key.
    Key,
    /// Space used per Kubernetes resource type.
    Kind,
    /// Space used per Kubernetes namespace.
    Namespace,
    /// Most frequently written keys in the last 100,000 changes.
    Writes,
}

impl Du {
    pub(super) async fn run(self, context: &Context) -> Result<(), Failure> {
        let prefix = self.prefix.as_ref().map(bytes).unwrap_or_default();
        let grouping = match self.by.unwrap_or(By::Prefix) {
            By::Prefix => Grouping::ByPrefix,
            By::Key => Grouping::ByKey,
            By::Kind => Grouping::ByKind,
            By::Namespace => Grouping::ByNamespace,
            By::Writes => return print_writes(context, &self.writes(context, &prefix).await?),
        };
        let usage = self.usage(context, &prefix, grouping).await?;
        print_usage(context, &usage)?;
        // Other formats have one response.
        let is_text = matches!(context.print.format, Format::Simple | Format::Table);
        if self.by.is_none() && prefix.is_empty() && is_text {
            self.print_kubernetes(context).await?;
        }
        Ok(())
    }

    /// Prints the lists of Kubernetes' objects, if there are any.
    async fn print_kubernetes(&self, context: &Context) -> Result<(), Failure> {
        let root = format!("{}/", self.etcd_prefix.trim_end_matches('/')).into_bytes();
        for grouping in [Grouping::ByKind, Grouping::ByNamespace] {
            let usage = self.usage(context, &root, grouping).await?;
            if usage.groups.is_empty() {
                return Ok(());
            }
            context.print.line("")?;
            print_usage(context, &usage)?;
        }
        let writes = self.writes(context, &root).await?;
        context.print.line("")?;
        print_writes(context, &writes)
    }

    async fn usage(
        &self,
        context: &Context,
        prefix: &[u8],
        grouping: Grouping,
    ) -> Result<UsageResponse, Failure> {
        let request = UsageRequest {
            prefix: prefix.to_vec().into(),
            delimiter: self.delimiter.clone(),
            depth: self.depth,
            limit: self.limit,
            grouping: grouping.into(),
            kubernetes_root: self.etcd_prefix.clone(),
        };
        context.inspect(request).await
    }

    async fn writes(&self, context: &Context, prefix: &[u8]) -> Result<WritesResponse, Failure> {
        let request = WritesRequest {
            prefix: prefix.to_vec().into(),
            limit: self.limit,
            // As many changes as the member counts.
            since_revision: 1,
            grouping: Grouping::ByKey.into(),
            ..WritesRequest::default()
        };
        context.inspect(request).await
    }
}

fn print_usage(context: &Context, response: &UsageResponse) -> Result<(), Failure> {
    let heading = match response.grouping() {
        Grouping::ByPrefix | Grouping::ByKey => "NAME",
        Grouping::ByKind => "KIND",
        Grouping::ByNamespace => "NAMESPACE",
    };
    let mut rows = response.groups.clone();
    rows.push(Usage { name: "(all)".into(), ..response.total.clone().unwrap_or_default() });
    context.print.columns(response, &rows, |usage| {
        let size = |bytes: i64| size(bytes.unsigned_abs());
        let name = match &usage.name[..] {
            b"" => "(none)".to_owned(),
            name => key(name),
        };
        vec![
            ("TOTAL", size(usage.total_bytes)),
            ("HISTORY", size(usage.history_bytes)),
            ("VALUES", size(usage.value_bytes)),
            ("KEYS", usage.keys.to_string()),
            (heading, name),
        ]
    })
}

fn print_writes(context: &Context, response: &WritesResponse) -> Result<(), Failure> {
    let mut rows = response.groups.clone();
    rows.push(Writes { name: "(all)".into(), ..response.total.clone().unwrap_or_default() });
    // An older member reports no period. Its two times may come from different clocks.
    let period_ms = match response.period_ms {
        0 => response.last_at.saturating_sub(response.first_at),
        period_ms => period_ms,
    };
    context.print.columns(response, &rows, |writes| {
        let rate = match period_ms {
            // A rate over less than a second says nothing.
            0..1_000 => "-".to_owned(),
            _ => format!("{:.1}", writes.count as f64 * 60e3 / period_ms as f64),
        };
        vec![("WRITES", writes.count.to_string()), ("PER MINUTE", rate), ("KEY", key(&writes.name))]
    })
}
