//! Builds a state that is large in one dimension, through the API.

use anyhow::{Result, ensure};
use bytes::Bytes;
use prost::Message as _;
use quorate_proto::etcdserverpb::*;
use quorate_proto::v3electionpb::{CampaignRequest, CampaignResponse, LeaderKey};
use quorate_proto::v3lockpb::{LockRequest, LockResponse};

use super::client::Client;
use super::dimension::{self, Dimension, ELECTION, KEY, LOCK, QUEUES, ROLE, Step, USER};
use super::fixture::end_of;
use super::pipeline::{Call, OpenCalls, Pipeline};
use crate::{TIMEOUT, grpc, try_wait_for};

/// It holds [`LOCK`], and leads [`ELECTION`].
pub(super) const HOLDER_LEASE: i64 = 2;
/// A user and a role whose changes end no login.
pub(super) const SPARE: &str = "spare";
const PASSWORD: &str = "pw";

/// The state of a cluster with authentication, and the clients of one of its members.
pub struct LargeState {
    /// What is large.
    pub dimension: Dimension,
    /// The number of items that were requested, including those that were refused.
    pub len: usize,
    /// The number of items that are added or removed at once.
    pub batch_len: usize,
    /// Logged in as root.
    pub root: Client,
    /// Logged in as a user whose rights come from roles.
    pub user: Client,
    /// The revision before the first item.
    pub(super) first_revision: i64,
    pub(super) lock_key: Bytes,
    pub(super) leader: LeaderKey,
    open_calls: Vec<OpenCalls>,
}

impl LargeState {
    /// Writes what all dimensions have in common to an empty cluster, and enables authentication.
    pub fn new(dimension: Dimension, port: u16) -> Result<Self> {
        let anonymous = Client { port, ..Client::default() };
        let mut pipeline = Pipeline::connect(&anonymous)?;
        for call in common_calls(dimension) {
            let errors = pipeline.call_all([call].into_iter())?;
            ensure!(errors.is_empty(), "cannot prepare the state: {errors:?}");
        }
        let lock = LockRequest { name: LOCK.into(), lease: HOLDER_LEASE };
        let lock: LockResponse = pipeline.call(&Call::grpc("v3lockpb.Lock/Lock", &lock))?;
        let campaign = message!(CampaignRequest; name: ELECTION, lease: HOLDER_LEASE);
        let campaign = Call::grpc("v3electionpb.Election/Campaign", &campaign);
        let leader = pipeline.call::<CampaignResponse>(&campaign)?.leader.unwrap_or_default();
        pipeline.call::<()>(&Call::grpc("etcdserverpb.Auth/AuthEnable", &()))?;
        Ok(Self {
            dimension,
            len: 0,
            batch_len: dimension.batch_len(),
            root: log_in(port, "root")?,
            user: log_in(port, USER)?,
            first_revision: leader.rev,
            lock_key: lock.key,
            leader,
            open_calls: Vec::new(),
        })
    }

    /// Logs in again, at the member with this port.
    pub fn log_in(&mut self, port: u16) -> Result<()> {
        self.root = log_in(port, "root")?;
        self.user = log_in(port, USER)?;
        Ok(())
    }

    /// Adds `count` items. Ends after the first batch that has a refusal, and returns its text.
    pub fn grow(&mut self, count: usize) -> Result<Option<String>> {
        let mut builder = Builder { pipeline: Pipeline::connect(&self.root)?, watch_stream: None };
        let end = self.len + count;
        let mut errors = Vec::new();
        while self.len < end && errors.is_empty() {
            let items = self.len..end.min(self.len + self.batch_len);
            self.len = items.end;
            for step in self.dimension.additions(items) {
                errors.extend(builder.run(step)?);
            }
        }
        if !self.dimension.is_stored() {
            self.open_calls.push(builder.pipeline.keep_open()?);
        }
        Ok(errors.into_iter().next())
    }

    /// The number of connections that stay open for the items.
    pub fn connection_count(&self) -> usize {
        self.open_calls.len()
    }

    /// Removes all items. Returns the errors, which include those for items that were refused.
    pub fn clear(&mut self) -> Result<Vec<String>> {
        self.open_calls.clear();
        let mut pipeline = Pipeline::connect(&self.root)?;
        let mut errors = Vec::new();
        for first in (0..self.len).step_by(self.batch_len) {
            let removals = self.dimension.removals(first..self.len.min(first + self.batch_len));
            errors.extend(pipeline.call_all(removals.into_iter())?);
        }
        Ok(errors)
    }

    /// Makes the member take two checkpoints, also during NOSPACE. Does not wait for them.
    pub fn request_checkpoints(&self) -> Result<()> {
        let mut pipeline = Pipeline::connect(&self.root)?;
        // A defragmentation has work only after a compaction. This one keeps all items' history.
        let compact = Call::grpc("etcdserverpb.KV/Compact", &grpc::compaction(self.first_revision));
        for error in pipeline.call_all([compact].into_iter())? {
            ensure!(error.contains("has been compacted"), "cannot compact: {error}");
        }
        pipeline.call(&Call::grpc("etcdserverpb.Maintenance/Defragment", &()))
    }

    /// Adds a learner, to which the leader will send its state. Returns its id.
    pub fn add_learner(&self, peer_url: &str) -> Result<u64> {
        let request = MemberAddRequest { peer_ur_ls: vec![peer_url.into()], is_learner: true };
        let call = Call::grpc("etcdserverpb.Cluster/MemberAdd", &request);
        let response: MemberAddResponse = Pipeline::connect(&self.root)?.call(&call)?;
        Ok(response.member.unwrap_or_default().id)
    }

    /// Removes a member.
    pub fn remove_member(&self, id: u64) -> Result<()> {
        let call = Call::grpc("etcdserverpb.Cluster/MemberRemove", &MemberRemoveRequest { id });
        Pipeline::connect(&self.root)?.call(&call)
    }

    pub(super) fn revision(&self) -> Result<i64> {
        let call = Call::grpc("etcdserverpb.KV/Range", &grpc::range(KEY));
        let response: RangeResponse = Pipeline::connect(&self.root)?.call(&call)?;
        Ok(response.header.unwrap_or_default().revision)
    }
}

fn common_calls(dimension: Dimension) -> Vec<Call> {
    let mut calls = Vec::new();
    for name in ["root", USER, SPARE] {
        calls.push(Call::grpc("etcdserverpb.Auth/UserAdd", &grpc::new_user(name, PASSWORD)));
    }
    calls.extend([
        dimension::add_role(ROLE),
        dimension::add_role(SPARE),
        dimension::grant_all_keys(),
        dimension::grant_permission(SPARE, "/spare/"),
        dimension::grant_role("root", "root"),
        dimension::grant_role(USER, ROLE),
        dimension::grant(dimension::LEASE),
        dimension::grant(HOLDER_LEASE),
        dimension::put(KEY, "v"),
        dimension::add_directory(usize::MAX),
    ]);
    if dimension == Dimension::SharedRole {
        let prefixes = (0..dimension::SHARED_PERMISSIONS).map(dimension::tenant);
        calls.extend(prefixes.map(|prefix| dimension::grant_permission(ROLE, &prefix)));
    }
    calls
}

fn log_in(port: u16, name: &str) -> Result<Client> {
    let client = Client { port, ..Client::default() };
    let request = AuthenticateRequest { name: name.into(), password: PASSWORD.into() };
    let call = Call::grpc("etcdserverpb.Auth/Authenticate", &request);
    let response: AuthenticateResponse = Pipeline::connect(&client)?.call(&call)?;
    Ok(Client { login: Some((response.token, format!("{name}:{PASSWORD}"))), ..client })
}

/// The connection on which items are added. Its methods return the errors of refused items.
struct Builder {
    pipeline: Pipeline,
    watch_stream: Option<u32>,
}

impl Builder {
    fn run(&mut self, step: Step) -> Result<Vec<String>> {
        match step {
            Step::Calls(calls) => self.pipeline.call_all(calls.into_iter()),
            Step::Watch { requests, shares_stream } => self.watch(&requests, shares_stream),
            Step::Wait(calls) => self.wait(&calls),
        }
    }

    fn watch(&mut self, requests: &[Call], shares_stream: bool) -> Result<Vec<String>> {
        let mut streams = Vec::new();
        for request in requests {
            match self.watch_stream {
                Some(stream) if shares_stream => self.pipeline.send(stream, request),
                _ => self.watch_stream = Some(self.pipeline.open(request)),
            }
            streams.extend(self.watch_stream);
        }
        let mut errors = Vec::new();
        for stream in streams {
            match self.pipeline.next_message(stream)? {
                Ok(message) => {
                    let response = WatchResponse::decode(message)?;
                    errors.extend(response.canceled.then_some(response.cancel_reason));
                }
                Err(error) => errors.push(error),
            }
        }
        Ok(errors)
    }

    /// A waiter gets no response, so this counts their keys.
    fn wait(&mut self, calls: &[Call]) -> Result<Vec<String>> {
        let expected_count = self.count_contenders()? + calls.len();
        let streams: Vec<_> = calls.iter().map(|call| self.pipeline.start(call)).collect();
        try_wait_for("the keys of the waiters", TIMEOUT, || {
            let count = self.count_contenders()?;
            let errors = streams.iter().filter_map(|stream| self.pipeline.error(*stream));
            let errors: Vec<_> = errors.cloned().collect();
            Ok((count >= expected_count || !errors.is_empty()).then_some(errors))
        })
    }

    fn count_contenders(&mut self) -> Result<usize> {
        let range =
            RangeRequest { count_only: true, ..grpc::range_between(QUEUES, end_of(QUEUES)) };
        let call = Call::grpc("etcdserverpb.KV/Range", &range);
        Ok(self.pipeline.call::<RangeResponse>(&call)?.count as usize)
    }
}
