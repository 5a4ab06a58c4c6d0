//! The versions of a key.

use bytes::Bytes;
use quorate_proto::inspect::{HistoryRequest, HistoryResponse};
use quorate_recorder::version;
use quorate_store::{Key, KeyRange, Refusal, Requester, Revision};
use tonic::Status;

use super::{InspectApi, limit};
use crate::grpc::status;
use crate::grpc::unary::framed;

const LIMIT: usize = 100;
/// A response ends once it has this many bytes of values.
const MAX_BYTES: usize = 1 << 20;

impl InspectApi<'_> {
    /// Answers `History`.
    pub(super) async fn history(
        &self,
        requester: &Requester,
        request: HistoryRequest,
    ) -> Result<Bytes, Status> {
        if request.key.is_empty() {
            return Err(status::refused(Refusal::EmptyKey));
        }
        let range = KeyRange::point(request.key.clone());
        self.api.permit_read(requester, &range).await?;
        let key = Key::from(&request.key[..]);
        let read = self.api.node.reader().read(|store, values| {
            let before = Revision::from_wire(request.before_revision);
            let before = before.unwrap_or(store.revision().next());
            let (mut versions, mut bytes, mut more) = (Vec::new(), 0, false);
            for found in store.versions(&key, before) {
                more = versions.len() == limit(request.limit, LIMIT) || bytes >= MAX_BYTES;
                if more {
                    break;
                }
                bytes += found.value.len();
                versions.push(version(store, &key, found, values)?);
            }
            Ok((store.revision(), versions, more))
        });
        let (revision, versions, more) = read.await.map_err(status::value)?;
        Ok(framed(&HistoryResponse {
            header: Some(self.api.header(revision)),
            versions,
            more,
        }))
    }
}
