//! Finds the leader by asking the members.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use quorate_model::history::Member;
use quorate_proto::etcdserverpb::maintenance_client::MaintenanceClient;
use quorate_proto::etcdserverpb::{MoveLeaderRequest, StatusRequest};

use super::members::Cluster;
use crate::grpc;

/// Timeout of a status request.
const ANSWER: Duration = Duration::from_secs(1);
/// Maximum time without a leader.
const ELECTION: Duration = Duration::from_secs(20);

impl Cluster {
    /// Waits for a leader, and returns it.
    pub(super) async fn leader(&self) -> Result<Member> {
        let since = Instant::now();
        loop {
            if let Some(leader) = self.leader_now().await? {
                return Ok(leader);
            }
            ensure!(since.elapsed() < ELECTION, "no leader within {ELECTION:?}");
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }

    /// Makes a member lead.
    pub(super) async fn lead(&self, member: Member) -> Result<()> {
        let since = Instant::now();
        let mut client = MaintenanceClient::new(grpc::channel(self.endpoints[member].client_port)?);
        let status = client.status(StatusRequest {}).await?.into_inner();
        let target_id = status.header.map_or(0, |header| header.member_id);
        loop {
            let leader = self.leader().await?;
            if leader == member {
                return Ok(());
            }
            ensure!(since.elapsed() < ELECTION, "m{member} does not lead");
            let channel = grpc::channel(self.endpoints[leader].client_port)?;
            let request = MoveLeaderRequest { target_id };
            // It may no longer be the leader.
            let _ = MaintenanceClient::new(channel).move_leader(request).await;
        }
    }

    /// The member that reports itself as leader; with the highest term, if there are two.
    pub(super) async fn leader_now(&self) -> Result<Option<Member>> {
        let mut newest = None;
        for (member, endpoint) in self.endpoints.iter().enumerate() {
            if !self.runs(member) {
                continue;
            }
            let mut client = MaintenanceClient::new(grpc::channel(endpoint.client_port)?);
            let asked = client.status(StatusRequest {});
            let Ok(Ok(answer)) = tokio::time::timeout(ANSWER, asked).await else {
                continue;
            };
            let answer = answer.into_inner();
            let own = answer.header.map_or(0, |header| header.member_id);
            if own != 0 && answer.leader == own {
                newest = newest.max(Some((answer.raft_term, member)));
            }
        }
        Ok(newest.map(|(_, member)| member))
    }
}
