//! The calls with which a worker drives its job, and reads tenants, as the operator of a cluster.
//!
//! Each of them can be repeated after a lost response. Source: docs/decisions/023-jobs.md.

use std::cell::Cell;
use std::time::Duration;

use quorate_proto::Reason;
use quorate_proto::inspect::change_job_request::Action;
use quorate_proto::inspect::job::Kind;
use quorate_proto::inspect::{ChangeJobRequest, Job, JobsRequest, Tenant, TenantsRequest};
use quorate_store::job::{MAX_TEXT_BYTES, TTL_MS};

use crate::client::Client;
use crate::env::{Env, race};
use crate::host::Cluster;
use crate::request::Call;
use crate::stop::{RequestError, Stop};

/// Pause between two renewals of a job.
const RENEW_INTERVAL: Duration = Duration::from_secs(1);
/// The same for a move in, which has no deadline, and may follow its source for days.
const REPORT_INTERVAL: Duration = Duration::from_millis(TTL_MS / 3);
/// Time after which a call is sent to another member. Two may fail before a job's deadline.
const CALL_TIMEOUT: Duration = Duration::from_millis(TTL_MS / 4);

/// The jobs and tenants of a cluster.
pub(crate) struct Jobs {
    client: Client,
    env: Env,
    /// Of the next call. It doubles until one gets a response, so a slow call succeeds, too.
    timeout: Cell<Duration>,
}

impl Jobs {
    pub(crate) fn of(cluster: &dyn Cluster, env: &Env) -> Result<Self, Stop> {
        Ok(Self {
            client: Client(cluster.select(None).map_err(Stop::Fail)?),
            env: env.clone(),
            timeout: Cell::new(CALL_TIMEOUT),
        })
    }

    /// A connection to the store of a job.
    pub(crate) fn store(&self, id: u64) -> Result<Client, Stop> {
        Ok(Client(self.client.select(Some(id)).map_err(Stop::Fail)?))
    }

    /// Sends the next request to another member.
    pub(crate) fn disconnect(&self) {
        self.client.disconnect();
    }

    /// Gives up on a silent member long before the client would, which is after a job's deadline.
    async fn call<R: Call>(&self, request: R) -> Result<R::Response, RequestError> {
        let (timeout, response) = (self.timeout.get(), self.client.request(request, true));
        if let Some(response) = self.env.timeout(timeout, response).await {
            self.timeout.set(CALL_TIMEOUT);
            return response;
        }
        self.timeout.set(timeout.saturating_mul(2));
        self.disconnect();
        Err(RequestError {
            text: format!(
                "no response from {} within {timeout:?}",
                self.client.endpoints().join(",")
            ),
            reason: None,
            is_temporary: true,
        })
    }

    pub(crate) async fn tenant(&self, name: &str) -> Result<Option<Tenant>, Stop> {
        let request = TenantsRequest { name: name.into() };
        match self.call(request).await {
            Ok(mut response) => Ok(response.tenants.pop()),
            Err(error) if error.reason == Some(Reason::TenantNotFound) => Ok(None),
            Err(error) => Err(error.into()),
        }
    }

    /// The jobs of this kind for the tenant `name`.
    pub(crate) async fn list(&self, name: &str, kind: Kind) -> Result<Vec<Job>, Stop> {
        let request = JobsRequest { id: 0, tenant: name.to_owned() };
        let mut jobs = self.call(request).await?.jobs;
        jobs.retain(|job| job.kind() == kind);
        Ok(jobs)
    }

    pub(crate) async fn start(
        &self,
        id: u64,
        kind: Kind,
        tenant: &Tenant,
        command: &str,
    ) -> Result<Job, Stop> {
        let characters = command.char_indices();
        let characters = characters.take_while(|(at, c)| at + c.len_utf8() <= MAX_TEXT_BYTES);
        self.change(ChangeJobRequest {
            kind: kind.into(),
            tenant: Some(tenant.clone()),
            command: characters.map(|(_, character)| character).collect(),
            ..request(Action::Start, id)
        })
        .await
    }

    pub(crate) async fn change(&self, request: ChangeJobRequest) -> Result<Job, Stop> {
        let response = self.call(request).await?;
        self.env.watchdog.step();
        Ok(response.job.unwrap_or_default())
    }

    /// Cancels, aborts or acknowledges a job, unless it has ended otherwise or is unknown. Returns
    /// its state.
    pub(crate) async fn end(&self, action: Action, id: u64) -> Result<Option<Job>, Stop> {
        match self.call(request(action, id)).await {
            Ok(response) => Ok(response.job),
            Err(error) if has_ended(&error) => {
                let response = self.call(JobsRequest { id, tenant: String::new() }).await;
                Ok(response?.jobs.pop())
            }
            // Another worker has advanced it since it was read.
            Err(error) if error.reason == Some(Reason::JobWrongStep) => {
                Err(Stop::Retry(error.text))
            }
            Err(error) => Err(error.into()),
        }
    }

    /// Runs `work`, and meanwhile renews the job with the progress. Fails if the job ends.
    pub(crate) async fn renew_during<T>(
        &self,
        job: &Job,
        work: impl Future<Output = Result<T, Stop>>,
    ) -> Result<T, Stop> {
        // A separate connection, because a timeout closes it.
        let client = Client(self.client.select(None).map_err(Stop::Fail)?);
        let renewals = async {
            let mut pause = RENEW_INTERVAL;
            loop {
                self.env.host.sleep(pause).await;
                let renewal = ChangeJobRequest {
                    progress: Some(self.env.progress()),
                    ..request(Action::Renew, job.id)
                };
                let response = client.request(renewal, true);
                match self.env.timeout(CALL_TIMEOUT, response).await {
                    Some(Ok(_)) if job.kind() == Kind::MoveIn => pause = REPORT_INTERVAL,
                    Some(Ok(_)) => {}
                    Some(Err(error)) if has_ended(&error) => return Err(Stop::Fail(error.text)),
                    Some(Err(_)) | None => client.disconnect(),
                }
            }
        };
        // Renewals first: busy work can use up the budget that the runtime gives to each poll.
        race(renewals, work).await
    }
}

/// A request without arguments.
pub(crate) fn request(action: Action, id: u64) -> ChangeJobRequest {
    ChangeJobRequest { action: action.into(), id, ..ChangeJobRequest::default() }
}

fn has_ended(error: &RequestError) -> bool {
    matches!(error.reason, Some(Reason::JobEnded | Reason::JobNotFound))
}
