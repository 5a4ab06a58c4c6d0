//! Runs the production `Driver` and `Member` through every schedule within a bound.
//!
//! The other scenarios of the simulator draw their schedules from a seed. This one enumerates them.
//! A [`Scenario`] prepares a small cluster, and has a short script of requests and faults. Its
//! *fair schedule* delivers every frame and finishes every write of the log, in a fixed order, and
//! takes the next step of the script when nothing else is left. A *deviation* does something else
//! at one step: it reorders, delays or loses a frame, fires a timer, or crashes a member.
//!
//! [`explore`] runs the fair schedule, then all schedules with one deviation, then all with two,
//! and so on. So the first failure that it finds has the fewest deviations. Every step is checked
//! for safety. When a schedule has ended, a run without faults must answer new requests.
//!
//! # States
//!
//! A member cannot be cloned or hashed, because the Raft library's state is private. But it is
//! deterministic, so the inputs that it has received identify its state, and cannot omit a field.
//! `histories` numbers these sequences, and remembers the output of each. To extend one that no
//! process is at, it starts a process and replays the inputs. The state of a cluster is then a
//! plain value: a number for each member, the frames in flight, and what the checks remember. A
//! schedule ends early when it reaches a state that another one has reached.
//!
//! EXPLORE-1: a member's output depends only on its inputs. Each replay checks that.
//! EXPLORE-2: pruning changes no result: the same outcomes occur without it.
//!
//! docs/internals/exploration.md has the bounds, and what they leave out.

mod action;
mod checker;
mod cluster;
mod histories;
mod message;
mod planted;
mod process;
mod scenario;
mod schedule;
mod search;

pub use planted::{needs_explorer, scenario_for};
pub use scenario::{SCENARIOS, Scenario};
pub use schedule::replay;
pub use search::{Failure, Options, Report, explore};
