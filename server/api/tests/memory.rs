//! No call allocates more than it has reserved.
//!
//! This is a program of its own, because it replaces the allocator. That counts what the threads of
//! the clients' connections, and those that they start, have allocated and not freed. Raft, apply
//! and the log have other threads and fixed shares.

use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::Cell;
use std::sync::atomic::{AtomicI64, Ordering::SeqCst};
use std::sync::{Arc, OnceLock};

use quorate_api::grpc::Policy;
use quorate_embedded::{Member, block_on};
use quorate_net::Counters;
use quorate_net::memory::Purpose;
use quorate_testkit::sweep::{self, Case, Client, Fixture};
use quorate_testkit::{grpc, wait_until};

/// What a call may allocate beyond its reservation: the buffers of its connection and its thread,
/// and what one step needs for a moment.
const UNRESERVED_BYTES: i64 = 1 << 20;
/// The cache of events has a fixed size. It may have one more event before it is cleared.
const EVENT_CACHE_BYTES: i64 = (4 + 3) << 20;
/// The room before each allocation for whether it counts.
const HEADER_BYTES: usize = 16;

static NETWORK: OnceLock<Arc<Counters>> = OnceLock::new();
static ALLOCATED_BYTES: AtomicI64 = AtomicI64::new(0);
/// The highest [`unreserved_bytes`] after any allocation.
static PEAK_BYTES: AtomicI64 = AtomicI64::new(0);

thread_local!(static SERVES_CLIENTS: Cell<Option<bool>> = const { Cell::new(None) });

#[global_allocator]
static ALLOCATOR: CountingAllocator = CountingAllocator;

/// It never grows a buffer in place, as any allocator may choose not to.
struct CountingAllocator;

// SAFETY: the header's length is a multiple of the alignment, and both methods compute the same
// one.
#[allow(unsafe_code)]
unsafe impl GlobalAlloc for CountingAllocator {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        let is_counted = serves_clients();
        if is_counted {
            ALLOCATED_BYTES.fetch_add(layout.size() as i64, SeqCst);
            PEAK_BYTES.fetch_max(unreserved_bytes(), SeqCst);
        }
        let (padded, header_bytes) = with_header(layout);
        unsafe {
            let start = System.alloc(padded);
            if start.is_null() {
                return start;
            }
            start.write(is_counted.into());
            start.add(header_bytes)
        }
    }

    unsafe fn dealloc(&self, pointer: *mut u8, layout: Layout) {
        let (padded, header_bytes) = with_header(layout);
        unsafe {
            let start = pointer.sub(header_bytes);
            if start.read() != 0 {
                ALLOCATED_BYTES.fetch_sub(layout.size() as i64, SeqCst);
            }
            System.dealloc(start, padded);
        }
    }
}

fn with_header(layout: Layout) -> (Layout, usize) {
    let header_bytes = HEADER_BYTES.max(layout.align());
    let padded = Layout::from_size_align(layout.size() + header_bytes, layout.align());
    (padded.expect("no allocation is that large"), header_bytes)
}

/// Goes by the kernel's name of this thread, which the threads that it starts inherit.
fn serves_clients() -> bool {
    if let Some(serves_clients) = SERVES_CLIENTS.get() {
        return serves_clients;
    }
    // A thread gets its name after its first allocations.
    let mut name = [0_u8; 16];
    #[allow(unsafe_code)]
    // SAFETY: the buffer has the length that is passed.
    unsafe {
        unsafe extern "C" {
            fn pthread_self() -> usize;
            fn pthread_getname_np(thread: usize, name: *mut u8, len: usize) -> i32;
        }
        pthread_getname_np(pthread_self(), name.as_mut_ptr(), name.len());
    }
    let serves_clients = name.starts_with(b"client");
    if NETWORK.get().is_some() {
        SERVES_CLIENTS.set(Some(serves_clients));
    }
    serves_clients
}

fn unreserved_bytes() -> i64 {
    let reserved_bytes = NETWORK.get().map_or(0, |network| network.memory.reserved_bytes());
    ALLOCATED_BYTES.load(SeqCst) - reserved_bytes as i64
}

/// Whether all calls have ended, and at most `max_resident_bytes` are left.
fn is_idle(network: &Counters, max_resident_bytes: u64) -> bool {
    let resident_bytes = network.memory.usage().bytes[Purpose::Resident as usize];
    let reserved_bytes = network.memory.reserved_bytes();
    network.connections.count() == 0 && reserved_bytes <= resident_bytes.min(max_resident_bytes)
}

/// Sends a case. Returns what is wrong with it.
fn check(client: &Client, case: &Case, network: &Counters) -> Option<String> {
    // Only the plan of an undo may stay. The task of a lock ends a little after its connection.
    let may_keep_plan = case.path.to_lowercase().contains("inspect/");
    let max_resident_bytes = if may_keep_plan { u64::MAX } else { network.memory.reserved_bytes() };
    let start_bytes = unreserved_bytes();
    PEAK_BYTES.store(start_bytes, SeqCst);
    let outcome = grpc::runtime().expect("a runtime").block_on(client.send(case));
    wait_until("the end of the call", || is_idle(network, max_resident_bytes));
    let excess_bytes = PEAK_BYTES.load(SeqCst) - start_bytes;
    let is_watch = case.path.ends_with("Watch/Watch") || case.path == "/v3/watch";
    // A command stays in Raft's cache, which has a fixed share. The WebSocket library allocates the
    // length that a frame announces, but touches only what arrives.
    let copy_bytes = case.body.len() as i64;
    let allowed_bytes =
        UNRESERVED_BYTES + copy_bytes + if is_watch { EVENT_CACHE_BYTES } else { 0 };
    if excess_bytes > allowed_bytes {
        return Some(format!("{case}: {} KiB beyond its reservation", excess_bytes >> 10));
    }
    match outcome {
        Ok(_) if case.min_bytes == 0 => None,
        Ok(outcome) if outcome.bytes >= case.min_bytes && outcome.error.is_none() => None,
        outcome => Some(format!("{case}: {outcome:?}")),
    }
}

fn sweep(port: u16, network: &Counters) {
    let fixture =
        grpc::runtime().expect("a runtime").block_on(Fixture::write(port)).expect("the keys");
    let cases = sweep::cases(&fixture, |method| Policy::of(method).paths.first().copied());
    wait_until("the end of the call", || is_idle(network, 0));
    assert!(ALLOCATED_BYTES.load(SeqCst) > 0, "no thread is counted");
    let client = Client { port, ..Client::default() };
    let faults: Vec<_> = cases.iter().filter_map(|case| check(&client, case, network)).collect();
    println!("{} calls", cases.len());
    assert!(faults.is_empty(), "{}", faults.join("\n"));
}

#[test]
fn no_call_allocates_more_than_it_has_reserved() {
    block_on(async {
        let member = Member::start_with(|config| {
            config.member.memory_limit_bytes = Some(128 << 20);
            config.member.unsafe_no_fsync = true;
        });
        let member = member.await;
        let network = NETWORK.get_or_init(|| member.node.metrics().network.clone());
        let port = member.client.address.port();
        tokio::task::spawn_blocking(move || sweep(port, network)).await.unwrap();
        member.stop().await;
    });
}
