//! Ends a login, and says truthfully how far that was possible.

use quorate_node::Logout;
use quorate_proto::inspect::{LogoutOutcome, LogoutRequest, LogoutResponse};

use crate::handlers::InspectApi;

impl InspectApi<'_> {
    /// Answers `Logout`. It never fails: the token may be invalid on this member by then, so the
    /// client could not repeat the call.
    pub(crate) async fn log_out(&self, request: LogoutRequest) -> LogoutResponse {
        let mut response = LogoutResponse::default();
        let idle_timeout_s = self.api.node.config().logins.simple_ttl.as_secs();
        match self.api.node.logins().log_out(&request.token).await {
            Logout::Ended => response.set_outcome(LogoutOutcome::Ended),
            Logout::Signed { expires_at_s } => {
                response.set_outcome(LogoutOutcome::SignedToken);
                response.expires_at = expires_at_s.saturating_mul(1_000);
            }
            Logout::NeedsUpgrade => {
                response.set_outcome(LogoutOutcome::NeedsUpgrade);
                response.idle_timeout_s = idle_timeout_s;
            }
            Logout::Unconfirmed => {
                response.set_outcome(LogoutOutcome::Unconfirmed);
                response.idle_timeout_s = idle_timeout_s;
            }
        }
        LogoutResponse { header: self.api.latest_header(), ..response }
    }
}
