//! Runs [`quorate_recorder`] on the member's store.
//!
//! Each step copies a batch under the store's lock, and passes it to the decoder's thread. So the
//! threads that serve clients never decode.
//!
//! RECORDER-1: a response has each write that was committed before its call, or is marked as stale.
//!     It is not refused, because operators also need it when the quorum is lost.

use std::time::Duration;

use bytes::Bytes;
use quorate_node::Unavailable;
use quorate_proto::inspect::{ChangesRequest, ChangesResponse, RecoverRequest, RecoverResponse};
use quorate_recipes::below;
use quorate_recorder::{Changes, Moment, Recovery, Source, TooLarge};
use quorate_store::{ReadError, Refusal, Requester, Store, Values};
use tonic::Status;

use super::InspectApi;
use crate::grpc::status;
use crate::grpc::unary::framed;

/// Longer than an election, and shorter than the default timeout of `quoratectl`.
const QUORUM_TIMEOUT: Duration = Duration::from_secs(3);

impl InspectApi<'_> {
    /// Returns whether this member has caught up with a quorum in time.
    async fn try_linearize(&self) -> Result<bool, Status> {
        let read_index = tokio::time::timeout(QUORUM_TIMEOUT, self.api.node.reader().read_index());
        tokio::select! {
            biased;
            result = read_index => match result {
                Ok(Ok(())) => Ok(true),
                Ok(Err(Unavailable::TimedOut(_) | Unavailable::NoLeader | Unavailable::Stalled)) | Err(_) => Ok(false),
                Ok(Err(error)) => Err(status::unavailable(error)),
            },
            // So that not each page waits.
            () = self.api.node.cluster().isolated(|_| Some(())) => Ok(false),
        }
    }

    /// Answers `Changes`.
    pub(super) async fn changes(
        &self,
        requester: &Requester,
        request: ChangesRequest,
    ) -> Result<Bytes, Status> {
        let is_stale = !self.try_linearize().await?;
        self.api
            .permit_read(requester, &below(&request.prefix))
            .await?;
        let permit = self.api.allowance.decoder.admit()?;
        let (mut changes, mut has_more) = (Changes::new(&request), true);
        while has_more {
            let read = |store: &Store, values: &dyn Values| changes.read(Source::of(store, values));
            let batch = self.api.node.reader().read_in_turn(read).await;
            let batch = batch.map_err(status::value)?;
            (has_more, changes) = permit.run(move || (changes.add(batch), changes)).await?;
        }
        let header = self.api.latest_header();
        Ok(framed(&ChangesResponse {
            header,
            is_stale,
            ..changes.take_page()
        }))
    }

    /// Answers `Recover`.
    pub(super) async fn recover(
        &self,
        requester: &Requester,
        request: RecoverRequest,
    ) -> Result<Bytes, Status> {
        let recovery = Recovery::new(&request);
        let mut recovery = recovery.map_err(|error| Status::invalid_argument(error.to_string()))?;
        let is_stale = !self.try_linearize().await?;
        self.api.permit_read(requester, &recovery.range()).await?;
        let permit = self.api.allowance.decoder.admit_recovery().await;
        let (reader, at) = (self.api.node.reader(), Moment::from_wire(request.at));
        let pinned = reader.read(|store, values| {
            let revision = at.map_or(Some(store.revision()), |at| {
                Source::of(store, values).revision_at(at)
            });
            let revision = revision.ok_or_else(|| store.refuse_compacted(0))?;
            Ok(reader.pin_in(store, store.resolve_revision(revision.to_wire())?))
        });
        let pinned = pinned.await.map_err(unreadable)?;
        match at {
            Some(_) => recovery.read_at(pinned.revision()),
            None => recovery.end_at(pinned.revision()),
        }
        let too_large = |error: TooLarge| Status::resource_exhausted(error.to_string());
        loop {
            let read =
                |store: &Store, values: &dyn Values| recovery.read(Source::of(store, values));
            let batch = pinned.read_in_turn(read).await.map_err(unreadable)?;
            let has_more;
            (has_more, recovery) = permit.run(move || (recovery.add(batch), recovery)).await?;
            if !has_more.map_err(too_large)? {
                break;
            }
        }
        let header = Some(self.api.header(pinned.revision()));
        let response = permit
            .run(move || recovery.finish())
            .await?
            .map_err(too_large)?;
        Ok(framed(&RecoverResponse {
            header,
            is_stale,
            ..response
        }))
    }
}

fn unreadable(error: ReadError) -> Status {
    match error {
        ReadError::Refused(Refusal::Compacted { oldest, .. }) => Status::out_of_range(format!(
            "that moment is compacted, and the history begins with revision {oldest}: use \
             `quoratectl recover --from-backup`"
        )),
        ReadError::Refused(refusal) => status::refused(refusal),
        ReadError::Value(error) => status::value(error),
    }
}

#[cfg(test)]
mod tests {
    use futures_util::stream::FuturesUnordered;
    use futures_util::{FutureExt as _, StreamExt as _};
    use quorate_embedded::{Member, block_on};
    use tonic::Code;

    use super::*;
    use crate::decoder::MAX_CALLS;
    use crate::grpc::Api;

    /// DECODER-1.
    #[test]
    fn calls_of_changes_far_beyond_the_limit_are_refused_and_the_others_wait() {
        block_on(async {
            let member = Member::start().await;
            let api = Api::new(member.node.clone(), Duration::from_secs(600));
            let (release, released) = std::sync::mpsc::channel::<()>();
            let permit = api.allowance.decoder.admit().unwrap();
            assert!(permit.run(move || released.recv()).now_or_never().is_none());
            drop(permit);

            let inspect = InspectApi { api: &api };
            let call = |_| inspect.changes(&Requester::Anonymous, ChangesRequest::default());
            let mut calls = FuturesUnordered::from_iter((0..100 * MAX_CALLS).map(call));
            while calls.len() > MAX_CALLS {
                let result = tokio::time::timeout(Duration::from_secs(60), calls.next()).await;
                let status = result.expect("too many calls wait").unwrap().unwrap_err();
                assert_eq!(status.code(), Code::ResourceExhausted);
            }
            drop(release);
            assert!(calls.all(async |result| result.is_ok()).await);
            drop(api);
            member.stop().await;
        });
    }
}
