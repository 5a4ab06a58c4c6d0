//! What the scenarios `migration` and `jobs` give to the workers of `quorate-migrate`: a client
//! library (`client`), and the responses of a member (`api`, `data`).

pub(crate) mod api;
pub(crate) mod client;
pub(crate) mod data;
