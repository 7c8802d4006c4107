//! Which producers are forgotten, and when.

use super::{begin, sent};
use crate::batch::BatchHeader;
use crate::producers::{IDLE_MS_MAX, Producers, SilenceClock, Silent, Verdict};

const IDLE_MIN_MS: i64 = 360_000;
const START_MS: i64 = 1000 * IDLE_MS_MAX;

#[test]
fn the_longest_silent_producers_go_unless_they_are_busy() {
    let mut partitions = [Producers::default(), Producers::default()];
    for id in 0..12 {
        // Two are seen at a time.
        let producers = &mut partitions[id as usize % 2];
        let Verdict::Append(ticket) = producers.begin(&sent(id, 0, 0, 1), id / 2) else { panic!() };
        producers.appended(ticket, id as u64);
    }
    partitions[1].replay(&BatchHeader { attributes: 1 << 4, ..sent(13, 0, 0, 1) }, 13, 0);
    let busy = begin(&mut partitions[0], sent(0, 0, 1, 1));
    let seen_ms = || partitions.iter().flat_map(Producers::seen_ms).collect::<Vec<_>>();
    assert_eq!((Silent::among(seen_ms(), 0), Silent::among(Vec::new(), 2)), (None, None));
    let mut silent = Silent::among(seen_ms(), 2).unwrap();
    partitions.iter_mut().for_each(|producers| producers.forget(|seen_ms| silent.takes(seen_ms)));
    let left = partitions.iter().flat_map(|producers| producers.producers.keys().copied());
    assert_eq!(left.collect::<Vec<_>>(), [0, 4, 6, 8, 10, 3, 5, 7, 9, 11, 13]);
    partitions[0].failed(busy);
}

#[test]
fn a_leader_keeps_a_producer_that_is_still_retrying() {
    let mut committed = Producers::default();
    (0..2).for_each(|id| committed.replay(&sent(id, 0, 0, 1), id as u64, 0));
    let mut leader = committed.fork();
    assert!(matches!(leader.begin(&sent(1, 0, 0, 1), 10), Verdict::Duplicate { .. }));
    committed.forget(|_| true);
    leader.forget_like(&committed, 9);
    assert_eq!(Vec::from_iter(leader.producers.keys().copied()), [1]);
}

#[test]
fn a_jump_of_the_clock_counts_only_when_clients_have_had_the_time_to_retry() {
    let (mut clock, month_ms) = (SilenceClock::default(), 30 * IDLE_MS_MAX);
    let mut believed_shift_ms = |uptime_ms: i64, shift_ms: i64| {
        let now_ms = START_MS + uptime_ms + shift_ms;
        let cutoffs = clock.cutoffs(uptime_ms, (now_ms, now_ms), IDLE_MIN_MS);
        assert_eq!(cutoffs.expired_ms + IDLE_MS_MAX, cutoffs.idle_ms + IDLE_MIN_MS);
        cutoffs.idle_ms + IDLE_MIN_MS - START_MS - uptime_ms
    };
    assert_eq!(believed_shift_ms(IDLE_MIN_MS, 0), 0);
    assert_eq!(believed_shift_ms(2 * IDLE_MIN_MS, month_ms), 0);
    assert_eq!(believed_shift_ms(3 * IDLE_MIN_MS - 1, month_ms), 0);
    assert_eq!(believed_shift_ms(3 * IDLE_MIN_MS, 2 * month_ms), 0, "another jump starts the wait again");
    assert_eq!(believed_shift_ms(4 * IDLE_MIN_MS, 2 * month_ms), 2 * month_ms);
    assert_eq!(believed_shift_ms(4 * IDLE_MIN_MS + 1, 0), 0, "a jump back counts at once");
}

#[test]
fn nobody_expires_just_after_a_start_and_a_doubted_clock_blocks_only_that_long() {
    let mut clock = SilenceClock::default();
    let mut cutoffs =
        |uptime_ms, expiry_ms| clock.cutoffs(uptime_ms, (START_MS + uptime_ms, expiry_ms), IDLE_MIN_MS);
    let trusted = cutoffs(0, START_MS);
    assert_eq!((trusted.expired_ms, trusted.idle_ms), (i64::MIN, START_MS - IDLE_MIN_MS));
    assert!(cutoffs(IDLE_MIN_MS - 1, 0).idle_ms < 0);
    let doubted = cutoffs(IDLE_MIN_MS, 0);
    assert!(doubted.expired_ms < 0 && doubted.idle_ms == START_MS);
}
