//! What a member has learned from connections that failed: members of other timelines, servers that
//! it has not admitted, and why its own dials fail. Has no clock and no I/O.
//!
//! Refused peers call again about twice a second, so each record expires soon after the last call.
//!
//! CONTACTS-1: anybody can claim to be another cluster. A claim is only reported, consists of
//!     numbers, and takes bounded memory.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::{Duration, Instant};

use quorate_net::RecentErrors;
use quorate_proto::inspect::{DialFailure, LastWrite, Namesake};
use quorate_store::MemberInfo;

/// How long a record lasts. It exceeds the time that a dial may take.
const RECORD_TTL: Duration = Duration::from_secs(10);
/// Maximum number of members of other timelines, and of servers that ask to join.
const MAX_OTHERS: usize = 16;
/// Maximum number of peers whose source addresses are kept.
const MAX_SOURCES: usize = 1_000;
/// How long the refusal of one namesake is not logged again.
const LOG_INTERVAL: Duration = Duration::from_secs(600);

#[derive(Default)]
pub(crate) struct Contacts {
    /// By member id.
    others: BTreeMap<u64, (LastWrite, Instant)>,
    /// By member id and URL.
    failures: BTreeMap<(u64, String), (DialFailure, Instant)>,
    /// When each server has last asked to join, by its name.
    applicants: BTreeMap<String, Instant>,
    /// By name and source address.
    namesakes: BTreeMap<(String, String), (Namesake, Instant)>,
    logged_namesakes: RecentErrors<Namesake>,
    /// The address of each peer's last admitted call, by member id.
    sources: BTreeMap<u64, IpAddr>,
}

impl Contacts {
    /// Notes a member of another timeline, which has refused this one or was refused by it.
    pub(crate) fn note_other(&mut self, now: Instant, theirs: LastWrite) {
        self.expire(now);
        if self.others.len() < MAX_OTHERS || self.others.contains_key(&theirs.member_id) {
            self.others.insert(theirs.member_id, (theirs, now));
        }
        assert!(self.others.len() <= MAX_OTHERS, "CONTACTS-1: claims take unbounded memory");
    }

    pub(crate) fn note_failure(
        &mut self,
        now: Instant,
        peer: u64,
        url: &str,
        failure: DialFailure,
    ) {
        self.expire(now);
        self.failures.insert((peer, url.to_owned()), (failure, now));
    }

    /// Notes a server that has the join secret, but was not admitted as a voter.
    pub(crate) fn note_applicant(&mut self, now: Instant, name: &str) {
        self.expire(now);
        if self.applicants.len() < MAX_OTHERS || self.applicants.contains_key(name) {
            self.applicants.insert(name.to_owned(), now);
        }
    }

    pub(crate) fn applicants(&mut self, now: Instant) -> Vec<String> {
        self.expire(now);
        self.applicants.keys().cloned().collect()
    }

    /// Notes a refused server that has the name of another one. Returns whether to log that.
    pub(crate) fn note_namesake(&mut self, now: Instant, namesake: &Namesake) -> bool {
        self.expire(now);
        let key = (namesake.name.clone(), namesake.source_address.clone());
        if self.namesakes.len() < MAX_OTHERS || self.namesakes.contains_key(&key) {
            self.namesakes.insert(key, (namesake.clone(), now));
        }
        self.logged_namesakes.is_new(namesake.clone(), LOG_INTERVAL, now)
    }

    /// Omits those whose name belongs to another member id by now: they may have been admitted.
    pub(crate) fn namesakes(&mut self, now: Instant, members: &[MemberInfo]) -> Vec<Namesake> {
        self.expire(now);
        let mut namesakes = Vec::new();
        for (namesake, _) in self.namesakes.values() {
            let member = members.iter().find(|member| member.name == namesake.name);
            if member.map_or(0, |member| member.id) == namesake.member_id {
                let source = self.sources.get(&namesake.member_id);
                let member_source_address = source.map_or_default(ToString::to_string);
                namesakes.push(Namesake { member_source_address, ..namesake.clone() });
            }
        }
        namesakes
    }

    /// Notes the address from which an admitted peer has called.
    pub(crate) fn note_source(&mut self, peer: u64, address: IpAddr) {
        // Removed members would stay forever. The others are noted again at their next call.
        if self.sources.len() >= MAX_SOURCES {
            self.sources.clear();
        }
        self.sources.insert(peer, address);
    }

    /// Notes that a dial has succeeded.
    pub(crate) fn note_connected(&mut self, peer: u64) {
        self.others.remove(&peer);
        self.failures.retain(|(id, _), _| *id != peer);
    }

    pub(crate) fn others(&mut self, now: Instant) -> Vec<LastWrite> {
        self.expire(now);
        self.others.values().map(|(theirs, _)| *theirs).collect()
    }

    /// Why a peer cannot be reached. A sign of life at one of its URLs counts more than the others.
    pub(crate) fn failure(&mut self, now: Instant, peer: u64) -> Option<DialFailure> {
        self.expire(now);
        let failures = self.failures.iter().filter(|((id, _), _)| *id == peer);
        let failures = failures.map(|(_, (failure, _))| failure);
        failures.max_by_key(|failure| failure.is_alive).cloned()
    }

    fn expire(&mut self, now: Instant) {
        self.others.retain(|_, (_, at)| now < *at + RECORD_TTL);
        self.failures.retain(|_, (_, at)| now < *at + RECORD_TTL);
        self.applicants.retain(|_, at| now < *at + RECORD_TTL);
        self.namesakes.retain(|_, (_, at)| now < *at + RECORD_TTL);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// CONTACTS-1
    #[test]
    fn claims_of_other_timelines_are_bounded_and_expire() {
        let mut contacts = Contacts::default();
        let start = Instant::now();
        let claim = |member_id, revision| LastWrite { member_id, revision, ..LastWrite::default() };
        (0..100 * MAX_OTHERS as u64).for_each(|id| contacts.note_other(start, claim(id, 1)));
        contacts.note_other(start + RECORD_TTL / 2, claim(0, 2));
        assert_eq!(contacts.others(start + RECORD_TTL / 2).len(), MAX_OTHERS);
        assert_eq!(contacts.others(start + RECORD_TTL), [claim(0, 2)]);
        contacts.note_connected(0);
        assert_eq!(contacts.others(start + RECORD_TTL), []);
    }

    #[test]
    fn a_namesake_is_reported_until_it_stops_applying_or_replaces_the_member() {
        let mut contacts = Contacts::default();
        let start = Instant::now();
        let member = |id| [MemberInfo { id, name: "m3".to_owned(), ..MemberInfo::default() }];
        let namesake = Namesake { name: "m3".to_owned(), member_id: 3, ..Namesake::default() };
        assert!(contacts.note_namesake(start, &namesake));
        assert!(!contacts.note_namesake(start, &namesake), "it is logged once");
        assert_eq!(contacts.namesakes(start, &member(3)), [namesake]);
        assert_eq!(contacts.namesakes(start, &member(4)), []);
        assert_eq!(contacts.namesakes(start + RECORD_TTL, &member(3)), []);
    }

    #[test]
    fn a_sign_of_life_lasts_until_the_same_url_shows_none() {
        let mut contacts = Contacts::default();
        let now = Instant::now();
        for (url, is_alive, expected) in
            [("a", true, true), ("b", false, true), ("a", false, false)]
        {
            contacts.note_failure(now, 1, url, DialFailure { is_alive, ..DialFailure::default() });
            assert_eq!(contacts.failure(now, 1).map(|failure| failure.is_alive), Some(expected));
        }
        assert_eq!(contacts.failure(now, 2), None);
        assert_eq!(contacts.failure(now + RECORD_TTL, 1), None);
    }
}
