use quorate_client::cli::failure::Failure;
use quorate_proto::etcdserverpb::DowngradeRequest;
use quorate_proto::etcdserverpb::downgrade_request::DowngradeAction;

use crate::arguments::required;
use crate::context::Context;

/// Call etcd's downgrade API (Quorate does not support downgrades).
#[derive(clap::Subcommand)]
pub(crate) enum Downgrade {
    /// Check whether the cluster can be downgraded.
    Validate {
        /// Target version, such as 3.6.
        version: Option<String>,
    },
    /// Start a downgrade.
    Enable {
        /// Target version, such as 3.6.
        version: Option<String>,
    },
    /// Cancel a downgrade.
    Cancel,
}

impl Downgrade {
    pub(super) async fn run(self, Context { client, print }: &Context) -> Result<(), Failure> {
        let (action, name, version) = match self {
            Self::Validate { version } => (DowngradeAction::Validate, "validate", version),
            Self::Enable { version } => (DowngradeAction::Enable, "enable", version),
            Self::Cancel => (DowngradeAction::Cancel, "cancel", Some(String::new())),
        };
        let version = required(version, "TARGET_VERSION not provided")?;
        if version.is_empty() && action != DowngradeAction::Cancel {
            return Err(Failure::arguments("target version not provided"));
        }
        let response = client.write(DowngradeRequest { action: action.into(), version }).await?;
        print.response(&response, |out| {
            let version = &response.version;
            out.line(format_args!("Downgrade {name} success, cluster version {version}"));
        })
    }
}
