//! Remembers which limits have lately refused the clients of a tenant, for `quoratectl doctor`.
//! No clocks.
//!
//! Only the tenant's clients see the errors, but only the operator can raise a limit.

use std::time::{Duration, Instant};

use quorate_proto::inspect::LimitRefusals;
use quorate_store::tenant::{Limit, Refusal, Tenant};

use crate::error::Unavailable;
use crate::mutex::Mutex;

/// The refusals by a limit are forgotten after this time without one.
const RETENTION: Duration = Duration::from_secs(15 * 60);

/// The limit that has refused a client.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Cause {
    /// A setting of the tenant, with its value at that time.
    Setting(Limit, u64),
    /// A constant, with its description.
    BuiltIn(&'static str),
}

impl Cause {
    const WORK: Self = Self::BuiltIn("work per request");

    /// `None` if the error has another cause than a limit.
    pub(crate) fn of_error(error: Unavailable) -> Option<Self> {
        if let Unavailable::Exceeded(limit, value) = error {
            Some(Self::Setting(limit, value))
        } else if error == Unavailable::TooManyRequests {
            Some(Self::BuiltIn("requests in flight"))
        } else if error == Unavailable::BuffersFull {
            Some(Self::BuiltIn("connection memory (see --memory-bytes)"))
        } else if error == Unavailable::ShareUsed {
            Some(Self::BuiltIn("its share of a nearly full disk or memory"))
        } else {
            matches!(error, Unavailable::TooMuchWork | Unavailable::ResponseTooLong(_))
                .then_some(Self::WORK)
        }
    }

    /// The same for a refusal by the store.
    pub(crate) fn of_refusal(refusal: &Refusal) -> Option<Self> {
        if let Refusal::Exceeded(limit, value) = *refusal {
            Some(Self::Setting(limit, value))
        } else if matches!(refusal, Refusal::TooManyUsers | Refusal::TooManyAlarms) {
            Some(Self::BuiltIn("users, roles and alarms"))
        } else if matches!(refusal, Refusal::KeyTooLong) {
            Some(Self::BuiltIn("key length"))
        } else {
            matches!(refusal, Refusal::ReadsTooMuch).then_some(Self::WORK)
        }
    }

    fn name(self) -> &'static str {
        match self {
            Self::Setting(limit, _) => limit.name(),
            Self::BuiltIn(description) => description,
        }
    }
}

struct Entry {
    cause: Cause,
    count: u64,
    last: Instant,
}

/// The recent refusals in one store: at most one entry for each limit.
#[derive(Default)]
pub(crate) struct Refusals(Mutex<Vec<Entry>>);

impl Refusals {
    pub(crate) fn add(&self, cause: Cause, now: Instant) {
        let mut entries = self.0.lock();
        let position = entries.iter().position(|entry| entry.cause.name() == cause.name());
        let earlier = position.map(|position| entries.swap_remove(position));
        // Restart the count if the limit has changed or the last rejection is too old.
        let earlier = earlier.filter(|entry| entry.cause == cause && now - entry.last < RETENTION);
        entries.push(Entry { cause, count: earlier.map_or(0, |entry| entry.count) + 1, last: now });
    }

    /// Omits the limits that the operator has changed since.
    pub(crate) fn report(&self, tenant: &Tenant, now: Instant) -> Vec<LimitRefusals> {
        let report = |entry: &Entry| {
            let value = match entry.cause {
                Cause::Setting(limit, value) if tenant.limits.get(limit) != value => return None,
                Cause::Setting(_, value) => value,
                Cause::BuiltIn(_) => 0,
            };
            let age = now - entry.last;
            (age < RETENTION).then(|| LimitRefusals {
                tenant: tenant.name.clone(),
                limit: entry.cause.name().to_owned(),
                value,
                count: entry.count,
                age_ms: age.as_millis() as u64,
            })
        };
        self.0.lock().iter().filter_map(report).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn refusals_are_reported_until_they_are_old_or_their_limit_changes() {
        let (refusals, start) = (Refusals::default(), Instant::now());
        let mut tenant = Tenant::new(1, "a");
        let counts = |tenant: &Tenant, now| -> Vec<u64> {
            let report = refusals.report(tenant, now);
            report.iter().map(|refusals| refusals.count).collect()
        };
        for value in (1..=1_000).chain([1_000]) {
            refusals.add(Cause::Setting(Limit::Keys, value), start);
        }
        refusals.add(Cause::WORK, start);
        assert_eq!(refusals.0.lock().len(), 2);
        assert_eq!(counts(&tenant, start), [1]);
        tenant.limits.set([(Limit::Keys, 1_000)]);
        assert_eq!(counts(&tenant, start + RETENTION / 2), [2, 1]);
        refusals.add(Cause::WORK, start + RETENTION);
        assert_eq!(counts(&tenant, start + RETENTION), [1]);
    }
}
