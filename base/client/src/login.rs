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

/// The metadata of each request.
#[derive(Clone)]
pub struct Credentials {
    /// The token that the server returned for the password.
    token: Option<MetadataValue<Ascii>>,
    /// Whether a member without a leader must refuse the request, instead of holding it.
    pub(crate) requires_leader: bool,
}

impl Interceptor for Credentials {
    fn call(&mut self, mut request: Request<()>) -> Result<Request<()>, Status> {
        if let Some(token) = &self.token {
            request.metadata_mut().insert("token", token.clone());
        }
        if self.requires_leader {
            require_leader(&mut request);
        }
        Ok(request)
    }
}

/// Makes a member without a leader refuse or end the call.
pub(crate) fn require_leader<T>(request: &mut Request<T>) {
    request.metadata_mut().insert("hasleader", MetadataValue::from_static("true"));
}

pub(crate) async fn log_in(channel: &Channel, settings: &Settings) -> Result<Credentials, Status> {
    Ok(Credentials { token: token(channel.clone(), settings).await?, requires_leader: false })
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
    let mut request = Request::new(AuthenticateRequest { name, password });
    if settings.endpoints.len() > 1 {
        require_leader(&mut request);
    }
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
