//! `tenant certificate`.

use std::fs;
use std::path::{self, Path, PathBuf};

use futures_util::future::try_join_all;
use quorate_client::Settings;
use quorate_client::cli::failure::Failure;
use quorate_client::cli::note;
use quorate_net::tls::{Authority, Holder};
use quorate_proto::etcdserverpb::MemberListRequest;
use quorate_proto::inspect::Tenant;

use crate::context::{Context, member_client};

/// Issue a client certificate for a tenant and print kube-apiserver flags.
///
/// The certificate is valid only for this tenant, not for a later tenant with the same name.
#[derive(clap::Args)]
pub(crate) struct Certificate {
    pub(super) name: String,
    /// User name, if the tenant has users.
    #[arg(long, default_value = "root", value_name = "USER")]
    common_name: String,
    /// Client CA that the members trust [default: --cacert].
    #[arg(long, value_name = "FILE")]
    ca_cert: Option<PathBuf>,
    /// CA private key [default: the CA file with a .key extension].
    #[arg(long, value_name = "FILE")]
    ca_key: Option<PathBuf>,
    /// Where to write NAME.crt and NAME.key.
    #[arg(long, default_value = ".", value_name = "DIRECTORY")]
    directory: PathBuf,
}

impl Certificate {
    pub(super) async fn run(self, context: &Context, tenant: &Tenant) -> Result<(), Failure> {
        let server_ca = context.client.settings().cacert.as_ref();
        let Some(ca_cert) = self.ca_cert.as_ref().or(server_ca) else {
            let text = "client certificates require TLS: connect with --cacert, or specify the CA \
                        with --ca-cert";
            return Err(Failure::arguments(text));
        };
        let members = context.client.read(MemberListRequest::default()).await?;
        let voters = members.members.iter().filter(|member| !member.is_learner);
        let urls = voters.flat_map(|member| &member.client_ur_ls);
        let urls: Vec<_> = urls.filter(|url| url.starts_with("https://")).cloned().collect();
        if urls.is_empty() {
            let text = "no member advertises an https URL, so client certificates cannot be used: \
                        see the TLS guide";
            return Err(Failure::error(text));
        }
        let failed = |error: Box<dyn std::error::Error>| Failure::error(error.to_string());
        let ca_key = self.ca_key.unwrap_or_else(|| ca_cert.with_extension("key"));
        let (authority, warning) = Authority::read(ca_cert, &ca_key).map_err(failed)?;
        warning.inspect(|warning| note!("{warning}"));
        let [cert, key] =
            ["crt", "key"].map(|end| self.directory.join(format!("{}.{end}", tenant.name)));
        let holder = Holder::TenantClient(tenant.id);
        authority.issue((&cert, &key), &self.common_name, holder).map_err(failed)?;
        let settings = Settings {
            user: String::new(),
            token: String::new(),
            tenant: None,
            cacert: Some(server_ca.unwrap_or(ca_cert).clone()),
            cert: Some(cert.clone()),
            key: Some(key.clone()),
            ..context.client.settings().clone()
        };
        let checks = urls.iter().map(|url| check(&settings, url, tenant));
        if let Err(failure) = try_join_all(checks).await {
            fs::remove_file(cert).and(fs::remove_file(key))?;
            return Err(failure);
        }
        note!("Wrote {} and {}. Flags for kube-apiserver:", cert.display(), key.display());
        let absolute = |file: &Path| path::absolute(file).map(|path| path.display().to_string());
        context.print.line(format!(
            "--etcd-servers={}\n--etcd-cafile={}\n--etcd-certfile={}\n--etcd-keyfile={}",
            urls.join(","),
            absolute(server_ca.unwrap_or(ca_cert))?,
            absolute(&cert)?,
            absolute(&key)?
        ))
    }
}

/// Fails if the certificate in `settings` reaches another store. A member that asks for no
/// certificate serves the default one, which all API servers would then share.
async fn check(settings: &Settings, url: &str, tenant: &Tenant) -> Result<(), Failure> {
    let client = member_client(settings, &[url.to_owned()])?;
    match client.read(MemberListRequest::default()).await {
        Ok(response) if response.header.is_some_and(|header| header.cluster_id == tenant.id) => {}
        Ok(_) => {
            return Err(Failure::error(format!(
                "{url} ignores the certificate and would serve the default store: start the \
                 members with --trusted-ca-file and --client-cert-auth. No files were written"
            )));
        }
        Err(error) => {
            note!("could not test the certificate against {url}: {}", Failure::from(error).text)
        }
    }
    Ok(())
}
