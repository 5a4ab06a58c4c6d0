//! A contender for a lock or for leadership. Both work in the same way.
//!
//! Each contender creates a key `NAME/LEASE`, which is deleted when its lease ends. The contender
//! with the oldest key is the holder. Each other one waits until the key just before its own is
//! deleted, so a release wakes only one.

use bytes::Bytes;

use crate::recipes::txn::{Compare, Op, Txn, TxnResponse};

/// A contender and its progress.
#[derive(Debug)]
pub struct Contender {
    pub(super) prefix: Bytes,
    key: Bytes,
    lease: i64,
    /// The value that the winner of an election proclaims; `None` for a lock.
    proposal: Option<Bytes>,
    /// Create revision of its key; 0 until the first response.
    pub(super) created: i64,
}

/// What the caller must do next.
#[derive(Debug, Eq, PartialEq)]
pub enum Next {
    /// Send this request, and pass the response to [`Contender::next`].
    Send(Txn),
    /// Watch `key` from revision `from` on. When it is deleted, or if `from` is compacted, send
    /// [`Contender::check`]. Sending it too early is harmless.
    Wait {
        /// The key just before the contender's own.
        key: Bytes,
        /// The first revision to watch.
        from: i64,
    },
    /// The contender is the holder.
    Acquired(LockGrant),
    /// Its key is deleted: the lease expired, or a client deleted the key. The contender may start
    /// again.
    Lost,
}

/// Proof that a contender is the holder.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct LockGrant {
    /// The holder's key. The lock is held as long as this exists with the same create revision.
    pub key: Bytes,
    /// The key's create revision. It is the fencing token: greater than that of every earlier
    /// holder.
    pub revision: i64,
}

/// What follows the lock's name in the key of the contender with this lease.
pub fn key_suffix(lease: i64) -> String {
    // Some clients choose negative ids. Format them as Go does.
    let sign = if lease < 0 { "-" } else { "" };
    format!("/{sign}{:x}", lease.unsigned_abs())
}

impl Contender {
    /// Contends for the lock with this name. If `lease` already holds the lock, the contender gets
    /// it immediately.
    pub fn lock(name: &[u8], lease: i64) -> Self {
        Self::new(name, lease, None)
    }

    /// Contends in the election with this name. `proposal` is the value that others read if it
    /// wins.
    pub fn campaign(name: &[u8], lease: i64, proposal: Bytes) -> Self {
        Self::new(name, lease, Some(proposal))
    }

    fn new(name: &[u8], lease: i64, proposal: Option<Bytes>) -> Self {
        let prefix = [name, b"/"].concat();
        let key = [name, key_suffix(lease).as_bytes()].concat();
        Self { prefix: prefix.into(), key: key.into(), lease, proposal, created: 0 }
    }

    /// The first request: joins the queue, or finds this lease's position in it.
    pub fn enter(&self) -> Txn {
        let oldest = Op::Oldest(self.prefix.clone());
        Txn {
            when: vec![Compare::Created(self.key.clone(), 0)],
            then: vec![self.put(), oldest.clone()],
            otherwise: vec![Op::Get(self.key.clone()), oldest],
        }
    }

    pub(super) fn put(&self) -> Op {
        Op::put(&self.key, self.proposal.clone().unwrap_or_default(), self.lease)
    }

    /// The request after waiting. It checks whether the contender's key still exists, and which key
    /// is before it.
    pub fn check(&self) -> Txn {
        let before = Op::Newest { prefix: self.prefix.clone(), before: self.created };
        Txn::only_if(self.grant().guard(), before)
    }

    /// Handles the response to the last request.
    pub fn next(&mut self, response: &TxnResponse) -> Next {
        if self.created == 0 {
            return self.entered(response);
        }
        if !response.succeeded {
            return Next::Lost;
        }
        match response.rows.last() {
            Some(Some(before)) => {
                Next::Wait { key: before.key.clone(), from: response.revision + 1 }
            }
            _ => Next::Acquired(self.grant()),
        }
    }

    fn entered(&mut self, response: &TxnResponse) -> Next {
        let (existing, is_oldest) = match &response.rows[..] {
            [existing, Some(oldest)] => (existing, oldest.key == self.key),
            // The two responses to `join`, which succeeds only behind another key.
            [None] => (&None, false),
            [] => return Next::Send(self.enter()),
            _ => return Next::Lost,
        };
        self.created = match existing {
            None => response.revision,
            Some(existing) => existing.created,
        };
        // A candidate that campaigns again with the same lease replaces its value.
        if let Some(existing) = existing
            && let Some(proposal) = &self.proposal
            && existing.value != proposal
        {
            let mut txn = self.check();
            let put = Op::put(&self.key, proposal.clone(), self.lease);
            txn.then.insert(0, put);
            return Next::Send(txn);
        }
        if is_oldest { Next::Acquired(self.grant()) } else { Next::Send(self.check()) }
    }

    /// Whether a response has shown its key in the queue.
    pub fn has_entered(&self) -> bool {
        self.created != 0
    }

    /// The contender's key.
    pub fn key(&self) -> &Bytes {
        &self.key
    }

    /// The request to leave the queue, for a contender that stops waiting; `None` if it has not
    /// entered. It needs no read before it, and so also works through a stalled member.
    ///
    /// It has no effect if the contender has become the holder: another call with the same lease
    /// may rely on the lock.
    pub fn withdraw(&self) -> Option<Txn> {
        let delete = Op::DeleteBehind {
            key: self.key.clone(),
            prefix: self.prefix.clone(),
            before: self.created,
        };
        (self.has_entered()).then(|| Txn::only_if(self.grant().guard(), delete))
    }

    fn grant(&self) -> LockGrant {
        LockGrant { key: self.key.clone(), revision: self.created }
    }
}

impl LockGrant {
    /// Makes a transaction fail once the lock is lost. Add it to the comparisons of each write that
    /// the lock protects. Then a client whose lease expired while it was paused cannot write.
    pub fn guard(&self) -> Compare {
        Compare::Created(self.key.clone(), self.revision)
    }

    /// Checks whether the lock is still held: then `succeeded` is true.
    pub fn check(&self) -> Txn {
        // A member with an outdated state may respond to a transaction that reads nothing.
        Txn::only_if(self.guard(), Op::Get(self.key.clone()))
    }

    /// Replaces the value that the leader proclaims. `succeeded` is false if it is no longer the
    /// leader.
    pub fn proclaim(&self, value: Bytes, lease: i64) -> Txn {
        Txn::only_if(self.guard(), Op::put(&self.key, value, lease))
    }

    /// Releases the lock, if it is still held. The next contender then gets it.
    pub fn release(&self) -> Txn {
        Txn::only_if(self.guard(), Op::Delete(self.key.clone()))
    }
}
