//! The type to which the other modules add their handlers.

use quorate_api::grpc::Api;
use quorate_kubernetes::DecodeLimits;
use quorate_net::memory::CallMemory;
use tonic::Status;

use crate::backup_search::BackupAccess;

/// The handlers of the Inspect service, for one call.
pub(crate) struct InspectApi<'a> {
    pub(crate) api: &'a Api,
    pub(crate) memory: &'a CallMemory<'a>,
    /// Present if the call may read the continuous backup.
    pub(crate) backup: Option<BackupAccess>,
    /// What the call has reserved for all that it collects, in bytes.
    pub(crate) memory_bytes: u64,
}

impl InspectApi<'_> {
    /// Runs work that decodes objects on the decoder's thread, with the limits for the memory
    /// that it gets there.
    pub(crate) async fn run_decoder<T: Send + 'static>(
        &self,
        work: impl FnOnce(DecodeLimits) -> T + Send + 'static,
    ) -> Result<T, Status> {
        self.api.decoder().run(self.memory, |bytes| work(DecodeLimits::for_memory(bytes))).await
    }
}
