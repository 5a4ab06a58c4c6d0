//! The expected behaviour of the store, for tests.
//!
//! [`Model`] is a simple reference store. It applies the same commands as the real store, with
//! plain lists and maps, so that all responses and states can be compared. Apart from the types of
//! commands and responses, it shares no code with the store, and it is never optimised. It covers
//! both APIs. Generated requests must respect some limits: files and directories have different
//! names, no name is hidden, and there are no requests as guest.
//!
//! [`check`] takes the [`history`] of a run (requests, responses and watch events) and uses the
//! reference store to find everything that a correct store cannot have done.
//!
//! Used by the tests of `store`, the simulator, and `testkit`, which runs real processes.

pub mod check;
pub mod history;
mod model;

pub use model::{Dir, Due, File, Lease, Model, Name, Times, check_shape, is_below, key_value};
