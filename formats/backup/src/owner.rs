//! Records which cluster writes to a repository (BACKUP-4).
//!
//! Clusters with the same settings have the same cluster id, so a cluster is recognized by the
//! random ids of its data directories instead. The cluster id must match, too: after
//! `--force-new-cluster`, a member keeps its directory, and the old cluster may still run.
//!
//! The first write of the owner is conditional. In a store without conditional writes, a cluster
//! first writes a claim and then lists all claims. Of two clusters that do so at the same time, at
//! least one sees the other's claim, and only one that sees none may write the owner.

use quorate_planted::planted;
use sha2::{Digest as _, Sha256};

use crate::error::BackupError;
use crate::object::{Exchange, Request, Response, StoreResult, if_readable, name};

pub(crate) const NAME: &str = "owner";
const PROBE: &str = "probe";
const CLAIMS: &str = "claims";
const HASH_BYTES: usize = 32;
/// Precedes the cluster id, so that both have the length of a hash. Earlier builds wrote neither.
const CLUSTER_TAG: &[u8; 24] = b"cluster\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0";

/// What a store does with a write that must not replace an object.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub(crate) enum ConditionalWrites {
    /// It keeps the object.
    #[default]
    Supported,
    /// It replaces the object.
    Ignored,
    /// The operator has turned such writes off.
    Disabled,
    /// It accepts no writes at all, perhaps because it is full.
    Unknown,
}

/// A cluster's id, and hashes of the directory ids of its members, which are secret.
#[derive(Debug, Eq, PartialEq)]
pub(crate) struct Owner(Vec<u8>);

impl Owner {
    /// Ignores the id 0, of members that have not started yet. Returns `None` if no other is left.
    pub(crate) fn new(cluster_id: u64, directories: &[u128]) -> Option<Self> {
        let ids = directories.iter().filter(|id| **id != 0);
        let hashes: Vec<_> = ids.flat_map(|id| Sha256::digest(id.to_le_bytes())).collect();
        let content = [&CLUSTER_TAG[..], &cluster_id.to_le_bytes(), &hashes].concat();
        (!hashes.is_empty()).then_some(Self(content))
    }

    /// Whether an owner in the repository has this cluster id, and one of these members.
    pub(crate) fn matches(&self, stored: &[u8]) -> bool {
        let (cluster, members) = self.0.split_at(HASH_BYTES);
        let is_local = |hash| members.chunks(HASH_BYTES).any(|member| member == hash);
        (stored.starts_with(cluster) || !stored.starts_with(CLUSTER_TAG))
            && stored.chunks(HASH_BYTES).any(is_local)
    }

    /// A number for the name of its claim.
    fn number(&self) -> u64 {
        let hash = Sha256::digest(&self.0);
        let bytes = hash[..].first_chunk().expect("a hash has 32 bytes");
        u64::from_le_bytes(*bytes) >> 1
    }
}

/// The cluster id of an owner in the repository. Earlier builds wrote none.
pub(crate) fn cluster_id(stored: &[u8]) -> Option<u64> {
    Some(u64::from_le_bytes(*stored.strip_prefix(CLUSTER_TAG)?.first_chunk()?))
}

/// Finds out whether conditional writes work, by creating the same object twice.
#[derive(Clone, Copy)]
pub(crate) enum Probe {
    Start,
    FirstCreate,
    Put,
    SecondCreate,
}

impl Probe {
    /// # Errors
    /// [`BackupError::NoConditionalWrites`]; [`BackupError::Store`] if no write succeeds.
    pub(crate) fn step(
        &mut self,
        response: StoreResult,
    ) -> Result<Exchange<ConditionalWrites>, BackupError> {
        let create = Request::PutIfAbsent(PROBE.into(), Vec::new());
        let done = |writes| Ok(Exchange::Done(writes));
        let request;
        (*self, request) = match (*self, response) {
            (Self::Start, _) => (Self::FirstCreate, create),
            (_, Ok(Response::AlreadyExists)) => return done(ConditionalWrites::Supported),
            (_, Ok(Response::ConditionsDisabled)) => return done(ConditionalWrites::Disabled),
            // If a write without the condition fails too, the condition was not the cause.
            (Self::FirstCreate, Err(_)) => (Self::Put, Request::Put(PROBE.into(), Vec::new())),
            (Self::Put, Err(error)) => return Err(error),
            (Self::FirstCreate | Self::Put, Ok(_)) => (Self::SecondCreate, create),
            (Self::SecondCreate, Ok(_)) => return done(ConditionalWrites::Ignored),
            (Self::SecondCreate, Err(error)) => {
                return Err(BackupError::NoConditionalWrites(error.to_string()));
            }
        };
        Ok(Exchange::Send(request))
    }
}

/// Claims a repository without an owner, or updates the members of its owner.
pub(crate) struct Claim {
    state: ClaimState,
    local: Owner,
    writes: ConditionalWrites,
    /// The numbers of the claims that are left to read, highest first.
    unread_claims: Vec<[u64; 1]>,
    /// The names of this cluster's earlier claims, which it made with other members.
    earlier_claims: Vec<String>,
}

#[derive(Clone, Copy)]
enum ClaimState {
    Start,
    GetOwner,
    CreateOwner,
    /// Reads the owner after this cluster has tried to write it.
    GetWinner,
    UpdateOwner,
    // The other states replace `CreateOwner` in a store without conditional writes.
    PutClaim,
    ListClaims,
    GetClaim(u64),
    /// Deletes this cluster's claim in favour of the one with this number.
    Yield(u64),
    GetOwnerAgain,
    PutOwner,
    DeleteClaim,
}

impl Claim {
    pub(crate) fn new(local: Owner, mut writes: ConditionalWrites) -> Self {
        if planted!(TrustsIgnoredConditions) && writes == ConditionalWrites::Ignored {
            writes = ConditionalWrites::Supported;
        }
        Self {
            state: ClaimState::Start,
            local,
            writes,
            unread_claims: Vec::new(),
            earlier_claims: Vec::new(),
        }
    }

    /// # Errors
    /// [`BackupError::OtherCluster`] if the owner has another id, or no member of this cluster;
    /// [`BackupError::Contested`]; [`BackupError::Key`]; [`BackupError::Store`];
    /// [`BackupError::NoCopy`] if there is no owner, and the probe has failed.
    pub(crate) fn step(&mut self, response: StoreResult) -> Result<Exchange<()>, BackupError> {
        use ClaimState::*;
        let content = self.local.0.clone();
        let get_owner = Request::Get(NAME.into());
        let request;
        (self.state, request) = match (self.state, response) {
            (GetOwner, Err(BackupError::Corrupt(..))) => {
                let remedy = "delete it if this backup belongs to this cluster";
                return Err(BackupError::corrupt(NAME, remedy));
            }
            (GetClaim(number), response) => self.examine_claim(number, response)?,
            // A claim that could not be deleted is harmless: either the next attempt deletes it, or
            // there is an owner, and claims no longer matter.
            (Yield(number), _) => return Err(BackupError::Contested(claim_name(number))),
            (DeleteClaim, _) => (GetWinner, get_owner),
            (_, Err(error)) => return Err(error),
            (Start, _) => (GetOwner, get_owner),
            (GetOwner, Ok(Response::Object(None))) => match self.writes {
                ConditionalWrites::Unknown => return Err(BackupError::NoCopy),
                ConditionalWrites::Supported => {
                    (CreateOwner, Request::PutIfAbsent(NAME.into(), content))
                }
                ConditionalWrites::Ignored | ConditionalWrites::Disabled => {
                    (PutClaim, Request::Put(self.claim_name(), content))
                }
            },
            (CreateOwner, _) => (GetWinner, get_owner),
            (GetOwner | GetWinner, Ok(response)) => match response.content(NAME)? {
                owner if !self.local.matches(&owner) => return Err(BackupError::OtherCluster),
                owner if owner == content => return Ok(Exchange::Done(())),
                // The members have changed.
                _ => (UpdateOwner, Request::Put(NAME.into(), content)),
            },
            (UpdateOwner, _) => return Ok(Exchange::Done(())),
            (PutClaim, _) => (ListClaims, Request::list(CLAIMS, 0)),
            (ListClaims, Ok(response)) => {
                self.unread_claims = response.numbers(CLAIMS).into_iter().rev().collect();
                self.get_next_claim()
            }
            (GetOwnerAgain, Ok(Response::Object(None))) => {
                (PutOwner, Request::Put(NAME.into(), content))
            }
            (GetOwnerAgain | PutOwner, _) => {
                let mut names = std::mem::take(&mut self.earlier_claims);
                names.push(self.claim_name());
                (DeleteClaim, Request::Delete(names))
            }
        };
        Ok(Exchange::Send(request))
    }

    /// Whether this cluster is the owner, and the request in flight only updates its members.
    pub(crate) fn is_updating(&self) -> bool {
        matches!(self.state, ClaimState::UpdateOwner)
    }

    fn get_next_claim(&mut self) -> (ClaimState, Request) {
        use ClaimState::{GetClaim, GetOwnerAgain};
        match self.unread_claims.pop() {
            Some([number]) => (GetClaim(number), Request::Get(claim_name(number))),
            // Another cluster may have finished, and deleted its claim.
            None => (GetOwnerAgain, Request::Get(NAME.into())),
        }
    }

    fn examine_claim(
        &mut self,
        number: u64,
        response: StoreResult,
    ) -> Result<(ClaimState, Request), BackupError> {
        // An unreadable claim counts as that of another cluster, and a deleted one does not count.
        let claim = if_readable(response)?.map(Response::object);
        let is_local = matches!(&claim, Some(Some(owner)) if self.local.matches(owner));
        if is_local || matches!(claim, Some(None)) {
            if is_local && number != self.local.number() {
                self.earlier_claims.push(claim_name(number));
            }
            return Ok(self.get_next_claim());
        }
        // The cluster with the lowest number keeps its claim, so a later attempt of it wins.
        if number >= self.local.number() {
            return Err(BackupError::Contested(claim_name(number)));
        }
        let delete = Request::Delete(vec![self.claim_name()]);
        Ok((ClaimState::Yield(number), delete))
    }

    fn claim_name(&self) -> String {
        claim_name(self.local.number())
    }
}

fn claim_name(number: u64) -> String {
    name(CLAIMS, &[number])
}
