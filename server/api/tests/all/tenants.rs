//! Tests which tenant a connection reaches, and what it may see there.

mod certificates;
mod client;
mod cluster;
mod exposure;
mod hosts;
mod isolation;
mod jobs;
mod limits;
mod operator;
mod overview;
mod pipelining;
mod recorded;
