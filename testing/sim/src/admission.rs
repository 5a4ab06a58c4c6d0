//! Scenarios for the admission of peers (`member::handshake`) and of writes (`member::admission`).
//!
//! Both run real members on the hosts of one [`site`]. Unlike in [`mod@crate::cluster`], the hosts
//! may belong to several clusters, a connection carries frames only after its handshake, and a
//! write is proposed only after its admission. [`peers`] and [`writes`] act as the operator.

mod clients;
mod host;
mod links;
mod peers;
mod restore;
mod site;
mod writes;

pub use peers::peer_admission;
pub use site::AdmissionStats;
pub use writes::write_admission;
