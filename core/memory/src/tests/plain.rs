//! The rules of the ledger without any index: each decision walks all holds.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use core::cmp::Reverse;

use crate::account::Balance;
use crate::clients::MIN_REVOKED_BYTES;
use crate::hold::{Hold, PendingClaim};
use crate::totals::SHORTAGE_MS;
use crate::{Claim, Event, HoldId, Owner, Purpose, Refusal, SharedBuffer, TURN_MS};

/// The holds of an owner, or with `None` all holds.
type Group = Option<Owner>;

#[derive(Default)]
pub(super) struct PlainLedger {
    pub(super) capacity: u64,
    pub(super) now_ms: u64,
    pub(super) holds: BTreeMap<HoldId, Hold>,
    pub(super) events: Vec<Event>,
    short_until_ms: BTreeMap<Group, u64>,
    is_blocked: bool,
}

impl PlainLedger {
    pub(super) fn set_capacity(&mut self, capacity: u64) {
        if capacity != self.capacity {
            self.owners().iter().for_each(|owner| self.note_starvation(owner));
        }
        self.capacity = capacity;
        self.schedule();
    }

    pub(super) fn close(&mut self, id: HoldId) {
        let owner = self.change(id).owner.clone();
        self.holds.remove(&id);
        if !self.owners().contains(&owner) {
            self.short_until_ms.remove(&Some(owner));
        }
        self.schedule();
    }

    pub(super) fn claim(&mut self, id: HoldId, claim: Claim) {
        if let Err(refusal) = self.check_size(id, claim.bytes + claim.held_bytes) {
            return self.events.push(Event::Refused(id, refusal));
        }
        self.change(id).waiter =
            Some(PendingClaim { claim, turn_end_ms: Some(self.now_ms + TURN_MS) });
        self.schedule();
    }

    pub(super) fn try_resize(&mut self, id: HoldId, bytes: u64) -> Result<(), Refusal> {
        let Hold { ref owner, purpose, bytes: old_bytes, .. } = self.holds[&id];
        if bytes > old_bytes {
            self.check_size(id, bytes)?;
            for group in [Some(owner.clone()), None] {
                self.check_room(group, purpose, bytes - old_bytes)?;
            }
        }
        self.charge(id, bytes);
        Ok(())
    }

    pub(super) fn charge(&mut self, id: HoldId, bytes: u64) {
        if core::mem::replace(&mut self.change(id).bytes, bytes) > bytes {
            self.schedule();
        }
    }

    pub(super) fn try_share(&mut self, id: HoldId, buffer: SharedBuffer) -> Result<(), Refusal> {
        for group in [Some(self.holds[&id].owner.clone()), None] {
            if !self.members(&group).any(|(_, hold)| hold.shared == Some(buffer)) {
                self.check_size(id, buffer.bytes)?;
                self.check_room(group, Purpose::Output, buffer.bytes)?;
            }
        }
        self.change(id).shared = Some(buffer);
        Ok(())
    }

    pub(super) fn tick(&mut self) {
        self.schedule();
        let mut waiters = self.waiters(&None);
        waiters.sort_by_key(|(_, waiter)| waiter.claim.deadline_ms);
        for (id, waiter) in waiters {
            if waiter.claim.deadline_ms <= self.now_ms {
                self.refuse(id);
            }
        }
        let short_groups = self.short_groups();
        let revoked: BTreeSet<u64> =
            short_groups.iter().flat_map(|group| self.choose(group)).collect();
        self.events.extend(revoked.into_iter().map(Event::Revoked));
    }

    pub(super) fn short_groups(&self) -> Vec<Group> {
        let mut groups: Vec<Group> = self.owners().into_iter().map(Some).chain([None]).collect();
        groups.retain(|group| {
            self.balance(group).total() > self.limit(group)
                || self.short_until_ms.get(group).is_some_and(|until_ms| self.now_ms < *until_ms)
                || group.as_ref().is_some_and(|owner| self.is_starved(owner))
        });
        groups
    }

    pub(super) fn balance(&self, group: &Group) -> Balance {
        let mut balance = Balance::default();
        let mut buffers = BTreeSet::new();
        for (_, hold) in self.members(group) {
            balance.add(hold.purpose, hold.bytes);
            buffers.extend(hold.shared);
        }
        balance.add(Purpose::Output, buffers.iter().map(|buffer| buffer.bytes).sum());
        balance
    }

    pub(super) fn waiters(&self, group: &Group) -> Vec<(HoldId, PendingClaim)> {
        self.members(group).filter_map(|(id, hold)| Some((*id, hold.waiter?))).collect()
    }

    /// Returns a hold to change it. That may end a shortage of its owner.
    pub(super) fn change(&mut self, id: HoldId) -> &mut Hold {
        self.note_starvation(&self.holds[&id].owner.clone());
        self.holds.get_mut(&id).expect("the hold is open")
    }

    fn members(&self, group: &Group) -> impl Iterator<Item = (&HoldId, &Hold)> {
        self.holds.iter().filter(|(_, hold)| group.iter().all(|owner| hold.owner == *owner))
    }

    fn owners(&self) -> BTreeSet<Owner> {
        self.holds.values().map(|hold| hold.owner.clone()).collect()
    }

    fn limit(&self, group: &Group) -> u64 {
        group.as_ref().map_or(self.capacity, |owner| owner.share(self.capacity))
    }

    fn fits(&self, group: &Group, waiter: &PendingClaim) -> bool {
        self.balance(group).has_room(Purpose::Work, waiter.claim.bytes, self.limit(group))
    }

    /// An owner's waiters, up to the first that has its turn.
    fn candidates(&self, owner: &Owner) -> Vec<(HoldId, PendingClaim)> {
        let mut waiters = self.waiters(&Some(owner.clone()));
        if let Some(first) = waiters.iter().position(|(_, waiter)| waiter.turn_end_ms.is_some()) {
            waiters.truncate(first + 1);
        }
        waiters
    }

    fn is_starved(&self, owner: &Owner) -> bool {
        self.candidates(owner).iter().any(|(_, waiter)| !self.fits(&Some(owner.clone()), waiter))
    }

    fn note_starvation(&mut self, owner: &Owner) {
        if self.is_starved(owner) {
            self.short_until_ms.insert(Some(owner.clone()), self.now_ms + SHORTAGE_MS);
        }
    }

    fn check_size(&self, id: HoldId, bytes: u64) -> Result<(), Refusal> {
        let hold = &self.holds[&id];
        let limit_bytes = hold.purpose.limit(hold.owner.share(self.capacity));
        if bytes > limit_bytes { Err(Refusal::TooLarge { bytes, limit_bytes }) } else { Ok(()) }
    }

    fn check_room(&mut self, group: Group, purpose: Purpose, bytes: u64) -> Result<(), Refusal> {
        let is_blocked = match &group {
            None => self.is_blocked,
            Some(owner) => self.candidates(owner).last().is_some_and(|(_, waiter)| {
                waiter.turn_end_ms.is_some() && !self.fits(&group, waiter)
            }),
        };
        let has_room = self.balance(&group).has_room(purpose, bytes, self.limit(&group));
        if purpose == Purpose::Work && is_blocked || !has_room {
            self.short_until_ms.insert(group, self.now_ms + SHORTAGE_MS);
            return Err(Refusal::Busy);
        }
        Ok(())
    }

    fn schedule(&mut self) {
        for waiter in self.holds.values_mut().filter_map(|hold| hold.waiter.as_mut()) {
            waiter.turn_end_ms.take_if(|end_ms| *end_ms <= self.now_ms);
        }
        self.is_blocked = false;
        while let Some((id, waiter)) = self.next_in_line() {
            if !self.fits(&None, &waiter) {
                self.is_blocked = true;
                break;
            }
            let hold = self.change(id);
            hold.bytes = waiter.claim.bytes;
            hold.waiter = None;
            self.events.push(Event::Granted(id));
        }
        if !self.contenders().is_empty() {
            self.short_until_ms.insert(None, self.now_ms + SHORTAGE_MS);
        }
        let victims = self.owners().into_iter().filter_map(|owner| self.victim(&Some(owner)));
        if let Some(id) = victims.max().or_else(|| self.victim(&None)) {
            self.refuse(id);
        }
    }

    /// The candidates that fit into their owners' shares, in the order in which they are served.
    fn contenders(&self) -> Vec<(HoldId, PendingClaim)> {
        let mut owners: Vec<Owner> = self.owners().into_iter().collect();
        owners.sort_by_cached_key(|owner| {
            let group = Some(owner.clone());
            (self.balance(&group).total(), self.waiters(&group).first().map(|(id, _)| *id))
        });
        let mut contenders = Vec::new();
        for owner in owners {
            let candidates = self.candidates(&owner).into_iter();
            let group = Some(owner);
            contenders.extend(candidates.filter(|(_, waiter)| self.fits(&group, waiter)));
        }
        contenders
    }

    fn next_in_line(&self) -> Option<(HoldId, PendingClaim)> {
        let mut contenders = self.contenders().into_iter();
        contenders.find(|(_, waiter)| waiter.turn_end_ms.is_some() || self.fits(&None, waiter))
    }

    fn victim(&self, group: &Group) -> Option<HoldId> {
        let mut holders = self.waiters(group);
        holders.retain(|(_, waiter)| waiter.claim.held_bytes > 0);
        let held_bytes: u64 = holders.iter().map(|(_, waiter)| waiter.claim.held_bytes).sum();
        let stuck_bytes = held_bytes + self.balance(group).of(Purpose::Resident);
        let free_bytes = self.limit(group).saturating_sub(stuck_bytes);
        if holders.iter().any(|(_, waiter)| waiter.claim.bytes <= free_bytes) {
            return None;
        }
        holders.last().map(|(id, _)| *id)
    }

    fn refuse(&mut self, id: HoldId) {
        self.change(id).waiter = None;
        self.events.push(Event::Refused(id, Refusal::Busy));
    }

    fn choose(&self, group: &Group) -> Vec<u64> {
        let mut clients = BTreeMap::<u64, Client>::new();
        for (_, hold) in self.members(group) {
            let client = clients.entry(hold.client).or_default();
            client.bytes += hold.bytes;
            client.shared_bytes += hold.shared_bytes();
            if hold.purpose == Purpose::Output {
                client.output_bytes += hold.bytes;
            }
            client.is_overdue |= hold.due_ms().is_some_and(|due_ms| due_ms <= self.now_ms);
        }
        let mut clients: Vec<_> = clients.into_iter().collect();
        clients.sort_by_key(|(_, client)| (!client.is_overdue, Reverse(client.output_bytes)));
        let limit = self.limit(group);
        let mut excess_bytes = self.balance(group).total().saturating_sub(limit + limit / 4);
        let mut chosen = Vec::new();
        for (id, client) in clients {
            let is_large = client.bytes >= MIN_REVOKED_BYTES || client.shared_bytes > 0;
            let has_much_output = client.output_bytes >= MIN_REVOKED_BYTES;
            if client.is_overdue && is_large || excess_bytes > 0 && has_much_output {
                excess_bytes = excess_bytes.saturating_sub(client.bytes);
                chosen.push(id);
            }
        }
        chosen
    }
}

#[derive(Default)]
struct Client {
    bytes: u64,
    shared_bytes: u64,
    output_bytes: u64,
    is_overdue: bool,
}
