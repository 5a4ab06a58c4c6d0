//! The former methods of [`Node`], until all callers use its parts.

#![allow(missing_docs, reason = "the parts document them")]

use std::sync::Arc;
use std::task::Context;
use std::time::Duration;

use quorate_backup::{BackupError, Verified};
use quorate_backup_io::Location;
use quorate_log::ReserveState;
use quorate_member::{LeaseAnswer, Quarantine, Status};
use quorate_net::Url;
use quorate_net::tls::Tls;
use quorate_proto::inspect::{BackupStatus, MemberStatus};
use quorate_store::*;

use crate::auth::{Caller, Identities};
use crate::links::Links;
use crate::metrics::DiskTimes;
use crate::trace::Tracer;
use crate::*;

impl Node {
    pub fn tracer(&self) -> Option<&Tracer> {
        self.process().tracer()
    }
    pub fn disk_times(&self) -> &DiskTimes {
        self.process().disk_times()
    }
    pub fn started(&self) -> (UnixMs, Duration) {
        self.process().started()
    }
    pub fn term(&self) -> u64 {
        self.cluster().term()
    }
    pub fn cluster_time(&self) -> ClusterTime {
        self.cluster().cluster_time()
    }
    pub fn status(&self) -> Status {
        self.cluster().status()
    }
    pub async fn hand_over(&self) {
        self.cluster().hand_over().await
    }
    pub async fn transfer(&self, member: u64, within: Duration) -> bool {
        self.cluster().transfer(member, within).await
    }
    pub fn leader_lost(&self) -> impl Future<Output = ()> + Send + 'static {
        self.cluster().leader_lost()
    }
    pub fn leader_known_for(&self) -> Duration {
        self.cluster().leader_known_for()
    }
    pub fn has_never_had_leader(&self) -> bool {
        self.cluster().has_never_had_leader()
    }
    pub async fn read_index(&self) -> Result<(), Unavailable> {
        self.reader().read_index().await
    }
    pub async fn permits(
        &self,
        may: impl Fn(&Store) -> Result<(), quorate_store::auth::Refusal>,
    ) -> Result<Result<(), quorate_store::auth::Refusal>, Unavailable> {
        self.reader().permits(may).await
    }
    pub async fn propose(&self, requester: &Requester, body: Body) -> Result<Outcome, Unavailable> {
        self.proposer().propose(requester, body).await
    }
    pub fn waiting(&self) -> Waiting {
        self.proposer().waiting()
    }
    pub async fn renew(&self, leases: &[i64]) -> Result<Vec<Option<i64>>, Unavailable> {
        self.leases().renew(leases).await
    }
    pub async fn lease_left(&self, lease: i64) -> Result<Option<LeaseAnswer>, Unavailable> {
        self.leases().lease_left(lease).await
    }
    pub fn leases_by_end(&self) -> Vec<i64> {
        self.leases().leases_by_end()
    }
    pub async fn identify(&self, caller: &Caller) -> Result<Requester, IdentifyError> {
        self.logins().identify(caller).await
    }
    pub async fn authenticate(
        &self,
        name: &str,
        password: &str,
    ) -> Result<Requester, IdentifyError> {
        self.logins().authenticate(name, password).await
    }
    pub async fn log_in(&self, name: &str, password: &str) -> Result<Arc<str>, LoginError> {
        self.logins().log_in(name, password).await
    }
    pub fn is_learner(&self) -> bool {
        self.members().is_learner()
    }
    pub async fn change_members(
        &self,
        requester: &Requester,
        id: u64,
        change: MemberChange,
    ) -> Result<Result<(), Refusal>, Unavailable> {
        self.members().change_members(requester, id, change).await
    }
    pub fn addition(&self, urls: &[Url], is_learner: bool) -> MemberChange {
        self.members().addition(urls, is_learner)
    }
    pub fn links(&self) -> &Links {
        self.peers().links()
    }
    pub fn tls(&self) -> &Arc<Tls> {
        self.peers().tls()
    }
    pub fn is_receiving(&self) -> bool {
        self.peers().is_receiving()
    }
    pub fn backup_status(&self) -> Option<BackupStatus> {
        self.backups().backup_status()
    }
    pub fn verify_backup(&self, location: &Location) -> Result<Verified, BackupError> {
        self.backups().verify_backup(location)
    }
    pub async fn own_status(&self) -> MemberStatus {
        self.inspector().own_status().await
    }
    pub async fn status_of(&self, member: u64) -> Option<StatusAnswer> {
        self.inspector().status_of(member).await
    }
    pub fn directory_bytes(&self) -> Option<u64> {
        self.inspector().directory_bytes()
    }
    pub fn disk_reserve(&self) -> Option<ReserveState> {
        self.inspector().disk_reserve()
    }
    pub fn report_if_slow(&self, request: &str, took: Duration) {
        self.slow_requests().report_if_slow(request, took)
    }
    pub fn quarantine(&self) -> Option<Quarantine> {
        self.reader().state.quarantine()
    }
    pub fn admit(&self) -> Result<(), Unavailable> {
        self.reader().state.admit()
    }
    pub fn admit_reader(&self) -> Result<(), Unavailable> {
        self.reader().state.admit_reader()
    }
    pub fn state_number(&self) -> u64 {
        self.reader().state.state_number()
    }
    pub fn must_wait(&self, context: &Context<'_>) -> bool {
        self.reader().state.must_wait(context)
    }
    pub async fn purged(&self) {
        self.reader().state.purged().await
    }
    pub async fn is_removed(&self) -> bool {
        self.peers().admission.is_removed().await
    }
    pub fn identities(&self) -> &Identities {
        &self.logins().identities
    }
    pub fn common_command_bytes(&self) -> usize {
        open::common_command_bytes(self.config())
    }
    pub fn new_member_id() -> u64 {
        Members::new_member_id()
    }
}
