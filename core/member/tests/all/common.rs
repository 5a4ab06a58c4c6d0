//! The consensus layer for tests that send it messages.

use quorate_log::HardState;
use quorate_member::{Boot, Consensus, Now, Settings, StateMachine};
use quorate_store::{MemberInfo, Role, StorageId};

/// Member 1 of `voters` members, as it starts.
pub(crate) fn consensus(voters: u64) -> Consensus {
    consensus_with(voters, settings())
}

pub(crate) fn consensus_with(voters: u64, settings: Settings) -> Consensus {
    let hard = HardState { term: 1, vote: 0, commit: 1 };
    Consensus::new(Boot::after(&genesis(voters), hard, settings)).expect("it starts")
}

pub(crate) fn genesis(voters: u64) -> StateMachine {
    let member = |id| MemberInfo {
        id,
        name: "started".to_owned(),
        peer_urls: Vec::new(),
        client_urls: Vec::new(),
        role: Role::Voter,
        storage: StorageId::default(),
    };
    StateMachine::genesis((1..=voters).map(member))
}

pub(crate) fn settings() -> Settings {
    Settings {
        max_format: quorate_store::command::FORMAT,
        member: 1,
        incarnation: 1,
        strict_reconfig: true,
        priority: 1,
        election_ticks: 10,
        tick_ms: 100,
        max_unsynced_bytes: 64 << 20,
        recent_bytes: 0,
        replay_bytes: 0,
        seed: 1,
        now: Now::default(),
        early_election: false,
    }
}
