//! Gives the requests to a cluster their types.

use std::ops::Deref;

use quorate_proto::etcdserverpb::LeaseLeasesRequest;

use crate::host::Cluster;
use crate::request::Call;
use crate::stop::{RequestError, Stop};

/// A client of either cluster.
pub(crate) struct Client(pub(crate) Box<dyn Cluster>);

impl Client {
    /// As [`Cluster::send`].
    pub(crate) async fn request<R: Call>(
        &self,
        request: R,
        is_repeatable: bool,
    ) -> Result<R::Response, RequestError> {
        let response = self.send(request.into(), is_repeatable).await?.downcast();
        Ok(*response.expect("a cluster returns the response type of the request"))
    }

    pub(crate) async fn lease_ids(&self) -> Result<Vec<i64>, Stop> {
        let response = self.request(LeaseLeasesRequest {}, true).await?;
        Ok(response.leases.iter().map(|lease| lease.id).collect())
    }
}

impl Deref for Client {
    type Target = dyn Cluster;

    fn deref(&self) -> &Self::Target {
        &*self.0
    }
}
