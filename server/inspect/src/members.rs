//! The state of all members, their alarms, and the cluster's size and data format.

use quorate_member::join::MAX_CLUSTER_SIZE;
use quorate_proto::inspect::{
    FinishUpgradeResponse, MembersRequest, MembersResponse, ResizeRequest, ResizeResponse,
};
use quorate_store::command::FORMAT;
use quorate_store::{MemberChange, Operation, Requester};
use tonic::Status;

use crate::handlers::InspectApi;

impl InspectApi<'_> {
    pub(crate) async fn members(&self, request: MembersRequest) -> MembersResponse {
        let report = self.api.node.inspector().survey_cluster(request).await;
        MembersResponse { header: self.api.latest_header(), ..report }
    }

    pub(crate) async fn finish_upgrade(
        &self,
        requester: &Requester,
    ) -> Result<FinishUpgradeResponse, Status> {
        let (header, _) =
            self.api.propose(self.memory, requester, 0, Operation::UpgradeFormat).await?;
        Ok(FinishUpgradeResponse { header: Some(header), data_format: FORMAT.into() })
    }

    pub(crate) async fn resize(
        &self,
        requester: &Requester,
        ResizeRequest { size }: ResizeRequest,
    ) -> Result<ResizeResponse, Status> {
        if !(1..=MAX_CLUSTER_SIZE).contains(&size) {
            let reason =
                format!("invalid cluster size {size}: must be from 1 to {MAX_CLUSTER_SIZE}");
            return Err(Status::invalid_argument(reason));
        }
        // Such a member exits when it is removed, and no empty server finds it.
        if self.api.node.config().join_urls.is_empty() {
            let reason = "this member was started without --join: start all members with --join, \
                or use `member add` and `member remove`";
            return Err(Status::failed_precondition(reason));
        }
        self.api.change_members(requester, 0, MemberChange::Resize { voters: size }).await?;
        Ok(ResizeResponse { header: Some(self.api.header(self.api.revision())) })
    }
}
