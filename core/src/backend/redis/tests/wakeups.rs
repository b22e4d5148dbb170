//! Tests of the `poll` message, which a script sends if it can't finish a handover by itself.

use super::*;
use crate::protocol::messages::NO_LIMIT;

impl Fixture {
    /// Runs a step, and returns the owner ids that the step told to poll.
    pub(super) async fn woken_by(&self, step: impl Future) -> Vec<OwnerId> {
        let channel = self.redis.inner.context.channel();
        let mut connection = raw(self.server.port());
        let mut inbox = connection.as_pubsub();
        inbox.subscribe(&channel).unwrap();
        step.await;
        // The empty message marks the end.
        let mut end = redis::cmd("PUBLISH");
        end.arg(&channel).arg("").exec(&mut raw(self.server.port())).unwrap();
        std::iter::repeat_with(|| inbox.get_message().unwrap().get_payload::<String>().unwrap())
            .take_while(|message| !message.is_empty())
            .filter_map(|message| message.strip_prefix("poll fl1:")?[..32].parse().ok())
            .collect()
    }

    /// Queues waiters whose heartbeats outlast the test.
    async fn queue_live<const N: usize>(&mut self, limit: u32) -> [Arc<LockRequest>; N] {
        let waiters = [0; N].map(|_| limited("n", TTL, limit));
        for waiter in &waiters {
            expect_queued(self.enqueue(waiter).await);
            self.set_heartbeat(waiter, 3_600_000_000);
        }
        waiters
    }

    fn set_heartbeat(&mut self, waiter: &LockRequest, micros_from_now: i64) {
        let until = ID_SCORE_BASE.parse::<i64>().unwrap() + self.micros() as i64 + micros_from_now;
        let () = self.command(&[
            "ZADD",
            &keys("n").queue,
            &until.to_string(),
            &waiter.owner.to_string(),
        ]);
    }

    /// Makes the first waiter look as if it had stopped polling long ago.
    fn kill_first(&mut self, waiter: &LockRequest) {
        self.set_heartbeat(waiter, -1_000);
        let () = self.command(&["ZADD", &keys("n").queue, "1", &owner_value(waiter, &self.redis)]);
    }
}

#[tokio::test]
#[ignore = "needs a server: make test-core"]
async fn g4_a_cooldown_wakes_each_waiter_that_becomes_the_first() {
    // The waiters are writers behind a writer or a reader, or they wait for a permit.
    for (held, wanted) in [(1, 1), (NO_LIMIT, 1), (2, 2)] {
        let mut fixture = Fixture::new().await;
        if wanted == 2 {
            expect_granted(fixture.enqueue(&limited("n", ms(3_600_000), 2)).await);
        }
        let holder = limited("n", ms(600_000), held);
        let token = expect_granted(fixture.enqueue(&holder).await);
        let [impatient, dead, first, second, dying, third, last] = fixture.queue_live(wanted).await;

        let withdrawal = fixture.redis.release(Release::new(&impatient, None, false));
        assert_eq!(fixture.woken_by(withdrawal).await, [], "there is no cooldown yet");
        fixture.kill_first(&dead);
        let release = fixture.redis.release(Release {
            cooldown: ms(300_000),
            ..Release::new(&holder, Some(token), false)
        });
        assert_eq!(fixture.woken_by(release).await, [first.owner]);
        assert_eq!(fixture.woken_by(fixture.poll(&last)).await, [], "nothing has changed");
        let withdrawal = fixture.redis.release(Release::new(&first, None, false));
        assert_eq!(fixture.woken_by(withdrawal).await, [second.owner]);

        fixture.redis.release(Release::new(&second, None, false)).await.unwrap();
        fixture.kill_first(&dying);
        assert_eq!(fixture.woken_by(fixture.enqueue(&limited("n", TTL, 1))).await, [third.owner]);
        fixture.kill_first(&third);
        let reply = expect_queued(fixture.poll(&last).await);
        assert!(reply.first && reply.remaining.unwrap() <= ms(300_000), "{reply:?}");
    }
}

#[tokio::test]
#[ignore = "needs a server: make test-core"]
async fn g4_a_waiter_that_takes_a_permit_wakes_the_next_one_behind_a_cooldown() {
    let mut fixture = Fixture::new().await;
    let holders = [0; 2].map(|_| limited("n", ms(600_000), 2));
    for holder in &holders {
        let token = expect_granted(fixture.enqueue(holder).await);
        fixture
            .redis
            .release(Release { cooldown: ms(300_000), ..Release::new(holder, Some(token), false) })
            .await
            .unwrap();
    }
    // The first waiter's lease will outlast the second cooldown.
    let first = limited("n", ms(600_000), 2);
    expect_queued(fixture.enqueue(&first).await);
    let [second] = fixture.queue_live(2).await;
    let ended = owner_value(&holders[0], &fixture.redis).replace(":600000+:", ":0+:");
    let () = fixture.command(&["ZADD", &keys("n").leases, "XX", "1", &ended]);
    fixture.shift_last_grant(3_600);
    assert_eq!(fixture.woken_by(fixture.poll(&first)).await, [second.owner]);
}

#[tokio::test]
#[ignore = "needs a server: make test-core"]
async fn g4_each_script_that_admits_a_hundred_readers_wakes_the_next_one() {
    for script in ["release", "force_release", "poll", "try"] {
        let mut fixture = Fixture::new().await;
        let (writer, token) = fixture.hold(ms(600_000)).await;
        let readers: [_; 202] = fixture.queue_live(NO_LIMIT).await;
        if matches!(script, "poll" | "try") {
            fixture.expire_lock();
        }
        fixture.shift_last_grant(3_600);
        let owners = readers.each_ref().map(|reader| reader.owner);
        let step = async {
            match script {
                "release" => {
                    _ = fixture.redis.release(Release::new(&writer, Some(token), false)).await
                }
                "force_release" => _ = fixture.redis.force_release(&writer.name, None).await,
                "poll" => _ = fixture.poll(&readers[0]).await,
                _ => _ = fixture.try_acquire(&waiter("n", TTL)).await,
            }
        };
        assert_eq!(
            fixture.woken_by(step).await,
            owners[usize::from(script == "poll")..=100],
            "{script}"
        );
        assert_eq!(fixture.woken_by(fixture.poll(&readers[100])).await, owners[101..=200]);
        assert_eq!(fixture.woken_by(fixture.poll(&readers[200])).await, owners[201..]);
        assert!(fixture.queue().is_empty());
    }
}
