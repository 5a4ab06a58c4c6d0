//! The global flags of `quoratectl`: how to connect to a cluster.

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::time::Duration;

use crate::Settings;
use clap::builder::{BoolishValueParser, OsStringValueParser, TypedValueParser};
use clap::parser::ValueSource;
use clap::{Arg, ArgAction, ArgMatches, Command};
use quorate_proto::{duration, size};

use crate::cli::discovery;
use crate::cli::failure::Failure;
use crate::cli::note;
use crate::cli::retries::note_notices;
use crate::cli::terminal::read_password;

/// What a `--keepalive-timeout` of 0 means to etcdctl.
const FALLBACK_KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(20);

/// How to connect to a cluster.
#[derive(clap::Args)]
#[command(next_help_heading = "Global options")]
pub struct ConnectionFlags {
    /// Comma-separated client URLs of the members, tried in order.
    #[arg(long, value_delimiter = ',', default_value = "127.0.0.1:2379")]
    pub endpoints: Vec<String>,
    /// Discover endpoints from this domain's SRV records.
    #[arg(short, long, value_name = "DOMAIN")]
    pub discovery_srv: Option<String>,
    /// Service name suffix, if the domain has SRV records for several clusters.
    #[arg(long, default_value = "", hide_default_value = true, value_name = "NAME")]
    pub discovery_srv_name: String,
    /// Accept non-TLS endpoints from SRV records.
    ///
    /// If false, certificates must match the domain.
    #[arg(long, default_value = "true", action = ArgAction::SetTrue)]
    pub insecure_discovery: bool,
    /// Connection timeout (0 = use --command-timeout).
    #[arg(long, value_parser = duration::parse, default_value = "2s")]
    pub dial_timeout: Duration,
    /// Timeout for short-running commands.
    #[arg(long, value_parser = duration::parse, default_value = "5s")]
    pub command_timeout: Duration,
    /// Idle time before a keepalive ping is sent.
    #[arg(long, value_parser = duration::parse, default_value = "2s")]
    pub keepalive_time: Duration,
    /// Timeout for keepalive pings.
    #[arg(long, value_parser = duration::parse, default_value = "6s")]
    pub keepalive_timeout: Duration,
    /// Maximum request size (0 = the server's limit).
    #[arg(long, default_value_t = 0, value_name = "SIZE", value_parser = bytes)]
    pub max_request_bytes: usize,
    /// Maximum response size (0 = unlimited).
    #[arg(long, default_value_t = 0, value_name = "SIZE", value_parser = bytes)]
    pub max_recv_bytes: usize,
    /// Authenticate with this token instead of --user and --password.
    #[arg(long, default_value = "", hide_default_value = true, value_name = "TOKEN")]
    pub auth_jwt_token: String,
    /// User, as NAME or NAME:PASSWORD. Prompts for the password if omitted.
    #[arg(long, default_value = "", hide_default_value = true)]
    pub user: String,
    /// Password, if not included in --user.
    #[arg(long, default_value = "", hide_default_value = true)]
    pub password: String,
    /// CA bundle for verifying servers. Enables TLS.
    #[arg(long, value_name = "FILE", value_parser = any_path())]
    pub cacert: Option<PathBuf>,
    /// Client certificate.
    #[arg(long, value_name = "FILE", value_parser = any_path())]
    pub cert: Option<PathBuf>,
    /// Private key for --cert.
    #[arg(long, value_name = "FILE", value_parser = any_path())]
    pub key: Option<PathBuf>,
    /// Use plaintext for endpoints that have no URL scheme.
    #[arg(long, default_value = "true", action = ArgAction::SetTrue)]
    pub insecure_transport: bool,
    /// Skip server certificate verification (for testing only).
    #[arg(long)]
    pub insecure_skip_tls_verify: bool,
    /// Log connection attempts to standard error.
    #[arg(long)]
    pub debug: bool,
}

fn bytes(text: &str) -> Result<usize, size::SizeError> {
    usize::try_from(size::parse(text)?).or(Err(size::SizeError::Invalid))
}

/// Also accepts an empty path, for which [`ConnectionFlags::resolve`] has etcdctl's error.
fn any_path() -> impl TypedValueParser<Value = PathBuf> {
    OsStringValueParser::new().map(PathBuf::from)
}

impl ConnectionFlags {
    /// Looks up the endpoints, splits NAME:PASSWORD, and prompts for a missing password.
    ///
    /// # Errors
    /// If a file name is empty, there are no SRV records, or the password cannot be read.
    pub async fn resolve(mut self) -> Result<Settings, Failure> {
        let files = [&self.cert, &self.key, &self.cacert];
        for (flag, file) in ["cert", "key", "cacert"].into_iter().zip(files) {
            if file.as_deref() == Some(Path::new("")) {
                let text = format!("empty string is passed to --{flag} option");
                return Err(Failure::arguments(text));
            }
        }
        // As in etcdctl, zero and an empty string mean that the flag is not set.
        if self.dial_timeout.is_zero() {
            self.dial_timeout = self.command_timeout;
        }
        if self.keepalive_timeout.is_zero() {
            self.keepalive_timeout = FALLBACK_KEEPALIVE_TIMEOUT;
        }
        self.discovery_srv.take_if(|domain| domain.is_empty());
        if let Some(domain) = &self.discovery_srv {
            let cluster = &self.discovery_srv_name;
            let insecure = self.insecure_discovery;
            self.endpoints = discovery::endpoints(domain, cluster, insecure).await?;
        }
        with_password(self.into_settings())
    }

    fn into_settings(self) -> Settings {
        // SRV records can be forged, so secure discovery requires the domain, not their host.
        let domain = if self.insecure_discovery { None } else { self.discovery_srv };
        Settings {
            endpoints: self.endpoints,
            dial_timeout: self.dial_timeout,
            request_timeout: self.command_timeout,
            keepalive_time: self.keepalive_time,
            keepalive_timeout: self.keepalive_timeout,
            max_request_bytes: self.max_request_bytes,
            max_response_bytes: self.max_recv_bytes,
            user: self.user,
            password: self.password,
            token: self.auth_jwt_token,
            cacert: self.cacert,
            cert: self.cert,
            key: self.key,
            loaded_tls: None,
            tls_by_default: !self.insecure_transport,
            server_name: domain.map(|domain| domain.trim_end_matches('.').to_owned()),
            insecure_skip_tls_verify: self.insecure_skip_tls_verify,
            proxy: proxy_variable("HTTPS_PROXY"),
            no_proxy: proxy_variable("NO_PROXY"),
            includes_advice: false,
            on_notice: Some(note_notices(self.debug)),
        }
    }
}

/// As in Go, the name in lower case counts if the other one is unset or empty.
fn proxy_variable(name: &str) -> String {
    let value = std::env::var_os(name).filter(|value| !value.is_empty());
    let value = value.or_else(|| std::env::var_os(name.to_lowercase()));
    // A value that is not UTF-8 is malformed, not absent.
    value.unwrap_or_default().to_string_lossy().into_owned()
}

/// Splits a user that is written as NAME:PASSWORD, or prompts for a missing password.
///
/// # Errors
/// If the password cannot be read.
pub fn with_password(mut settings: Settings) -> Result<Settings, Failure> {
    if !settings.user.is_empty() && settings.password.is_empty() && settings.token.is_empty() {
        match settings.user.split_once(':') {
            Some((name, password)) => {
                settings.password = password.to_owned();
                settings.user = name.to_owned();
            }
            None => settings.password = read_password("Password: ")?,
        }
    }
    Ok(settings)
}

/// Variables that only `quoratectl` reads, or only etcdctl.
const OTHER_VARIABLES: [&str; 5] = ["API", "HEX", "WATCH_KEY", "WATCH_RANGE_END", "WRITE_OUT"];

/// Returns flags for those environment variables whose names are `ETCDCTL_` and a global flag of
/// `command`, unless `matches` has the flag from the command line. Warns about unknown flags.
pub fn flags_from_variables(
    command: &Command,
    matches: &ArgMatches,
    variables: impl IntoIterator<Item = (OsString, OsString)>,
) -> Vec<OsString> {
    let mut flags = Vec::new();
    for (variable, value) in variables {
        let name = variable.to_str();
        let name = name.and_then(|name| name.strip_prefix("ETCDCTL_"));
        let Some(suffix) = name else {
            continue;
        };
        // As in etcdctl, an empty variable counts as not set.
        if value.is_empty() {
            continue;
        }
        let name = suffix.to_lowercase().replace('_', "-");
        let mut globals = command.get_arguments().filter(|arg| arg.is_global_set());
        let Some(arg) = globals.find(|arg| arg.get_long() == Some(&name)) else {
            if !OTHER_VARIABLES.contains(&suffix) {
                note!("warning: ignoring {}: there is no --{name} flag", variable.display());
            }
            continue;
        };
        if matches.value_source(arg.get_id().as_str()) != Some(ValueSource::CommandLine) {
            let mut flag = OsString::from(format!("--{name}="));
            flag.push(value);
            flags.push(flag);
        }
    }
    flags
}

/// Accepts the flags of a program also after its subcommands, and switches such as `--debug=false`,
/// like Go.
pub fn with_global_flags(command: Command) -> Command {
    with_go_booleans(command.mut_args(|arg| arg.global(true)))
}

/// Accepts switches such as `--prefix=false`, and values such as `--rev -1`, like Go.
pub fn with_go_booleans(command: Command) -> Command {
    let switch = |arg: Arg| {
        if !matches!(arg.get_action(), ArgAction::SetTrue) {
            let has_one_value = arg.get_action().takes_values() && arg.get_num_args().is_none();
            return if has_one_value && !arg.is_positional() {
                arg.allow_hyphen_values(true)
            } else {
                arg
            };
        }
        let is_on = arg.get_default_values().iter().any(|value| value == "true");
        arg.action(ArgAction::Set)
            .num_args(0..=1)
            .require_equals(true)
            .value_parser(BoolishValueParser::new())
            .default_value(if is_on { "true" } else { "false" })
            .default_missing_value("true")
            .hide_default_value(!is_on)
            .hide_possible_values(true)
            .value_name("BOOL")
    };
    command.mut_args(switch).mut_subcommands(with_go_booleans)
}

#[cfg(test)]
mod tests {
    use clap::{Args as _, FromArgMatches as _};

    use super::*;

    fn parse(flags: &[&str]) -> ConnectionFlags {
        let command = ConnectionFlags::augment_args(Command::new("test").no_binary_name(true));
        let matches = with_go_booleans(command).get_matches_from(flags);
        ConnectionFlags::from_arg_matches(&matches).unwrap()
    }

    #[test]
    fn zero_timeouts_and_an_empty_domain_count_as_not_set() {
        let flags = ["--dial-timeout=0", "--keepalive-timeout=0", "--discovery-srv="];
        let resolved = crate::cli::runtime().unwrap().block_on(parse(&flags).resolve());
        let resolved = resolved.map_err(|failure| failure.text).unwrap();
        assert_eq!(resolved.dial_timeout, Duration::from_secs(5));
        assert_eq!(resolved.keepalive_timeout, Duration::from_secs(20));
        assert_eq!(resolved.endpoints, ["127.0.0.1:2379"]);
    }

    #[test]
    fn secure_discovery_requires_a_certificate_for_the_domain() {
        let flags = ["--discovery-srv=example.org.", "--insecure-discovery=false"];
        let server_name = |flags: &[&str]| parse(flags).into_settings().server_name;
        assert_eq!(server_name(&flags).as_deref(), Some("example.org"));
        assert_eq!(server_name(&flags[..1]), None);
    }
}
