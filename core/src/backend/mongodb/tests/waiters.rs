//! Tests for the schedule of reads and wake-ups, without a server.

use super::*;
use crate::backend::mongodb::waiters::{LockSnapshot, Position, WaiterTable};
use crate::runtime::clock;

fn at(millis: u64) -> clock::Instant {
    clock::Instant::from_nanos(0).plus(ms(millis))
}

#[test]
fn g4_the_position_and_the_next_expiry_decide_when_a_lock_is_read() {
    for (has_stream, ahead, limit, expires_in_ms, read_at, wants_events) in [
        (true, 0, 1, 30_000, 500, true),
        (true, 0, 1, 70, 70, true),
        (false, 0, 1, 30_000, 5, true),
        (true, 19, 1, 30_000, 100, false),
        (true, 900, 1, 30_000, 1_000, false),
        (true, 900, 100, 30_000, 500, true),
    ] {
        let mut table = WaiterTable::default();
        table.has_stream = has_stream;
        let waiter = waiter_with_limit("n", TTL, "", limit);
        table.insert(&waiter, Position { ahead, expires_in_ms }, at(0));
        assert_eq!((table.next_read_at(), table.wants_events()), (Some(at(read_at)), wants_events));
        table.remove(&waiter.name, waiter.owner);
        assert_eq!((table.next_read_at(), table.wants_events()), (None, false));
    }
}

#[test]
fn g4_a_read_wakes_waiters_that_left_the_queue_and_one_waiter_after_an_expiry() {
    let [first, second, later] = [0; 3].map(|_| waiter("n", TTL));
    let both = [first.owner, second.owner];
    for (queued, ahead, expires_in_ms, woken) in [
        (&both[..], 0, 1, &[][..]),
        (&both, 0, 0, &both[..1]),
        (&both, 1, -99, &[]),
        (&both, 1, -200, &both[..1]),
        (&both[1..], 0, 900, &both[..1]),
    ] {
        let mut table = WaiterTable::default();
        table.insert(&first, Position::default(), at(0));
        table.insert(&second, Position::default(), at(0));
        let reads = table.begin_reads(at(5));
        table.insert(&later, Position::default(), at(6));
        let position = Position { ahead, expires_in_ms };
        let snapshot = LockSnapshot { queued: queued.to_vec(), position };
        assert_eq!(table.finish_read(&reads[0], &snapshot, at(7)), woken);
    }
}

#[test]
fn a_queue_that_rarely_moves_is_read_less_often() {
    for (ahead, read_at) in [(19, 200), (27, 600)] {
        let mut table = WaiterTable::default();
        let position = |ahead| Position { ahead, expires_in_ms: 30_000 };
        table.insert(&waiter("n", TTL), position(29), at(0));
        let reads = table.begin_reads(at(100));
        let snapshot = LockSnapshot { queued: Vec::new(), position: position(ahead) };
        table.finish_read(&reads[0], &snapshot, at(100));
        assert_eq!(table.next_read_at(), Some(at(read_at)));
    }
}
