//! Configures the client of an object store from environment variables.

use std::str::FromStr;
use std::time::Duration;

use hyper_util::client::proxy::matcher::Matcher;
use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey, Checksum};
use object_store::azure::{AzureConfigKey, MicrosoftAzureBuilder};
use object_store::gcp::{GoogleCloudStorageBuilder, GoogleConfigKey};
use object_store::{BackoffConfig, Certificate, ClientOptions, Error, ObjectStore, RetryConfig};
use quorate_backup::BackupError;

use crate::secrets::{environment, store_error, without_secrets};

/// R2 and GCS accept one write to a name per second, and a failed write may have arrived.
const RETRY_PAUSE: Duration = Duration::from_secs(1);
/// Time limit of a request. The library's 30 s are too short for parallel downloads on a slow link.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(600);
/// Time limit for connecting. It includes the DNS lookup, which alone takes the library's 5 s if a
/// name server is silent.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(30);
/// Time limit for the head of a response, including the upload, and for each piece of its body.
const READ_TIMEOUT: Duration = Duration::from_secs(60);
/// Names a file of further CAs to trust.
const CA_BUNDLE: &str = "AWS_CA_BUNDLE";

/// A kind of object store.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Provider {
    S3,
    Google,
    Azure,
}

/// Name and value of environment variables.
pub(crate) type Variables = [(String, String)];

impl Provider {
    /// Creates a client. Sends no request.
    pub(crate) fn client(self, bucket: &str) -> Result<Box<dyn ObjectStore>, BackupError> {
        let variables = environment();
        let bundle = variables.iter().find(|(name, path)| name == CA_BUNDLE && !path.is_empty());
        let authorities = match bundle {
            Some((_, path)) if self == Self::S3 => read_authorities(path)?,
            Some(_) | None => Vec::new(),
        };
        self.client_with(bucket, variables, &authorities)
    }

    /// As [`Self::client`], but checks only the variables that the library reads.
    pub(crate) fn check_variables(self, bucket: &str) -> Result<(), BackupError> {
        self.client_with(bucket, environment(), &[]).map(drop)
    }

    /// Whether two names are equal, or synonyms for the library.
    pub(crate) fn is_same_setting(self, one: &str, other: &str) -> bool {
        fn is_same<K: FromStr + PartialEq>(one: &str, other: &str) -> bool {
            one.to_ascii_lowercase().parse::<K>().ok() == other.to_ascii_lowercase().parse().ok()
        }
        if !self.reads(one) || !self.reads(other) {
            return one == other;
        }
        match self {
            Self::S3 => is_same::<AmazonS3ConfigKey>(one, other),
            Self::Google => is_same::<GoogleConfigKey>(one, other),
            Self::Azure => is_same::<AzureConfigKey>(one, other),
        }
    }

    /// Whether the library uses a variable. Those of the provider's other tools may have any value.
    pub(crate) fn reads(self, name: &str) -> bool {
        let key = name.to_ascii_lowercase();
        match self {
            Self::S3 => name.starts_with("AWS_") && key.parse::<AmazonS3ConfigKey>().is_ok(),
            Self::Google => {
                (name.starts_with("GOOGLE_") || name == "SERVICE_ACCOUNT")
                    && key.parse::<GoogleConfigKey>().is_ok()
            }
            Self::Azure => {
                (name.starts_with("AZURE_") || name == "IDENTITY_ENDPOINT")
                    && key.parse::<AzureConfigKey>().is_ok()
            }
        }
    }

    fn client_with(
        self,
        bucket: &str,
        mut variables: Vec<(String, String)>,
        authorities: &[Certificate],
    ) -> Result<Box<dyn ObjectStore>, BackupError> {
        variables.retain(|(name, _)| self.reads(name));
        for (name, value) in &mut variables {
            let invalid = |reason: &str| BackupError::Variable(name.clone(), reason.to_owned());
            *value = normalize(name, value).map_err(invalid)?;
        }
        variables.retain(|(_, value)| !value.is_empty());
        self.build(bucket, &variables, authorities).map_err(|error| {
            // The library does not name the variable: find one without which there is no error, or
            // else another one.
            let text = error.to_string();
            let causes = variables.iter().filter_map(|(name, _)| {
                let mut others = variables.clone();
                others.retain(|(other, _)| other != name);
                let rest = self.build(bucket, &others, authorities).err();
                let rest = rest.map(|error| error.to_string());
                (rest.as_ref() != Some(&text)).then_some((rest.is_some(), name))
            });
            match causes.min() {
                Some((_, name)) => BackupError::Variable(name.clone(), without_secrets(&text)),
                None => store_error(error),
            }
        })
    }

    fn build(
        self,
        bucket: &str,
        variables: &Variables,
        authorities: &[Certificate],
    ) -> Result<Box<dyn ObjectStore>, Error> {
        // By default, a failure is reported only after ten retries or three minutes.
        let retry = RetryConfig {
            max_retries: 3,
            retry_timeout: Duration::from_secs(10),
            backoff: BackoffConfig {
                init_backoff: RETRY_PAUSE,
                max_backoff: RETRY_PAUSE,
                ..BackoffConfig::default()
            },
        };
        let mut options = ClientOptions::new()
            .with_timeout(REQUEST_TIMEOUT)
            .with_connect_timeout(CONNECT_TIMEOUT)
            .with_read_timeout(READ_TIMEOUT);
        for authority in authorities {
            options = options.with_root_certificate(authority.clone());
        }
        Ok(match self {
            Self::S3 => {
                let mut builder = AmazonS3Builder::new().with_client_options(options);
                let mut variables = variables.to_vec();
                let no_checksum = |(name, value): &mut (String, String)| {
                    name == "AWS_CHECKSUM_ALGORITHM" && value == "disabled"
                };
                // Buckets with Object Lock refuse objects without a checksum.
                if variables.extract_if(.., no_checksum).count() == 0 {
                    builder = builder.with_checksum_algorithm(Checksum::SHA256);
                }
                let builder = configure(builder, &variables, AmazonS3Builder::with_config);
                Box::new(builder.with_bucket_name(bucket).with_retry(retry).build()?)
            }
            Self::Google => {
                let builder = GoogleCloudStorageBuilder::new().with_client_options(options);
                let builder = configure(builder, variables, GoogleCloudStorageBuilder::with_config);
                Box::new(builder.with_bucket_name(bucket).with_retry(retry).build()?)
            }
            Self::Azure => {
                let builder = MicrosoftAzureBuilder::new().with_client_options(options);
                let builder = configure(builder, variables, MicrosoftAzureBuilder::with_config);
                let builder = builder.with_container_name(bucket);
                Box::new(builder.with_retry(retry).build()?)
            }
        })
    }
}

fn read_authorities(path: &str) -> Result<Vec<Certificate>, BackupError> {
    let reason = match std::fs::read(path).map(|pem| Certificate::from_pem_bundle(&pem)) {
        Ok(Ok(authorities)) if !authorities.is_empty() => return Ok(authorities),
        Ok(_) => format!("{path} is not a PEM file of certificates"),
        Err(error) => format!("{path}: {error}"),
    };
    Err(BackupError::Variable(CA_BUNDLE.to_owned(), reason))
}

/// Refuses a malformed proxy, which the library would ignore: it would connect directly.
pub(crate) fn check_proxies(variables: &Variables) -> Result<(), BackupError> {
    for (name, value) in variables {
        if ["HTTPS_PROXY", "HTTP_PROXY", "ALL_PROXY"].contains(&&name.to_ascii_uppercase()[..])
            && Matcher::builder().all(value).build_strict().is_err()
        {
            let reason = "it is not a valid proxy URL, such as http://HOST:PORT";
            return Err(BackupError::Variable(name.clone(), reason.to_owned()));
        }
    }
    Ok(())
}

/// Passes the variables that the library knows to one of its builders.
fn configure<B, K: FromStr>(
    mut builder: B,
    variables: &Variables,
    set: impl Fn(B, K, String) -> B,
) -> B {
    for (name, value) in variables {
        if let Ok(key) = name.to_ascii_lowercase().parse() {
            builder = set(builder, key, value.clone());
        }
    }
    builder
}

/// Refuses values that the library accepts, but cannot put into a request.
fn normalize(name: &str, value: &str) -> Result<String, &'static str> {
    let ends_with = |ends: &[&str]| ends.iter().any(|end| name.ends_with(end));
    let is_url = name.contains("_ENDPOINT_URL")
        || ends_with(&["ENDPOINT", "_BASE_URL", "_SERVICE_URL", "_AUTHORITY_HOST"]);
    // Such as AWS_USE_DUALSTACK_ENDPOINT, which is true or false.
    let is_switch = name.contains("_USE_");
    let is_path = || value.starts_with('/') && is_http_url(&format!("http://host{value}"));
    let is_name = |char: char| char.is_ascii_alphanumeric() || "-_.".contains(char);
    let is_token = ends_with(&["_KEY_ID", "_TOKEN"]);
    let is_document = ends_with(&["_SERVICE_ACCOUNT_KEY", "_CERTIFICATE"]);
    if !is_document && value.contains(char::is_control) {
        Err("it must be one line of printable characters")
    } else if value.contains(char::REPLACEMENT_CHARACTER) {
        Err("it must be UTF-8")
    } else if is_url && !is_switch {
        endpoint(value).ok_or("it must be an http:// or https:// URL without a query")
    } else if name.ends_with("_FULL_URI") && !value.is_empty() && !is_http_url(value) {
        Err("it must be an http:// or https:// URL")
    } else if name.ends_with("_RELATIVE_URI") && !value.is_empty() && !is_path() {
        Err("it must be a URL path")
    } else if ends_with(&["_REGION", "_ACCOUNT_NAME", "_TENANT_ID", "_AUTHORITY_ID"])
        && !value.chars().all(is_name)
    {
        Err("it must contain only letters, digits and hyphens")
    } else if is_token && !value.bytes().all(|byte| byte.is_ascii_graphic()) {
        Err("it must contain only ASCII characters and no spaces")
    } else {
        Ok(value.to_owned())
    }
}

/// Removes the user and password of a URL: the library never sends them, but prints them in errors.
fn endpoint(text: &str) -> Option<String> {
    let (scheme, rest) = text.split_once("://")?;
    let address = rest.rsplit_once('@').map_or(rest, |(_, address)| address);
    let text = format!("{scheme}://{address}");
    (is_http_url(&text) && !address.contains(['?', '#'])).then_some(text)
}

/// The library parses a URL with both crates.
fn is_http_url(text: &str) -> bool {
    text.parse::<http::Uri>().is_ok()
        && url::Url::parse(text).is_ok_and(|url| matches!(url.scheme(), "http" | "https"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn variables(pairs: &[(&str, &str)]) -> Vec<(String, String)> {
        pairs.iter().map(|&(name, value)| (name.into(), value.into())).collect()
    }

    #[test]
    fn a_malformed_variable_is_named() {
        for (name, value) in [
            ("AWS_ENDPOINT", ""),
            ("AWS_ENDPOINT", "host:9000"),
            ("AWS_ENDPOINT", "http://"),
            ("AWS_ENDPOINT", "http://a b"),
            ("AWS_ENDPOINT", "http://user:hunter22@host:port"),
            ("AWS_ENDPOINT_URL_S3", "http://host/?signature=hunter22"),
            ("AWS_REGION", "us east"),
            ("AWS_SESSION_TOKEN", "hunter22\r"),
            ("AWS_ACCESS_KEY_ID", "without-its-secret"),
            ("AWS_ALLOW_HTTP", "perhaps"),
            ("AWS_CONDITIONAL_PUT", "off"),
            ("AWS_CHECKSUM_ALGORITHM", "md4"),
            ("AWS_TIMEOUT", "long"),
            ("AWS_CONTAINER_CREDENTIALS_FULL_URI", "ftp://host"),
            ("AWS_CONTAINER_CREDENTIALS_RELATIVE_URI", "relative"),
        ] {
            let variables = variables(&[("AWS_DEFAULT_REGION", "r"), (name, value)]);
            let error = Provider::S3.client_with("b", variables, &[]).unwrap_err();
            let error = error.to_string();
            assert!(error.contains(&format!("variable {name}:")), "{error}");
            assert!(!error.contains("hunter22"), "{error}");
        }
        let valid = variables(&[
            ("AWS_ENDPOINT", "https://user:p/w@[::1]:9000/path"),
            ("AWS_CHECKSUM_ALGORITHM", "disabled"),
            ("AWS_CONDITIONAL_PUT", "disabled"),
            ("AWS_SESSION_TOKEN", ""),
        ]);
        Provider::S3.client_with("b", valid, &[]).unwrap();
    }

    #[test]
    fn a_malformed_variable_of_another_provider_is_named() {
        for (provider, name, value) in [
            (Provider::Azure, "AZURE_STORAGE_ACCOUNT_KEY", "!"),
            (Provider::Azure, "AZURE_AUTHORITY_HOST", "ftp://host"),
            (Provider::Azure, "AZURE_TENANT_ID", "a/b"),
            (Provider::Google, "GOOGLE_BASE_URL", "ftp://host"),
        ] {
            let variables = variables(&[("AZURE_STORAGE_ACCOUNT_NAME", "a"), (name, value)]);
            let error = provider.client_with("b", variables, &[]).unwrap_err();
            assert!(error.to_string().contains(name), "{error}");
        }
    }

    #[test]
    fn variables_of_other_tools_are_not_malformed() {
        let unused = variables(&[
            ("AWS_USE_FIPS_ENDPOINT", "true"),
            ("AWS_USE_DUALSTACK_ENDPOINT", "false"),
            ("AWS_IGNORE_CONFIGURED_ENDPOINT_URLS", "true"),
            ("AWS_CONTAINER_AUTHORIZATION_TOKEN", "Basic abc"),
            ("GOOGLE_CREDENTIALS", "{\n}"),
        ]);
        for provider in [Provider::S3, Provider::Google] {
            provider.client_with("b", unused.clone(), &[]).unwrap();
        }
        normalize("AWS_PROXY_CA_CERTIFICATE", "two\nlines").unwrap();
    }

    #[test]
    fn a_ca_bundle_without_certificates_is_refused() {
        let empty = tempfile::NamedTempFile::new().unwrap();
        for path in [empty.path(), &empty.path().with_extension("missing")] {
            let error = read_authorities(path.to_str().unwrap()).unwrap_err().to_string();
            assert!(error.contains(CA_BUNDLE), "{error}");
        }
    }

    #[test]
    fn a_malformed_proxy_is_refused_with_its_name() {
        let check = |value: &str| check_proxies(&[("https_proxy".to_owned(), value.to_owned())]);
        for value in ["", "proxy:3128", "http://ann:secret@proxy"] {
            check(value).unwrap();
        }
        let error = check("htp://ann:secret@proxy").unwrap_err().to_string();
        assert!(error.contains("https_proxy") && !error.contains("secret"), "{error}");
    }
}
