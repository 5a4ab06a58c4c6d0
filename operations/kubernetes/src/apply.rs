//! Creates deleted objects again through an API server, so that later deployments behave as if
//! nothing had been deleted.
//!
//! What `kubectl apply` and Helm change, keep or remove depends on two records in each object: the
//! last-applied annotation, and `metadata.managedFields`. No single request restores both, because
//! the creator of an object owns all its fields. So an object takes these steps:
//!
//! 1. Create it, with its old annotation, under a field manager that is named after its old UID.
//! 2. Restore what a creation cannot: references to owners, and the status of a finished Job.
//! 3. Replace our field manager with the old ones.
//!
//! Our field manager thus marks an unfinished object, and the last step removes the mark. Each step
//! is derived from the object's current state, so there is no progress to record.
//!
//! RECREATE-1: making a [`Plan`] writes nothing.
//! RECREATE-2: an object that the recovery has not created is never written.
//! RECREATE-3: after an interruption at any request, a second run reaches the same state.
//!
//! Source: docs/decisions/019-flight-recorder.md.

mod blueprint;
mod checks;
mod plan;
mod server;

pub use blueprint::{Blueprint, StoredSize};
pub use checks::{ClusterMatch, SYSTEM_NAMESPACE, compare_cluster};
pub use plan::Plan;
pub use server::{ApiError, ApiErrorKind, ApiRequest, ApiServer};
