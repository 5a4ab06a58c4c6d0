//! What a handler may reach: one store, or the cluster. The other modules add their handlers to
//! these types.

use std::ops::Deref;

use quorate_api::grpc::{ClusterApi, StoreApi};

use crate::backup_search::BackupAccess;

/// The handlers that concern one store.
pub(crate) struct InspectApi<'a> {
    pub(crate) api: &'a StoreApi,
    /// Only for the operator, in the default store.
    pub(crate) backup: Option<BackupAccess>,
}

/// The handlers that concern the cluster. They do not exist in a tenant.
pub(crate) struct ClusterInspectApi<'a>(pub(crate) ClusterApi<'a>);

impl<'a> Deref for ClusterInspectApi<'a> {
    type Target = ClusterApi<'a>;

    fn deref(&self) -> &ClusterApi<'a> {
        &self.0
    }
}
