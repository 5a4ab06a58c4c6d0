use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt as _;

use super::*;
use crate::body::InputBuffer;
use crate::open::{BASE_BYTES, CONNECTION, OpenConnection};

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
    let mut scope = Scope::default();
    let mut piece = CONNECTION.sync_scope(open.clone(), || {
        assert_eq!(scope.enter(|| reserve(5 * MIB).now_or_never()), Some(Ok(())));
        assert_eq!(pool.reserved_bytes(), 5 * MIB);
        scope.hand_over(Bytes::from(vec![0; MIB as usize]))
    });
    let first_part = piece.split_to(1);
    drop((piece, scope));
    assert_eq!(pool.reserved_bytes(), MIB);
    assert_eq!(open.estimated_bytes(), BASE_BYTES + MIB);
    drop(first_part);
    assert_eq!(pool.reserved_bytes(), 0);
    assert_eq!(open.estimated_bytes(), BASE_BYTES);
}

#[test]
fn a_cancelled_call_gives_back_what_it_was_granted_meanwhile() {
    let pool = pool(10 * MIB);
    CONNECTION.sync_scope(connection(&pool), || {
        let first = reserve_apart(8 * MIB).now_or_never().unwrap().unwrap();
        let mut second = Box::pin(reserve_apart(8 * MIB));
        assert!(second.as_mut().now_or_never().is_none());
        drop(first);
        assert_eq!(pool.reserved_bytes(), 8 * MIB);
        drop(second);
    });
    assert_eq!(pool.reserved_bytes(), 0);
}

#[test]
fn a_task_outside_of_a_call_leaves_nothing_reserved() {
    let pool = pool(10 * MIB);
    CONNECTION.sync_scope(connection(&pool), || {
        assert_eq!(reserve(MIB).now_or_never(), Some(Ok(())));
        assert_eq!(pool.reserved_bytes(), 0);
        let work = scoped(async { reserve(MIB).await.map(|()| pool.reserved_bytes()) });
        assert_eq!(work.now_or_never(), Some(Ok(MIB)));
        assert_eq!(pool.reserved_bytes(), 0);
    });
}

/// ARRIVING-1: the reservation follows the bytes that have arrived.
#[test]
fn input_is_reserved_as_it_arrives_and_until_its_message_is_dropped() {
    let pool = pool(10 * MIB);
    CONNECTION.sync_scope(connection(&pool), || {
        let mut buffer = InputBuffer::default();
        buffer.push(&[1; 100_000], usize::MAX).unwrap();
        assert_eq!(pool.reserved_bytes(), 100_000);
        let refusal = buffer.push(&vec![2; 8 * MIB as usize], usize::MAX).unwrap_err();
        assert!(matches!(refusal, Refusal::TooLarge { .. }));
        let message = buffer.take(100_000);
        drop(buffer);
        assert_eq!((message.len(), pool.reserved_bytes()), (100_000, 100_000));
    });
    assert_eq!(pool.reserved_bytes(), 0);
}

#[test]
fn calls_are_refused_beyond_three_quarters_of_the_pool_until_others_end() {
    let pool = pool(16 * MIB);
    CONNECTION.sync_scope(connection(&pool), || {
        let mut first = ConnectionCharge::default();
        let mut second = ConnectionCharge::default();
        assert!(first.admits_calls(12 * MIB));
        assert!(second.admits_calls(ALLOWANCE_BYTES - 1));
        assert!(!second.admits_calls(MIB));
        first.update(0, 0, 0);
        assert!(second.admits_calls(MIB));
        assert_eq!(pool.reserved_bytes(), MIB);
    });
}
