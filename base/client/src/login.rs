//! Logs in on a new connection.

use quorate_proto::Reason;
use quorate_proto::etcdserverpb::AuthenticateRequest;
use quorate_proto::etcdserverpb::auth_client::AuthClient;
use tonic::metadata::{Ascii, MetadataValue};
use tonic::service::Interceptor;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::Channel;
use tonic::{Request, Status};

use crate::error::etcd_reason;
use crate::settings::Settings;

/// A connection that adds the credentials to each request, for the clients of [`quorate_proto`].
pub type Connection = InterceptedService<Channel, Credentials>;

/// The token that the server returned for the password.
#[derive(Clone)]
pub struct Credentials {
    token: Option<MetadataValue<Ascii>>,
}

impl Interceptor for Credentials {
    fn call(&mut self, mut request: Request<()>) -> Result<Request<()>, Status> {
        if let Some(token) = &self.token {
            request.metadata_mut().insert("token", token.clone());
        }
        Ok(request)
    }
}

pub(crate) async fn log_in(channel: &Channel, settings: &Settings) -> Result<Credentials, Status> {
    Ok(Credentials { token: token(channel.clone(), settings).await? })
}

async fn token(
    channel: Channel,
    settings: &Settings,
) -> Result<Option<MetadataValue<Ascii>>, Status> {
    if !settings.token.is_empty() {
        let invalid = |_| Status::invalid_argument("`token` is not ASCII");
        return Ok(Some(settings.token.parse().map_err(invalid)?));
    }
    let name = settings.user.clone();
    let password = settings.password.clone();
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
