//! The sweep: every kind of damage, at every place of a data directory, in every kind of state.
//!
//! Random damage rarely hits the one block that matters, so the cases are enumerated. A fixed
//! [`script`] records the history of one member's directory, and the states in which a stop or a
//! kill leaves it. A case is a state, one [`damage`], and an order of starting. It first compares
//! one start with `verify` ([`inspection`]), and then runs the whole cluster ([`trial`]).
//!
//! SWEEP-1: each case ends with all acknowledged writes, with an error that names the damaged file,
//!     or with an [`Excuse`].
//! SWEEP-2: no member goes back in term, or votes twice in one.
//! SWEEP-3: `verify` agrees with the start.
//! SWEEP-4: a start that is refused changes no data, and the next one is refused, too.
//! SWEEP-5: a cluster heals without an operator, unless the damaged member has lost its identity,
//!     or has files from an earlier moment. A known gap: a member that has just installed a state
//!     has only one checkpoint, and without that it does not know whom to ask for another state.

mod damage;
mod history;
mod inspection;
mod script;
mod trial;

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::fmt;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::rc::Rc;

use quorate_planted::Bug;

use self::damage::Damage;
use self::history::SavedState;
pub use self::inspection::Excuse;
pub use self::trial::SweepOutcome;
use self::trial::{Order, Trial};
use crate::tally::{Fault, Tally};
use crate::trace::Trace;

/// A prime above the size of any group of cases. Its multiples visit each case of a group once.
const STRIDE: usize = 1_000_003;

/// The results of some cases.
#[derive(Clone, Debug, Default)]
pub struct SweepStats {
    /// The number of cases with each outcome, by the size of the cluster.
    pub outcomes: BTreeMap<(usize, SweepOutcome), u64>,
    /// One line for each case that has broken a promise.
    pub failures: Vec<String>,
}

/// All cases. The first ones are a sample of all states and kinds of damage.
pub struct Sweep {
    cases: Vec<Case>,
    group_count: usize,
}

struct Case {
    state: Rc<SavedState>,
    damage: Damage,
    order: Order,
}

impl Sweep {
    /// Runs the scripts, and lists the cases.
    ///
    /// # Panics
    /// If a script does not reach one of its states.
    pub fn record() -> Self {
        let mut groups = Vec::new();
        for state in [1, 3].into_iter().flat_map(script::record) {
            groups.extend(groups_of(&Rc::new(state)));
        }
        let group_count = groups.len();
        // Take one case of each group in turn, and spread these over the group.
        let mut ranked = Vec::new();
        for group in groups {
            let count = group.len();
            for case in group {
                ranked.push((ranked.len() * STRIDE % count, case));
            }
        }
        ranked.sort_by_key(|(rank, _)| *rank);
        Self { cases: ranked.into_iter().map(|(_, case)| case).collect(), group_count }
    }

    /// The number of cases.
    pub fn case_count(&self) -> usize {
        self.cases.len()
    }

    /// This many of the first cases have each kind of damage in each state, both at the log's end
    /// and elsewhere.
    pub fn group_count(&self) -> usize {
        self.group_count
    }

    /// Runs the cases with these numbers, also after a failure.
    pub fn run(&self, numbers: impl Iterator<Item = usize>) -> SweepStats {
        let mut stats = SweepStats::default();
        for number in numbers {
            let case = &self.cases[number];
            match catch_unwind(AssertUnwindSafe(|| case.run(Trace::Silent))) {
                Ok(outcome) => {
                    *stats.outcomes.entry((case.state.size(), outcome)).or_default() += 1
                }
                Err(panic) => {
                    let text = panic.downcast_ref::<String>().map(String::as_str);
                    let text = text.or(panic.downcast_ref::<&str>().copied()).unwrap_or_default();
                    let reason = text.lines().next().unwrap_or_default();
                    stats.failures.push(format!("case {number} ({case}): {reason}"));
                }
            }
        }
        stats
    }
}

/// Runs the case with this number, modulo the number of cases.
///
/// # Panics
/// If a promise is broken; the message names it.
pub(crate) fn sweep_case(number: u64, trace: Trace) -> Tally {
    thread_local! {
        /// By the planted bug, which may change what the scripts write.
        static SWEEPS: RefCell<Vec<(Option<Bug>, Rc<Sweep>)>> = const { RefCell::new(Vec::new()) };
    }
    let bug = Bug::ALL.iter().copied().find(|bug| quorate_planted::has(*bug));
    let sweep = SWEEPS.with_borrow_mut(|sweeps| {
        sweeps.retain(|(recorded_with, _)| *recorded_with == bug);
        if sweeps.is_empty() {
            sweeps.push((bug, Rc::new(Sweep::record())));
        }
        sweeps[0].1.clone()
    });
    sweep.cases[(number % sweep.cases.len() as u64) as usize].run(trace);
    let mut tally = Tally::default();
    tally.add(Fault::Corruption, 1);
    tally
}

/// The cases of a state, by the kind of damage, and by whether it hits the log's end.
fn groups_of(state: &Rc<SavedState>) -> impl Iterator<Item = Vec<Case>> + use<> {
    let mut groups = BTreeMap::<_, Vec<Case>>::new();
    for damage in Damage::all(state) {
        let group = groups.entry((damage.kind(), damage.hits_last_write(state))).or_default();
        let mut orders = Order::all(state.size());
        // Most blocks are like this, and differ only in their offset. They take the orders in turn.
        if damage.is_within_ballast(state) {
            orders = std::slice::from_ref(&orders[group.len() % orders.len()]);
        }
        for order in orders {
            group.push(Case { state: state.clone(), damage: damage.clone(), order: *order });
        }
    }
    groups.into_values()
}

impl Case {
    fn run(&self, mut trace: Trace) -> SweepOutcome {
        trace.note(format_args!("{self}"));
        let start = inspection::inspect(&self.state, &self.damage, &mut trace);
        let outcome = Trial::new(&self.state, &self.damage, self.order, start, trace).run();
        let lacks_checkpoint =
            self.state.size() > 1 && self.damage.hits_only_checkpoint(&self.state);
        if outcome == SweepOutcome::Refused && lacks_checkpoint {
            return SweepOutcome::RefusedWithoutCheckpoint;
        }
        outcome
    }
}

impl fmt::Display for Case {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { state, damage, order } = self;
        write!(f, "1 of {}, {}; {damage}; {order}", state.size(), state.name)
    }
}

impl SweepStats {
    /// The number of cases with this outcome.
    pub fn count(&self, outcome: SweepOutcome) -> u64 {
        let matching = self.outcomes.iter().filter(|((_, other), _)| *other == outcome);
        matching.map(|(_, count)| count).sum()
    }
}

impl fmt::Display for SweepStats {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for failure in &self.failures {
            writeln!(f, "{failure}")?;
        }
        for ((size, outcome), count) in &self.outcomes {
            writeln!(f, "{count:7} with {size} members: {outcome:?}")?;
        }
        write!(f, "{:7} failures", self.failures.len())?;
        if !self.failures.is_empty() {
            write!(f, ". To repeat one: cargo xtask sim --scenario sweep --seed CASE --steps")?;
        }
        Ok(())
    }
}
