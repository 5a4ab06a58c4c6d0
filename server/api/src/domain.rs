//! The host names of tenants: `NAME.DOMAIN` and `NAME.MEMBER.DOMAIN`.
//!
//! DOMAIN-1: a host that has a name below the domain in it either names exactly one tenant, or is
//!     malformed. It is never taken for a host without a tenant, which would reach the default
//!     store.

use std::fmt;
use std::sync::Arc;

/// The value of `--tenant-domain`: in lower case, with a dot before it.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct TenantDomain(Arc<str>);

/// A host has the domain in it, but not the form of a tenant's host.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) struct Malformed;

impl TenantDomain {
    /// Returns `None` unless `text` is a DNS name. Ignores case, and a dot at the end.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        let name = normalize(text);
        // The last part of an IPv4 address is no domain.
        let is_number = name.rsplit('.').take(1).any(|label| label.parse::<u8>().is_ok());
        let is_name = name.split('.').all(is_label) && !is_number;
        is_name.then(|| Self(format!(".{name}").into()))
    }

    /// The name of the tenant that a host selects. The host may have a port and, as Go's etcd
    /// client up to 3.4 sends it, a scheme.
    pub(crate) fn tenant(&self, host: &str) -> Result<Option<String>, Malformed> {
        let name = host_name(host);
        let Some(labels) = name.strip_suffix(&*self.0) else {
            // DOMAIN-1: the domain may still occur in the middle, for example before an invalid
            // port. That is harmless only if it is the start of a longer label.
            let host = host.to_ascii_lowercase();
            let continues = |rest: &str| rest.starts_with(is_label_char);
            let mut found = host.match_indices(&*self.0);
            return if found.all(|(at, domain)| continues(&host[at + domain.len()..])) {
                Ok(None)
            } else {
                Err(Malformed)
            };
        };
        // Without a member label, the tenant label is simply validated twice.
        let (tenant, member) = labels.split_once('.').unwrap_or((labels, labels));
        if is_label(tenant) && is_label(member) {
            Ok(Some(tenant.to_owned()))
        } else {
            Err(Malformed)
        }
    }

    /// The host that selects `tenant` at one member. Its label is the first of the host that the
    /// member advertises, if that is directly below the domain, and otherwise its name.
    pub(crate) fn host(&self, tenant: &str, member_name: &str, advertised: &str) -> String {
        let (name, advertised) = (normalize(member_name), normalize(advertised));
        let labels = [advertised.strip_suffix(&*self.0), Some(&name)];
        match labels.into_iter().flatten().find(|label| is_label(label)) {
            Some(member) => format!("{tenant}.{member}{}", self.0),
            None => format!("{tenant}{}", self.0),
        }
    }
}

impl fmt::Display for TenantDomain {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(&self.0[1..])
    }
}

/// The endpoints that a host lists, or else the host itself. Go's etcd client 3.5.0 and its betas
/// send `#initially=[URL;URL]`.
pub(crate) fn endpoints(host: &str) -> impl Iterator<Item = &str> {
    let list = host.strip_prefix("#initially=[");
    let list = list.and_then(|list| list.strip_suffix(']'));
    let listed = list.into_iter().flat_map(|list| list.split(';'));
    listed.chain(list.is_none().then_some(host))
}

/// The name in a host or in a URL without a path: in lower case, without port and final dot.
pub(crate) fn host_name(host: &str) -> String {
    let schemes = ["http://", "https://"].into_iter();
    let host = schemes.fold(host, |host, scheme| host.strip_prefix(scheme).unwrap_or(host));
    let parts = host.rsplit_once(':');
    let parts = parts.filter(|(_, port)| port.bytes().all(|byte| byte.is_ascii_digit()));
    normalize(parts.map_or(host, |(name, _)| name))
}

fn normalize(name: &str) -> String {
    name.strip_suffix('.').unwrap_or(name).to_ascii_lowercase()
}

fn is_label(text: &str) -> bool {
    (1..=63).contains(&text.len()) && text.chars().all(is_label_char)
}

fn is_label_char(c: char) -> bool {
    matches!(c, 'a'..='z' | '0'..='9' | '-')
}
