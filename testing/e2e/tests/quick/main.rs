//! Tests with real processes that `cargo test` runs: they are short, and need only our programs.

mod activity;
mod advice;
mod backup;
mod bad_input;
mod certificates;
mod check;
mod confirmation;
mod conformance;
mod conversion;
mod damage;
mod defrag;
mod deletions;
mod diagnosis;
mod doctor;
mod du;
#[cfg(target_os = "linux")]
mod earlier_key;
mod etcdutl;
mod faults;
mod findings;
mod history;
mod http;
mod interrupts;
mod join;
mod locks;
mod logout;
#[cfg(target_os = "linux")]
mod no_fsync;
#[cfg(target_os = "linux")]
mod old_files;
mod older_backup;
mod older_peer;
#[cfg(target_os = "linux")]
mod pasted;
mod prefix;
#[cfg(target_os = "linux")]
mod preload;
mod readme;
mod recovery;
mod rescue;
mod rest;
mod restored_locks;
mod root_password;
mod secrets;
mod security;
mod shutdown;
mod small_site;
#[cfg(target_os = "linux")]
mod staging;
mod startup;
mod stored;
#[cfg(target_os = "linux")]
mod stored_init;
mod times;
mod undo;
#[cfg(target_os = "linux")]
mod unmappable;
#[cfg(target_os = "linux")]
mod way_back;
mod websocket;
