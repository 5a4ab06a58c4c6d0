//! The arguments of `quorate migrate`.

use std::error::Error;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use clap::Parser;
use clap::builder::NonEmptyStringValueParser;
use quorate_proto::{duration, shell, size};

/// The flags of `--verify` repeat these, because clap waives `requires` for a flag in conflict.
const NOT_WITH_VERIFY: [&str; 7] =
    ["cut_over", "back", "abort", "force", "confirm_switch", "prefix", "with_v2"];

/// Copy a running etcd cluster and keep the copy in sync until clients switch.
///
/// Start an empty Quorate cluster first. Keys keep their revisions, versions, leases and
/// uncompacted history. Users, roles and passwords are copied too; members and alarms are not.
///
/// Keep writing to etcd until the cut-over: the new cluster rejects writes until then, and rejects
/// reads until the initial copy is complete. You can interrupt this command at any time and rerun
/// it to resume. $TMPDIR needs enough space for an etcd snapshot.
#[derive(Clone, Debug, Eq, Parser, PartialEq)]
#[command(name = "quorate migrate", bin_name = "quorate migrate", disable_version_flag = true)]
pub struct Migrate {
    /// Comma-separated client URLs of the etcd cluster.
    #[arg(long, value_name = "URLS", required_unless_present = "confirm_switch")]
    from: Option<String>,
    /// New cluster's client URLs [default: http://127.0.0.1:2379].
    ///
    /// Without this flag, --confirm-switch connects as quoratectl does: with $ETCDCTL_ENDPOINTS,
    /// $ETCDCTL_CACERT, $ETCDCTL_CERT and $ETCDCTL_KEY.
    #[arg(long, value_name = "URLS")]
    #[allow(rustdoc::bare_urls, reason = "this is the text of --help")]
    pub(crate) to: Option<String>,
    /// Copy only the v3 keys under this prefix.
    ///
    /// Their leases are copied too, but users are not. etcd stays writable for its other clients,
    /// so stop the clients that use the prefix before --cut-over.
    #[arg(long, conflicts_with_all = ["back", "abort", "with_v2"])]
    #[arg(value_parser = NonEmptyStringValueParser::new())]
    pub(crate) prefix: Option<String>,
    /// Continuously compare the copy with etcd and print a report.
    ///
    /// Never writes to etcd. Compares checksums, ranges and watches until interrupted. Exits with 1
    /// if a difference was found.
    #[arg(long, conflicts_with_all = NOT_WITH_VERIFY)]
    pub verify: bool,
    /// Bytes per second that --verify may read.
    ///
    /// Limits the average rate of reads from etcd.
    #[arg(long, value_name = "SIZE", default_value = "3MB", value_parser = rate)]
    #[arg(requires = "verify", conflicts_with_all = NOT_WITH_VERIFY)]
    pub(crate) verify_rate: u64,
    /// Print the values that differ (may reveal secrets).
    #[arg(long, requires = "verify", conflicts_with_all = NOT_WITH_VERIFY)]
    pub(crate) show_values: bool,
    /// Serve --verify metrics at this address.
    #[arg(long, value_name = "IP:PORT")]
    #[arg(requires = "verify", conflicts_with_all = NOT_WITH_VERIFY)]
    pub(crate) listen_metrics: Option<SocketAddr>,
    /// Switch writes from etcd to the new cluster.
    ///
    /// Makes etcd read-only, compares the clusters, and makes the new cluster writable. Without
    /// this flag, the command runs until interrupted. After the cut-over, point clients at the new
    /// cluster, then run with --confirm-switch.
    #[arg(long)]
    pub cut_over: bool,
    /// After the cut-over, replicate writes back to etcd.
    ///
    /// Do not swap --from and --to. etcd is writable while this runs, so wait until all clients
    /// have stopped using it. Add --cut-over to make the new cluster read-only, compare the
    /// clusters, and let clients switch back to etcd.
    #[arg(long)]
    pub back: bool,
    /// Undo --cut-over (only if no client has switched).
    ///
    /// Makes etcd writable again. Also works after an interrupted cut-over. Makes the new cluster
    /// read-only first, and fails if it cannot.
    #[arg(long, conflicts_with_all = ["cut_over", "back"])]
    pub abort: bool,
    /// With --abort, do not contact the new cluster.
    ///
    /// Before using this flag, shut down the new cluster permanently.
    #[arg(long, requires = "abort")]
    pub force: bool,
    /// Confirm that all clients have switched.
    ///
    /// Allows copied leases and v2 TTLs to expire. Until you confirm, any that have not been
    /// renewed in the new cluster are kept alive, since clients may still be renewing them in etcd.
    /// Stop etcd first, unless you need it for --back.
    #[arg(long, conflicts_with_all = ["cut_over", "back", "abort"])]
    pub confirm_switch: bool,
    /// Cancel --cut-over if it stalls for this long.
    #[arg(long, value_name = "DURATION", default_value = "20s", value_parser = timeout)]
    pub(crate) stall_timeout: Duration,
    /// For tests: divide the sizes of batches and pages by this number.
    #[arg(long, hide = true, default_value_t = 1)]
    #[arg(value_parser = clap::value_parser!(u32).range(1..))]
    pub divide_limits: u32,
    /// Cut over although etcd was never compacted.
    ///
    /// Its clients may rely on old revisions, which Quorate compacts by default. To keep them,
    /// first start the new cluster with --auto-compaction-retention=0.
    #[arg(long)]
    pub confirm_retention: bool,
    /// Cut over although etcd uses certificates that Quorate cannot verify.
    ///
    /// The new cluster refuses the clients that depend on them.
    #[arg(long)]
    pub(crate) confirm_certificates: bool,
    /// With --back, continue although the clusters have different users or roles.
    ///
    /// They are not copied back, so etcd accepts its own users with their old passwords.
    #[arg(long, requires = "back")]
    pub allow_different_users: bool,
    /// Do not copy users and roles.
    #[arg(long)]
    pub without_auth: bool,
    /// Copy v2 keys, directories and TTLs.
    ///
    /// They are copied at the cut-over if etcd also has v3 keys, and continuously otherwise.
    #[arg(long, conflicts_with_all = ["without_v2", "back"])]
    pub with_v2: bool,
    /// Comma-separated hidden v2 paths to copy.
    ///
    /// etcd does not list names that start with `_`.
    #[arg(long, value_name = "PATHS", value_delimiter = ',', requires = "with_v2")]
    pub v2_hidden: Vec<String>,
    /// Confirm that etcd has no hidden v2 paths to copy.
    #[arg(long, requires = "with_v2", conflicts_with = "v2_hidden")]
    pub without_v2_hidden: bool,
    /// Confirm that all clients that write v2 keys are stopped.
    ///
    /// Needed if etcd has v2 users or roles, because the cut-over cannot block v2 writes then.
    #[arg(long, requires = "with_v2")]
    pub v2_writers_stopped: bool,
    /// Do not copy v2 keys.
    #[arg(long)]
    pub without_v2: bool,
    /// etcd user with the root role.
    ///
    /// Prompts for the password unless --from-password-file is set. NAME:PASSWORD also works, but
    /// other local users can read it in the process list.
    #[arg(long, value_name = "USER")]
    pub(crate) from_user: Option<String>,
    /// File with the password of --from-user.
    #[arg(long, value_name = "FILE", requires = "from_user")]
    pub(crate) from_password_file: Option<PathBuf>,
    /// CA bundle for etcd.
    #[arg(long, value_name = "FILE")]
    pub(crate) from_cacert: Option<PathBuf>,
    /// Client certificate for etcd.
    #[arg(long, value_name = "FILE", requires = "from_key")]
    pub(crate) from_cert: Option<PathBuf>,
    /// Private key for --from-cert.
    #[arg(long, value_name = "FILE", requires = "from_cert")]
    pub(crate) from_key: Option<PathBuf>,
    /// User for the new cluster [default: $ETCDCTL_USER].
    ///
    /// If users are copied, --from-user takes precedence over that variable. Prompts for the
    /// password unless --to-password-file is set. An empty name means no login.
    #[arg(long, value_name = "USER")]
    pub(crate) to_user: Option<String>,
    /// File with the password of --to-user.
    #[arg(long, value_name = "FILE", requires = "to_user")]
    pub(crate) to_password_file: Option<PathBuf>,
    /// CA bundle for the new cluster [default for https: $ETCDCTL_CACERT].
    #[arg(long, value_name = "FILE")]
    pub(crate) to_cacert: Option<PathBuf>,
    /// Client certificate for the new cluster.
    #[arg(long, value_name = "FILE", requires = "to_key")]
    pub(crate) to_cert: Option<PathBuf>,
    /// Private key for --to-cert.
    #[arg(long, value_name = "FILE", requires = "to_cert")]
    pub(crate) to_key: Option<PathBuf>,
}

fn timeout(text: &str) -> Result<Duration, Box<dyn Error + Send + Sync>> {
    let timeout = duration::parse(text)?;
    if timeout.as_secs() == 0 {
        return Err("expected at least 1s, such as 5m".into());
    }
    Ok(timeout)
}

fn rate(text: &str) -> Result<u64, Box<dyn Error + Send + Sync>> {
    let bytes = size::parse(text)?;
    // A smaller number was meant as megabytes, and the check would never end.
    if bytes < 1000 {
        return Err("expected at least 1kB, such as 3MB".into());
    }
    Ok(bytes)
}

impl Migrate {
    /// A command for the same clusters and keys with another action, for messages. It has no
    /// passwords, so it reads them from the same files or variables, or prompts for them.
    pub fn with_flags(&self, flags: &str) -> String {
        format!("`{}`", self.line(flags))
    }

    /// The same without backticks.
    pub(crate) fn line(&self, flags: &str) -> String {
        let from = shell::quote(&without_logins(self.source_urls()));
        let to = shell::quote(&without_logins(self.target_urls()));
        let mut line = format!("quorate migrate --from {from} --to {to}");
        let with_v2 = self.with_v2 && !flags.contains("--back");
        for (flag, is_set) in [
            (" --with-v2", with_v2),
            (" --without-v2-hidden", with_v2 && self.without_v2_hidden),
            (" --v2-writers-stopped", with_v2 && self.v2_writers_stopped),
            (" --without-v2", self.without_v2),
            (" --confirm-retention", self.confirm_retention),
            (" --confirm-certificates", self.confirm_certificates),
            (" --allow-different-users", self.allow_different_users && flags.contains("--back")),
            (" --without-auth", self.without_auth),
        ] {
            if is_set {
                line += flag;
            }
        }
        let hidden = (with_v2 && !self.v2_hidden.is_empty()).then(|| self.v2_hidden.join(","));
        let name = |user: &Option<String>| Some(user.as_ref()?.split(':').next()?.to_owned());
        let path = |file: &Option<PathBuf>| Some(file.as_ref()?.display().to_string());
        for (flag, value) in [
            ("prefix", self.prefix.clone()),
            ("v2-hidden", hidden),
            ("from-user", name(&self.from_user)),
            ("from-password-file", path(&self.from_password_file)),
            ("from-cacert", path(&self.from_cacert)),
            ("from-cert", path(&self.from_cert)),
            ("from-key", path(&self.from_key)),
            ("to-user", name(&self.to_user)),
            ("to-password-file", path(&self.to_password_file)),
            ("to-cacert", path(&self.to_cacert)),
            ("to-cert", path(&self.to_cert)),
            ("to-key", path(&self.to_key)),
        ] {
            if let Some(value) = value {
                line += &format!(" --{flag}={}", shell::quote(&value));
            }
        }
        format!("{line} {flags}").trim_end().to_owned()
    }

    pub(crate) fn target_urls(&self) -> &str {
        self.to.as_deref().unwrap_or("http://127.0.0.1:2379")
    }

    pub(crate) fn source_urls(&self) -> &str {
        self.from.as_deref().unwrap_or_default()
    }
}

/// Removes `USER:PASSWORD@` from each URL of a list.
fn without_logins(urls: &str) -> String {
    let urls = urls.split(',').map(|url| match url.rsplit_once('@') {
        Some((login, host)) => match login.split_once("://") {
            Some((scheme, _)) => format!("{scheme}://{host}"),
            None => host.to_owned(),
        },
        None => url.to_owned(),
    });
    urls.collect::<Vec<_>>().join(",")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_suggested_command_keeps_all_settings_but_no_password() {
        let line = "migrate --from root:secret@a --to b --cut-over --with-v2 --v2-hidden=/_a,/_b \
                    --without-auth --from-user=root:secret --to-cacert=ca.crt --to-user=ann \
                    --to-password-file=file";
        let command = Migrate::parse_from(line.split(' '));
        assert_eq!(
            command.with_flags("--abort"),
            "`quorate migrate --from a --to b --with-v2 --without-auth --v2-hidden=/_a,/_b \
             --from-user=root --to-user=ann --to-password-file=file --to-cacert=ca.crt --abort`"
        );
        let back = command.with_flags("--back");
        assert!(Migrate::try_parse_from(back.trim_matches('`').split(' ').skip(1)).is_ok());
    }
}
