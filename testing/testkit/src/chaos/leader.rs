//! Finds the leader by asking the members.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use quorate_model::history::Member;
use quorate_proto::etcdserverpb::maintenance_client::MaintenanceClient;
use quorate_proto::etcdserverpb::{MoveLeaderRequest, StatusRequest};

use super::members::Cluster;
use crate::grpc;

/// Timeout of a status request.
const STATUS_TIMEOUT: Duration = Duration::from_secs(1);
/// Maximum time without a leader.
const ELECTION: Duration = Duration::from_secs(20);

impl Cluster {
    /// Waits for a leader, and returns it.
    pub async fn leader(&self) -> Result<Member> {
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
    pub async fn lead(&self, member: Member) -> Result<()> {
        let since = Instant::now();
        let mut client = MaintenanceClient::new(grpc::channel(self.port(member))?);
        let status = client.status(StatusRequest {}).await?.into_inner();
        let target_id = status.header.map_or(0, |header| header.member_id);
        loop {
            let leader = self.leader().await?;
            if leader == member {
                return Ok(());
            }
            ensure!(since.elapsed() < ELECTION, "m{member} does not lead");
            let channel = grpc::channel(self.port(leader))?;
            let request = MoveLeaderRequest { target_id };
            // It may no longer be the leader.
            let _ = MaintenanceClient::new(channel).move_leader(request).await;
        }
    }

    /// The member that reports itself as leader; with the highest term, if there are two.
    pub async fn leader_now(&self) -> Result<Option<Member>> {
        let mut newest = None;
        for member in self.running() {
            let mut client = MaintenanceClient::new(grpc::channel(self.port(member))?);
            let request = client.status(StatusRequest {});
            let Ok(Ok(status)) = tokio::time::timeout(STATUS_TIMEOUT, request).await else {
                continue;
            };
            let status = status.into_inner();
            let member_id = status.header.map_or(0, |header| header.member_id);
            if member_id != 0 && status.leader == member_id {
                newest = newest.max(Some((status.raft_term, member)));
            }
        }
        Ok(newest.map(|(_, member)| member))
    }
}
