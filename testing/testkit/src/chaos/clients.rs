//! The clients of a round: they draw, send and record requests.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result};
use fastrand::Rng;
use quorate_model::history::{Api, Call, Member, Outcome, Request};

use super::draw::{self, Drawn};
use super::http::Http;
use super::shared::{PREFIX, Shared};
use super::v3::V3;
use super::{endpoints, v2};

/// Delay before a retry if the member is not available.
const RETRY: Duration = Duration::from_millis(50);

/// The load of a round, without its fault.
#[derive(Clone, Copy, Debug)]
pub struct Load {
    /// v3 clients per member.
    pub v3_clients: usize,
    /// v2 clients per member.
    pub v2_clients: usize,
    /// Time before the fault, and after healing.
    pub calm: Duration,
    /// Whether clients switch between members, and discover new ones.
    pub roams: bool,
    /// Maximum pause between two calls of one client.
    pub longest_pause_ms: u64,
    /// Maximum length of long values; 0 for short values only.
    pub longest_value: usize,
}

impl Default for Load {
    fn default() -> Self {
        Self {
            v3_clients: 2,
            v2_clients: 1,
            calm: Duration::from_millis(500),
            roams: false,
            longest_pause_ms: 20,
            longest_value: 0,
        }
    }
}

/// A connection in either API version.
enum Dialect {
    V3(Box<V3>),
    V2(Box<Http>),
}

impl Dialect {
    fn new(api: Api, port: u16) -> Result<Self> {
        Ok(match api {
            Api::V3 => Self::V3(Box::new(V3::new(port)?)),
            Api::V2 => Self::V2(Box::new(Http::new(port))),
        })
    }
}

/// One client of one member.
pub(super) struct Client {
    pub(super) name: String,
    pub(super) member: Member,
    dialect: Dialect,
    shared: Arc<Shared>,
    calls: Vec<Call>,
    /// Discovered members; empty if the client stays with its member.
    known: Vec<Member>,
}

impl Client {
    pub(super) fn new(api: Api, name: &str, member: Member, shared: &Arc<Shared>) -> Result<Self> {
        Ok(Self {
            name: name.to_owned(),
            member,
            dialect: Dialect::new(api, shared.endpoints[member].client_port)?,
            shared: Arc::clone(shared),
            calls: Vec::new(),
            known: Vec::new(),
        })
    }

    /// Lets the client switch to other members.
    pub(super) fn roaming(mut self) -> Self {
        self.known.push(self.member);
        self
    }

    /// Asks its member for the list of members, and switches to one. Without a response, switches
    /// to a known one.
    async fn move_on(&mut self, rng: &mut Rng) -> Result<()> {
        let port = self.shared.endpoints[self.member].client_port;
        let (api, ports) = match &self.dialect {
            Dialect::V3(_) => (Api::V3, endpoints::v3(port).await),
            Dialect::V2(_) => (Api::V2, endpoints::v2(port).await),
        };
        let endpoints = self.shared.endpoints.iter().enumerate();
        let named = endpoints.filter(|(_, endpoint)| ports.contains(&endpoint.client_port));
        let named: Vec<Member> = named.map(|(member, _)| member).collect();
        if !named.is_empty() {
            self.known = named;
        }
        self.member = *rng.choice(&self.known).context("it knows one at least")?;
        let port = self.shared.endpoints[self.member].client_port;
        self.dialect = Dialect::new(api, port)?;
        Ok(())
    }

    /// Makes one call and records it.
    ///
    /// # Errors
    /// If a correct member never sends this response, whatever its state.
    pub(super) async fn call(&mut self, request: Request) -> Result<Outcome> {
        let run = self.shared.run(self.member);
        let invoked = self.shared.now();
        let outcome = match &mut self.dialect {
            Dialect::V3(v3) => v3.call(&request).await?,
            Dialect::V2(http) => v2::call(http, &request).await?,
        };
        let returned = self.shared.now();
        if let Outcome::Ok(response) = &outcome {
            self.shared.learn(response);
        }
        self.calls.push(Call {
            client: self.name.clone(),
            member: self.member,
            run: (run == self.shared.run(self.member)).then_some(run),
            invoked,
            returned,
            request,
            outcome: outcome.clone(),
        });
        Ok(outcome)
    }

    /// Sends requests until the round is over, and returns the calls.
    pub(super) async fn run(mut self, load: Load, mut rng: Rng) -> Result<Vec<Call>> {
        let mut drawn = Drawn::new(&self.name, load.longest_value);
        while !self.shared.is_stopped() {
            let request = match self.dialect {
                Dialect::V3(_) => draw::v3(&mut drawn, &self.shared, &mut rng),
                Dialect::V2(_) => draw::v2(&mut drawn, &self.shared, &mut rng),
            };
            let outcome = self.call(request.clone()).await?;
            drawn.learn(&request, &outcome);
            let is_done = matches!(outcome, Outcome::Ok(_));
            if !self.known.is_empty() && (!is_done || rng.u8(..20) == 0) {
                self.move_on(&mut rng).await?;
            }
            let pause = match outcome {
                Outcome::Ok(_) => Duration::from_millis(rng.u64(..=load.longest_pause_ms)),
                Outcome::NotDone(_) | Outcome::Unknown(_) => RETRY,
            };
            tokio::time::sleep(pause).await;
        }
        Ok(self.calls)
    }

    /// Makes `count` puts without a pause, and returns the calls.
    pub(super) async fn flood(mut self, count: usize) -> Result<Vec<Call>> {
        for at in 0..count {
            let value = format!("{}-{at}", self.name);
            self.call(draw::put_text(&format!("{PREFIX}flood"), value)).await?;
        }
        Ok(self.calls)
    }

    pub(super) fn into_calls(self) -> Vec<Call> {
        self.calls
    }
}
