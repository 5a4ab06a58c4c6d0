//! Refuses settings of the providers' own tools that the library `object_store` does not read.
//!
//! Without credentials, the library asks the machine's metadata service. That hangs on a laptop,
//! and on a cloud machine it uses another identity than the operator has chosen. No I/O.
//!
//! CREDENTIALS-1: a client is not created if a setting that it ignores would choose its
//!     credentials or its endpoint.

use std::path::{Path, PathBuf};

use quorate_backup::BackupError;

use crate::provider::{Provider, Variables};

/// Returns the text of a file; `None` if it cannot be read.
pub(crate) type ReadFile<'a> = &'a dyn Fn(&Path) -> Option<String>;

/// What one provider's tools and the library do with variables. `NAME=VALUE` matches only that
/// value, and `NAME` any.
struct Rules {
    /// With all variables of one of these sets, the library does not fall back to the default
    /// metadata service, or does so on purpose.
    sources: &'static [&'static [&'static str]],
    /// Variables that the library reads only as part of such a set, and what else it needs.
    partial: &'static [(&'static str, &'static str)],
    /// Variables about credentials that it never reads.
    unread: &'static [&'static str],
    advice: &'static str,
    /// Variables that choose an endpoint, and that it never reads.
    unread_endpoints: &'static [&'static str],
    /// Any of these overrides them.
    endpoints: &'static [&'static str],
    endpoint_advice: &'static str,
}

const S3: Rules = Rules {
    sources: &[
        &["AWS_ACCESS_KEY_ID"],
        &["AWS_SECRET_ACCESS_KEY"],
        &["AWS_WEB_IDENTITY_TOKEN_FILE", "AWS_ROLE_ARN"],
        &["AWS_CONTAINER_CREDENTIALS_RELATIVE_URI"],
        &["AWS_CONTAINER_CREDENTIALS_FULL_URI", "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE"],
        &["AWS_METADATA_ENDPOINT"],
        &["AWS_SKIP_SIGNATURE=true"],
    ],
    partial: &[
        ("AWS_SESSION_TOKEN", "AWS_ACCESS_KEY_ID"),
        ("AWS_ROLE_ARN", "AWS_WEB_IDENTITY_TOKEN_FILE"),
        ("AWS_WEB_IDENTITY_TOKEN_FILE", "AWS_ROLE_ARN"),
        ("AWS_CONTAINER_CREDENTIALS_FULL_URI", "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE"),
    ],
    unread: &[
        "AWS_PROFILE",
        "AWS_DEFAULT_PROFILE",
        "AWS_ACCESS_KEY",
        "AWS_SECRET_KEY",
        "AWS_SECURITY_TOKEN",
        "AWS_CREDENTIAL_FILE",
        "AWS_CREDENTIAL_PROFILES_FILE",
        "AWS_EC2_METADATA_DISABLED=true",
        "AWS_EC2_METADATA_SERVICE_ENDPOINT",
        "AWS_EC2_METADATA_SERVICE_ENDPOINT_MODE=ipv6",
    ],
    advice: "Set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, in a shell with `eval \"$(aws \
             configure export-credentials --format env)\"`",
    unread_endpoints: &["AWS_USE_FIPS_ENDPOINT=true"],
    endpoints: &["AWS_ENDPOINT", "AWS_ENDPOINT_URL", "AWS_ENDPOINT_URL_S3"],
    endpoint_advice: "AWS_ENDPOINT=https://BUCKET.s3-fips.REGION.amazonaws.com and \
                      AWS_VIRTUAL_HOSTED_STYLE_REQUEST=true",
};

const GOOGLE: Rules = Rules {
    sources: &[
        &["GOOGLE_APPLICATION_CREDENTIALS"],
        &["GOOGLE_SERVICE_ACCOUNT"],
        &["GOOGLE_SERVICE_ACCOUNT_PATH"],
        &["GOOGLE_SERVICE_ACCOUNT_KEY"],
        &["SERVICE_ACCOUNT"],
        &["GOOGLE_BEARER_TOKEN"],
        &["GOOGLE_SKIP_SIGNATURE=true"],
    ],
    partial: &[],
    unread: &[
        "GOOGLE_CREDENTIALS",
        "GOOGLE_APPLICATION_CREDENTIALS_JSON",
        "GOOGLE_CLOUD_CREDENTIALS",
        "GOOGLE_CLOUD_KEYFILE",
        "GOOGLE_CLOUD_KEYFILE_JSON",
        "GCLOUD_KEYFILE_JSON",
        "GOOGLE_OAUTH_ACCESS_TOKEN",
        "GOOGLE_IMPERSONATE_SERVICE_ACCOUNT",
        "CLOUDSDK_CONFIG",
        "CLOUDSDK_ACTIVE_CONFIG_NAME",
        "CLOUDSDK_CORE_ACCOUNT",
        "CLOUDSDK_AUTH_ACCESS_TOKEN",
        "CLOUDSDK_AUTH_ACCESS_TOKEN_FILE",
        "CLOUDSDK_AUTH_CREDENTIAL_FILE_OVERRIDE",
        "CLOUDSDK_AUTH_IMPERSONATE_SERVICE_ACCOUNT",
        "NO_GCE_CHECK=true",
    ],
    advice: "Set GOOGLE_SERVICE_ACCOUNT to a key file, or in a shell run `export \
             GOOGLE_BEARER_TOKEN=$(gcloud auth print-access-token)`",
    unread_endpoints: &["STORAGE_EMULATOR_HOST", "CLOUDSDK_API_ENDPOINT_OVERRIDES_STORAGE"],
    endpoints: &["GOOGLE_BASE_URL"],
    endpoint_advice: "GOOGLE_BASE_URL",
};

const AZURE: Rules = Rules {
    sources: &[
        &["AZURE_STORAGE_ACCOUNT_KEY"],
        &["AZURE_STORAGE_SAS_TOKEN"],
        &["AZURE_STORAGE_TOKEN"],
        &["AZURE_CLIENT_ID", "AZURE_TENANT_ID", "AZURE_CLIENT_SECRET"],
        &["AZURE_CLIENT_ID", "AZURE_TENANT_ID", "AZURE_FEDERATED_TOKEN_FILE"],
        &["AZURE_FABRIC_SESSION_TOKEN"],
        &["AZURE_CREDENTIAL_TYPE"],
        &["IDENTITY_ENDPOINT"],
        &["AZURE_USE_AZURE_CLI=true"],
        &["AZURE_STORAGE_USE_EMULATOR=true"],
        &["AZURE_SKIP_SIGNATURE=true"],
    ],
    partial: &[
        ("AZURE_CLIENT_SECRET", "AZURE_CLIENT_ID and AZURE_TENANT_ID"),
        ("AZURE_FEDERATED_TOKEN_FILE", "AZURE_CLIENT_ID and AZURE_TENANT_ID"),
    ],
    unread: &[
        "AZURE_STORAGE_CONNECTION_STRING",
        "AZURE_STORAGE_KEY",
        "AZURE_STORAGE_AUTH_MODE",
        "AZURE_CLIENT_CERTIFICATE_PATH",
        "AZURE_USERNAME",
        "AZURE_PASSWORD",
        "AZURE_CONFIG_DIR",
        "AZURE_POD_IDENTITY_AUTHORITY_HOST",
        "MSI_ENDPOINT",
    ],
    advice: "Set AZURE_STORAGE_ACCOUNT_NAME and AZURE_STORAGE_ACCOUNT_KEY, or run `az login` and \
             set AZURE_USE_AZURE_CLI=true",
    unread_endpoints: &["AZURE_STORAGE_SERVICE_ENDPOINT"],
    endpoints: &["AZURE_STORAGE_ENDPOINT"],
    endpoint_advice: "AZURE_STORAGE_ENDPOINT",
};

/// The variables that name the files with AWS's profiles, and their defaults below `HOME`.
const AWS_FILES: [(&str, &str); 2] =
    [("AWS_SHARED_CREDENTIALS_FILE", ".aws/credentials"), ("AWS_CONFIG_FILE", ".aws/config")];
/// The keys with which a profile chooses credentials.
const AWS_PROFILE_KEYS: [&str; 6] = [
    "aws_access_key_id",
    "credential_process",
    "login_session",
    "role_arn",
    "sso_session",
    "sso_start_url",
];
/// The library reads this file below `HOME`.
const GOOGLE_FILE: &str = ".config/gcloud/application_default_credentials.json";

/// The variables of a process, for one provider.
pub(crate) struct Settings<'a> {
    pub(crate) provider: Provider,
    pub(crate) variables: &'a Variables,
    pub(crate) read_file: ReadFile<'a>,
}

impl Settings<'_> {
    /// # Errors
    /// [`BackupError::Variable`]; [`BackupError::Store`] for a file.
    pub(crate) fn check(&self) -> Result<(), BackupError> {
        let rules = match self.provider {
            Provider::S3 => &S3,
            Provider::Google => &GOOGLE,
            Provider::Azure => &AZURE,
        };
        if let Some(name) = self.first_of(rules.unread_endpoints)
            && self.first_of(rules.endpoints).is_none()
        {
            let reason = format!("Quorate does not read it. Set {}", rules.endpoint_advice);
            return Err(BackupError::Variable(name, reason));
        }
        if self.has_credentials(rules) {
            return Ok(());
        }
        let advice = format!("{}. To use this machine's own identity instead,", rules.advice);
        if let Some(name) = self.first_of(rules.unread) {
            let reason = format!(
                "Quorate does not read it, and has no other credentials. {advice} unset {name}"
            );
            return Err(BackupError::Variable(name, reason));
        }
        if let Some((name, needed)) = rules.partial.iter().find(|(name, _)| self.has(name)) {
            let reason = format!("it has no effect without {needed}. {advice} unset {name}");
            return Err(BackupError::Variable((*name).to_owned(), reason));
        }
        if self.provider == Provider::S3 {
            self.check_aws_files(&advice)?;
        }
        Ok(())
    }

    fn check_aws_files(&self, advice: &str) -> Result<(), BackupError> {
        for (name, default) in AWS_FILES {
            if let Some(path) = self.value(name).map(PathBuf::from).or(self.in_home(default))
                && (self.read_file)(&path).is_some_and(|text| has_default_credentials(&text))
            {
                return Err(BackupError::Store(format!(
                    "{} has a default profile, but Quorate does not use profiles, and has no other \
                     credentials. {advice} set {name}=/dev/null",
                    path.display()
                )));
            }
        }
        Ok(())
    }

    fn has_credentials(&self, rules: &Rules) -> bool {
        if rules.sources.iter().any(|set| set.iter().all(|pattern| self.has(pattern))) {
            return true;
        }
        self.provider == Provider::Google
            && self.in_home(GOOGLE_FILE).is_some_and(|path| (self.read_file)(&path).is_some())
    }

    /// The name in the first of these patterns that matches.
    fn first_of(&self, patterns: &[&str]) -> Option<String> {
        let pattern = patterns.iter().find(|pattern| self.has(pattern))?;
        pattern.split('=').next().map(str::to_owned)
    }

    fn has(&self, pattern: &str) -> bool {
        match pattern.split_once('=') {
            None => self.value(pattern).is_some(),
            Some((name, "true")) => self.value(name).is_some_and(is_true),
            Some((name, expected)) => {
                self.value(name).is_some_and(|value| value.eq_ignore_ascii_case(expected))
            }
        }
    }

    /// The value of a variable or of a synonym, unless it is empty.
    fn value(&self, name: &str) -> Option<&str> {
        let mut variables = self.variables.iter().filter(|(_, value)| !value.is_empty());
        let (_, value) = variables.find(|(other, _)| self.provider.is_same_setting(name, other))?;
        Some(value)
    }

    fn in_home(&self, path: &str) -> Option<PathBuf> {
        Some(Path::new(self.value("HOME")?).join(path))
    }
}

/// As the library parses a boolean.
fn is_true(value: &str) -> bool {
    ["1", "true", "on", "yes", "y"].contains(&&value.to_ascii_lowercase()[..])
}

/// A default profile with only a region is common on machines with a role.
fn has_default_credentials(profiles: &str) -> bool {
    let mut is_default = false;
    for line in profiles.lines().map(str::trim) {
        if line.starts_with('[') {
            is_default = line.starts_with("[default]") || line.starts_with("[profile default]");
        } else if is_default
            && let Some((key, _)) = line.split_once('=')
            && AWS_PROFILE_KEYS.contains(&&key.trim().to_ascii_lowercase()[..])
        {
            return true;
        }
    }
    false
}

#[cfg(test)]
mod tests {
    use super::*;

    const PROVIDERS: [(Provider, &Rules); 3] =
        [(Provider::S3, &S3), (Provider::Google, &GOOGLE), (Provider::Azure, &AZURE)];

    fn variable(pattern: &str) -> (String, String) {
        let (name, value) = pattern.split_once('=').unwrap_or((pattern, "hunter22"));
        (name.to_owned(), value.to_owned())
    }

    /// Returns the error. `file` is the text of `/home/.aws/config`.
    fn refusal(provider: Provider, patterns: &[&str], file: &str) -> Option<String> {
        let variables: Vec<_> = patterns.iter().map(|pattern| variable(pattern)).collect();
        let settings = Settings {
            provider,
            variables: &variables,
            read_file: &|path| (path == "/home/.aws/config").then(|| file.to_owned()),
        };
        settings.check().err().map(|error| error.to_string())
    }

    /// CREDENTIALS-1: this fails if a new version of the library reads more, or less.
    #[test]
    fn the_rules_agree_with_what_the_library_reads() {
        for (provider, rules) in PROVIDERS {
            for pattern in [rules.unread, rules.unread_endpoints].concat() {
                assert!(!provider.reads(&variable(pattern).0), "{pattern}");
            }
            let mut read = rules.sources.concat();
            read.extend(rules.endpoints);
            read.extend(rules.partial.iter().map(|(name, _)| name));
            for pattern in read {
                assert!(provider.reads(&variable(pattern).0), "{pattern}");
            }
        }
    }

    #[test]
    fn an_ignored_credential_is_refused_unless_another_setting_has_credentials() {
        for (provider, rules) in PROVIDERS {
            assert_eq!(refusal(provider, &[], ""), None);
            let partial = rules.partial.iter().map(|(name, _)| name);
            for pattern in rules.unread.iter().chain(partial) {
                let error = refusal(provider, &[pattern], "").expect(pattern);
                let (name, _) = variable(pattern);
                assert!(error.ends_with(&format!("unset {name}")), "{error}");
                assert!(!error.contains("hunter22"), "{error}");
                assert_eq!(refusal(provider, &[&format!("{name}=")], ""), None);
                for source in rules.sources {
                    assert_eq!(refusal(provider, &[source, &[*pattern][..]].concat(), ""), None);
                }
            }
        }
        let synonym = ["AZURE_STORAGE_KEY", "AZURE_STORAGE_ACCESS_KEY"];
        assert_eq!(refusal(Provider::Azure, &synonym, ""), None);
        assert_eq!(refusal(Provider::Google, &["AWS_PROFILE"], ""), None);
    }

    #[test]
    fn an_ignored_endpoint_is_refused_even_with_credentials() {
        for (provider, rules) in PROVIDERS {
            for pattern in rules.unread_endpoints {
                let error = refusal(provider, &[pattern, rules.sources[0][0]], "").expect(pattern);
                assert!(error.contains(rules.endpoints[0]), "{error}");
                assert_eq!(refusal(provider, &[pattern, rules.endpoints[0]], ""), None);
            }
        }
        assert_eq!(refusal(Provider::S3, &["AWS_USE_FIPS_ENDPOINT=false"], ""), None);
    }

    #[test]
    fn a_default_profile_is_refused_only_if_it_has_credentials() {
        let region_only = "[default]\nregion = r\n[profile other]\nsso_session = s\n";
        assert_eq!(refusal(Provider::S3, &["HOME=/home"], region_only), None);
        let login = "[default]\r\nregion = r\r\nsso_session = s\r\n";
        let error = refusal(Provider::S3, &["HOME=/home"], login).unwrap();
        let advice = error.rsplit(' ').next().unwrap();
        assert_eq!(refusal(Provider::S3, &["HOME=/home", advice], login), None);
        assert_eq!(refusal(Provider::S3, &["HOME=/home", "AWS_ACCESS_KEY_ID"], login), None);
    }
}
