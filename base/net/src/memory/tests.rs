use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt as _;

use super::*;
use crate::body::InputBuffer;
use crate::open::{BASE_BYTES, OpenConnection};

pub(crate) const MIB: u64 = 1 << 20;

pub(crate) fn pool(capacity_bytes: u64) -> Arc<Pool> {
    let pool = Arc::<Pool>::default();
    pool.configure(capacity_bytes, Duration::from_hours(1));
    pool
}

pub(crate) fn connection(pool: &Arc<Pool>) -> Arc<OpenConnection> {
    OpenConnection::new(1, SocketAddr::from(([127, 0, 0, 1], 0)), true, pool.clone())
}

#[test]
fn a_long_piece_keeps_its_length_reserved_until_its_last_part_is_dropped() {
    let pool = pool(10 * MIB);
    let open = connection(&pool);
    let client = Client::of(&open);
    let memory = CallMemory::new(&client);
    assert_eq!(memory.reserve(5 * MIB).now_or_never(), Some(Ok(())));
    assert_eq!(pool.reserved_bytes(), 5 * MIB);
    let mut piece = memory.hand_over(Bytes::from(vec![0; MIB as usize]));
    let first_part = piece.split_to(1);
    drop((piece, memory));
    assert_eq!(pool.reserved_bytes(), MIB);
    assert_eq!(open.estimated_bytes(), BASE_BYTES + MIB);
    drop(first_part);
    assert_eq!(pool.reserved_bytes(), 0);
    assert_eq!(open.estimated_bytes(), BASE_BYTES);
}

#[test]
fn a_shared_piece_counts_once_until_the_last_connection_drops_it() {
    let pool = pool(10 * MIB);
    let buffer = Bytes::from(vec![0; 6 * MIB as usize]);
    let mut pieces = Vec::new();
    for _ in 0..10 {
        let client = Client::of(&connection(&pool));
        let memory = CallMemory::new(&client);
        let piece = client.try_share(&buffer).unwrap();
        memory.note_shared_piece();
        pieces.push(memory.hand_over(piece));
        assert!(!memory.is_piece_shared());
    }
    let client = Client::of(&connection(&pool));
    assert_eq!(client.try_share(&Bytes::copy_from_slice(&buffer)), Err(Refusal::Busy));
    while !pieces.is_empty() {
        assert_eq!(pool.reserved_bytes(), 6 * MIB);
        pieces.remove(0);
    }
    assert_eq!(pool.reserved_bytes(), 0);
}

#[test]
fn a_cancelled_call_gives_back_what_it_was_granted_meanwhile() {
    let pool = pool(10 * MIB);
    let client = Client::of(&connection(&pool));
    let memory = CallMemory::new(&client);
    let first = memory.reserve_apart(8 * MIB).now_or_never().unwrap().unwrap();
    let mut second = Box::pin(memory.reserve_apart(8 * MIB));
    assert!(second.as_mut().now_or_never().is_none());
    drop(first);
    assert_eq!(pool.reserved_bytes(), 8 * MIB);
    drop(second);
    assert_eq!(pool.reserved_bytes(), 0);
}

#[test]
fn what_a_body_reserves_ends_with_the_next_piece_or_with_the_last_handle() {
    let pool = pool(10 * MIB);
    let client = Client::of(&connection(&pool));
    let memory = CallMemory::new(&client);
    let body_memory = memory.share();
    assert_eq!(body_memory.cover(MIB), Ok(()));
    assert_eq!(pool.reserved_bytes(), MIB);
    memory.hand_over(Bytes::new());
    assert_eq!(pool.reserved_bytes(), 0);
    assert_eq!(memory.try_reserve(MIB), Ok(()));
    drop(memory);
    assert_eq!(pool.reserved_bytes(), MIB);
    drop(body_memory);
    assert_eq!(pool.reserved_bytes(), 0);
}

#[test]
fn a_small_call_neither_counts_a_reference_to_its_connection_nor_reserves() {
    let pool = pool(10 * MIB);
    let open = connection(&pool);
    let client = Client::of(&open);
    let references = Arc::strong_count(&open);
    let memory = CallMemory::new(&client);
    assert_eq!(memory.reserve(ALLOWANCE_BYTES).now_or_never(), Some(Ok(())));
    assert_eq!(memory.cover(ALLOWANCE_BYTES), Ok(()));
    let _piece = memory.hand_over(Bytes::from_static(b"response"));
    assert_eq!((Arc::strong_count(&open), pool.reserved_bytes()), (references, 0));
}

#[test]
fn a_call_waits_for_the_room_that_it_has_lacked() {
    let pool = pool(10 * MIB);
    let client = Client::of(&connection(&pool));
    let other = CallMemory::new(&client);
    assert_eq!(other.try_reserve(8 * MIB), Ok(()));
    let memory = CallMemory::new(&client);
    assert_eq!(memory.cover(4 * MIB), Err(Refusal::Busy));
    assert_eq!(memory.wait_for_room().now_or_never(), None);
    drop(other);
    assert_eq!(memory.wait_for_room().now_or_never(), Some(Ok(())));
    assert_eq!(pool.reserved_bytes(), 4 * MIB);
    assert_eq!(memory.cover(4 * MIB), Ok(()));
    let too_large = Refusal::TooLarge { bytes: 11 * MIB, limit_bytes: 10 * MIB };
    assert_eq!(memory.cover(11 * MIB), Err(too_large));
}

#[test]
fn work_of_the_member_is_never_refused() {
    let memory = CallMemory::for_member();
    assert_eq!(memory.reserve(1 << 50).now_or_never(), Some(Ok(())));
    assert_eq!(memory.cover(1 << 50), Ok(()));
}

/// ARRIVING-1: the reservation follows the bytes that have arrived.
#[test]
fn input_is_reserved_as_it_arrives_and_until_its_message_is_dropped() {
    let pool = pool(10 * MIB);
    let client = Client::of(&connection(&pool));
    let mut buffer = InputBuffer::new(&client, Purpose::Input);
    buffer.push(&[1; 100_000], usize::MAX).unwrap();
    assert_eq!(pool.reserved_bytes(), 100_000);
    let refusal = buffer.push(&vec![2; 8 * MIB as usize], usize::MAX).unwrap_err();
    assert!(matches!(refusal, Refusal::TooLarge { .. }));
    let message = buffer.take(&CallMemory::new(&client), 100_000);
    drop(buffer);
    assert_eq!((message.len(), pool.reserved_bytes()), (100_000, 100_000));
    drop(message);
    assert_eq!(pool.reserved_bytes(), 0);
}

#[test]
fn calls_are_refused_beyond_three_quarters_of_the_pool_until_others_end() {
    let pool = pool(16 * MIB);
    let client = Client::of(&connection(&pool));
    let mut first = ConnectionCharge::new(&client);
    let mut second = ConnectionCharge::new(&client);
    assert!(first.admits_calls(12 * MIB));
    assert!(second.admits_calls(ALLOWANCE_BYTES - 1));
    assert!(!second.admits_calls(MIB));
    first.update(ConnectionUsage::default());
    assert!(second.admits_calls(MIB));
    assert_eq!(pool.reserved_bytes(), MIB);
}
