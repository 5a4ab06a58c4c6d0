//! Logs in on a new connection, and selects the operator's tenant.

use std::sync::{Mutex, MutexGuard, PoisonError};

use quorate_proto::etcdserverpb::AuthenticateRequest;
use quorate_proto::etcdserverpb::auth_client::AuthClient;
use quorate_proto::inspect::inspect_client::InspectClient;
use quorate_proto::inspect::{JobsRequest, TenantsRequest};
use quorate_proto::{JOB_HEADER, Reason};
use tonic::metadata::{Ascii, MetadataValue};
use tonic::service::Interceptor;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::Channel;
use tonic::{Request, Status};

use crate::error::etcd_reason;
use crate::settings::Settings;

/// A connection that adds the credentials to each request, for the clients of [`quorate_proto`].
pub type Connection = InterceptedService<Channel, Credentials>;

/// The token that the server returned for the password, and the tenant or job of an operator.
#[derive(Clone)]
pub struct Credentials {
    headers: Vec<(&'static str, MetadataValue<Ascii>)>,
}

impl Interceptor for Credentials {
    fn call(&mut self, mut request: Request<()>) -> Result<Request<()>, Status> {
        for (name, value) in &self.headers {
            request.metadata_mut().insert(*name, value.clone());
        }
        Ok(request)
    }
}

/// The instance of its tenant that a client is bound to, if any. 0 means the next one it finds.
#[derive(Default)]
pub(crate) struct TenantBinding(Mutex<Option<u64>>);

impl TenantBinding {
    pub(crate) fn bind(&self, instance: u64) {
        *self.lock() = Some(instance);
    }

    /// Returns the instance for a new connection, which has found `current`; 0 for any.
    fn resolve(&self, current: u64) -> u64 {
        let mut instance = self.lock();
        if *instance == Some(0) {
            *instance = Some(current);
        }
        instance.unwrap_or(0)
    }

    fn lock(&self) -> MutexGuard<'_, Option<u64>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

pub(crate) async fn log_in(
    channel: &Channel,
    settings: &Settings,
    binding: &TenantBinding,
) -> Result<Credentials, Status> {
    let token = token(channel.clone(), settings).await?.map(|token| ("token", token));
    let mut credentials = Credentials { headers: token.into_iter().collect() };
    // An etcd or an older member would ignore the headers, and serve its only store.
    let mut inspect = InspectClient::new(Connection::new(channel.clone(), credentials.clone()));
    if let Some(id) = settings.job {
        inspect.jobs(JobsRequest { id, tenant: String::new() }).await?;
        let header = format!("{id:x}").parse().expect("digits are ASCII");
        credentials.headers.push((JOB_HEADER, header));
    }
    let Some(name) = &settings.tenant else {
        return Ok(credentials);
    };
    let response = inspect.tenants(TenantsRequest { name: name.clone() }).await?;
    let current = response.get_ref().tenants.first();
    let instance = binding.resolve(current.map_or(0, |tenant| tenant.instance));
    let header = format!("{name}/{instance:x}").parse();
    let invalid = |_| Status::invalid_argument("`tenant` is not ASCII");
    credentials.headers.push(("quorate-tenant", header.map_err(invalid)?));
    Ok(credentials)
}

async fn token(
    channel: Channel,
    settings: &Settings,
) -> Result<Option<MetadataValue<Ascii>>, Status> {
    if !settings.token.is_empty() {
        let invalid = |_| Status::invalid_argument("`token` is not ASCII");
        return Ok(Some(settings.token.parse().map_err(invalid)?));
    }
    let (name, password) = (settings.user.clone(), settings.password.clone());
    if name.is_empty() {
        return Ok(None);
    }
    let request = AuthenticateRequest { name, password };
    match AuthClient::new(channel).authenticate(request).await {
        Ok(response) => {
            let token = response.into_inner().token.parse();
            let token = token.map_err(|_| Status::internal("the token is not ASCII"))?;
            Ok(Some(token))
        }
        Err(status) if etcd_reason(status.message()) == Some(Reason::AuthDisabled) => Ok(None),
        Err(status) => Err(status),
    }
}
