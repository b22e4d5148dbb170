//! Tests for the number of round trips, with a slow network.

use super::*;

/// The delay in each direction. It is far longer than the delays of a busy machine.
const DELAY: Duration = ms(100);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: make test-core"]
async fn g4_a_free_lock_costs_two_round_trips_at_most_and_its_release_one_slow() {
    let fixture = Fixture::new().await;
    // From now on, the session, the parent nodes and the permission to delete are known.
    let (first, _) = fixture.hold(TTL).await;
    fixture.release(&first).await;
    fixture.proxy.delay(DELAY);
    let mut least = [f64::MAX; 2];
    // Takes the best of three attempts, because the machine may be busy.
    for _ in 0..3 {
        let waiter = waiter(TTL);
        let start = Instant::now();
        expect_granted(fixture.enqueue(&waiter).await);
        let acquired = Instant::now();
        fixture.release(&waiter).await;
        let taken = [acquired - start, acquired.elapsed()];
        for (least, taken) in least.iter_mut().zip(taken) {
            *least = least.min(taken.as_secs_f64() / (DELAY * 2).as_secs_f64());
        }
    }
    let [acquire, release] = least;
    assert!(
        (1.0..2.6).contains(&acquire) && (1.0..1.6).contains(&release),
        "round trips: {least:?}"
    );
}
