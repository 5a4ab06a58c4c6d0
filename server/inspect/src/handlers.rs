//! The type to which the other modules add their handlers.

use quorate_api::grpc::Api;

use crate::backup_search::BackupAccess;

/// The handlers of the Inspect service, for one call.
pub(crate) struct InspectApi<'a> {
    pub(crate) api: &'a Api,
    /// Present if the call may read the continuous backup.
    pub(crate) backup: Option<BackupAccess>,
}
