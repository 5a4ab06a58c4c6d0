//! What the clients of a tenant see of the cluster, in all APIs.
//!
//! They see the members with URLs that select the same tenant, the leader and the term, and the
//! alarms that stop their writes.
//!
//! VIEW-1: nothing that a tenant's client receives counts the requests or the data of other stores.
//!
//! Source: docs/decisions/020-tenants.md.

use std::sync::Arc;

use quorate_net::Url;
use quorate_node::StoreHandle;
use quorate_store::MemberInfo;
use quorate_store::tenant::Refusal;

use crate::domain::TenantDomain;

/// The header with which the operator acts in a tenant.
pub(crate) const HEADER: &str = "quorate-tenant";

/// The headers that select a store for a call of the operator.
pub(crate) const HEADERS: [&str; 2] = [HEADER, quorate_proto::JOB_HEADER];

/// Whether a request has one of the [`HEADERS`].
pub(crate) fn has_header(headers: &http::HeaderMap) -> bool {
    HEADERS.into_iter().any(|name| headers.contains_key(name))
}

/// The error for everything that concerns the whole cluster.
pub(crate) const OPERATOR_ONLY: Refusal = Refusal::OperatorOnly;

/// How a client has selected its store.
#[derive(Clone, Debug)]
pub(crate) enum Selection {
    /// Not at all.
    Default,
    /// Only by its certificate.
    Certificate,
    /// By a host.
    Host {
        /// The tenant's name in it, and its domain.
        host: Arc<(String, TenantDomain)>,
        /// Whether the client also has a certificate of the tenant.
        has_certificate: bool,
    },
    /// By [`HEADER`].
    Operator,
}

impl Selection {
    /// The members. Clients replace their endpoints with the client URLs, so a tenant gets only
    /// URLs that select it again. It gets no peer URLs.
    pub(crate) async fn members(&self, node: &StoreHandle) -> Vec<MemberInfo> {
        let mut members = node.member_list().await;
        if matches!(self, Self::Default | Self::Operator) {
            return members;
        }
        for member in &mut members {
            let urls = member.client_urls.iter();
            let mut urls: Vec<_> = urls.filter_map(|url| self.url(&member.name, url)).collect();
            // Replacing the host can make several URLs identical.
            urls.sort();
            urls.dedup();
            (member.client_urls, member.peer_urls) = (urls, Vec::new());
        }
        members
    }

    fn url(&self, member_name: &str, advertised: &str) -> Option<String> {
        let mut url = Url::parse(advertised).ok()?;
        let has_certificate = match self {
            // A Unix socket has no host name that could select the tenant.
            Self::Host { .. } if url.scheme.is_unix() => return None,
            Self::Host { host, has_certificate } => {
                url.host = host.1.host(&host.0, member_name, &url.host);
                *has_certificate
            }
            Self::Certificate => true,
            Self::Default | Self::Operator => false,
        };
        // Without TLS, the client would lose its certificate.
        (url.scheme.is_secure() || !has_certificate).then(|| url.to_string())
    }
}

/// Whether `node` serves a tenant, and not the default store.
pub(crate) fn is_tenant(node: &StoreHandle) -> bool {
    node.scope().tenant_id().is_some()
}
