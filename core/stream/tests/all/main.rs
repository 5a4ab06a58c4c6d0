//! Tests watches against a real store.

mod cold;
mod users;
