//! Counts the holds, accounts, clients and tree nodes that the ledger visits, in tests (MEMORY-5).

#[cfg(test)]
std::thread_local! {
    pub(crate) static STEPS: core::cell::Cell<u64> = const { core::cell::Cell::new(0) };
}

#[inline]
pub(crate) fn count() {
    #[cfg(test)]
    STEPS.set(STEPS.get() + 1);
}
