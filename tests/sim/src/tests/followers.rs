//! The request that takes the free names of a `lock_all` together.

use fencelock::Lock;

use super::*;

const LAG: Duration = Duration::from_millis(200);

fn names(count: usize) -> Vec<String> {
    (0..count).map(|number| format!("n{number:04}")).collect()
}

fn cart(client: &Client, count: usize) -> Lock {
    client.lock_all(names(count)).unwrap()
}

fn stored_locks(world: &World) -> usize {
    world.servers().nodes[0].redis.data.keys().filter(|key| key.starts_with("fencelock:n")).count()
}

fn connections() -> Vec<network::Connection> {
    network::with_link(Process::current(), 0, |link| link.connections().to_vec())
}

async fn round_trips<T>(work: impl Future<Output = fencelock::Result<T>>) -> (u32, T) {
    let began = now();
    let result = work.await.unwrap();
    ((now() - began).div_duration_f64(LAG) as u32, result)
}

#[test]
fn free_names_share_their_round_trips() {
    run(async |world, client, _| {
        network::with_link(Process::current(), 0, |link| link.set_delay(Duration::ZERO));
        cart(&client, 20).acquire().await.unwrap().release().await.unwrap();
        delay_replies(LAG);
        let plain = LockOptions::new;
        for (count, options, expected) in [
            (50, plain(), 1),
            (50, plain().shared(), 1),
            (50, plain().limit(3), 1),
            (600, plain(), 3),
        ] {
            let lock = client.lock_all_with(names(count), options).unwrap();
            let (acquiring, lease) = round_trips(lock.try_acquire()).await;
            assert_eq!((acquiring, stored_locks(world)), (expected, count));
            assert_eq!((round_trips(lease.release()).await.0, stored_locks(world)), (1, 0));
        }
    });
}

#[test]
fn g5_no_name_behind_a_busy_one_is_taken_and_the_rest_goes_together_again() {
    for options in [LockOptions::new(), LockOptions::new().shared()] {
        run(async move |world, client, rival| {
            network::with_link(Process::current(), 0, |link| link.set_delay(Duration::ZERO));
            let busy = rival.lock("n0020").unwrap().acquire().await.unwrap();
            let lock = client.lock_all_with(names(50), options).unwrap();
            let mut acquire = Box::pin(lock.acquire());
            assert!(cancel_after(SECOND * 60, &mut acquire).await.is_none());
            let keys = Vec::from_iter(world.servers().nodes[0].redis.data.keys().cloned());
            assert!(!keys.iter().any(|key| key.ends_with("n0021")), "{keys:?}");
            assert_eq!(stored_locks(world), 21);
            busy.release().await.unwrap();
            delay_replies(LAG);
            let (trips, lease) = round_trips(acquire).await;
            assert!(trips <= 3 && lease.tokens().count() == 50, "{trips} round trips");
        });
    }
}

#[test]
fn a_quorum_takes_free_names_together_unless_the_call_is_a_try() {
    let story = |world: Rc<World>| async move {
        (0..world.plan.servers).for_each(|index| servers::start(&world, index));
        let program = Process::new(1.0).spawn(async move {
            let client = workload::connect(&world, false).await.unwrap();
            let options = LockOptions::new().ttl(world.plan.longest_ttl());
            let lock = client.lock_all_with(names(10), options).unwrap();
            lock.acquire().await.unwrap().release().await.unwrap();
            for server in 0..world.plan.servers {
                network::with_link(Process::current(), server, |link| link.set_delay(SECOND / 200));
            }
            let mut times = Vec::new();
            for is_try in [false, true] {
                let began = now();
                let lease = if is_try { lock.try_acquire().await } else { lock.acquire().await };
                times.push(now() - began);
                lease.unwrap().release().await.unwrap();
            }
            assert!(times[0] * 3 < times[1], "{times:?}");
        });
        program.await;
    };
    assert_eq!(run_in_world(1, Mode::Quiet, |_| (), story).err(), None);
}

#[test]
fn g8_a_try_gets_its_free_names_after_a_lost_reply() {
    run(async |world, client, rival| {
        delay_replies(LAG);
        let lose_reply = async {
            sleep(LAG / 2).await;
            assert_eq!(stored_locks(world), 20);
            connections().iter().for_each(|it| it.lose_all_and_close_at(now()));
            delay_replies(Duration::ZERO);
        };
        let lease = join(cart(&client, 20).try_acquire(), lose_reply).await.0.unwrap();
        for (name, token) in lease.tokens() {
            assert_eq!(rival.inspect(name).await.unwrap().token, Some(token), "{name}");
        }
        lease.release().await.unwrap();
        assert_eq!(stored_locks(world), 0);
    });
}

#[test]
fn g7_a_cancelled_call_leaves_no_name_whenever_its_request_arrives() {
    for (is_request_late, delay) in [(false, 1), (false, 20), (true, 1), (true, 20), (true, 100)] {
        run(async move |world, client, _| {
            let arrival = now() + SECOND * delay;
            for connection in connections() {
                let pipe = if is_request_late { connection.requests } else { connection.replies };
                pipe.stall_until(arrival);
            }
            let lock = client.lock_all_with(names(20), LockOptions::new().ttl(SECOND * 600));
            assert!(cancel_after(SECOND / 2, lock.unwrap().acquire()).await.is_none());
            sleep(arrival + SECOND - now()).await;
            assert_eq!(stored_locks(world), 0, "late request: {is_request_late}, {delay} s");
        });
    }
}

#[test]
fn g7_a_failed_call_leaves_no_name_after_a_long_freeze_and_hardly_loads_the_server() {
    run(async |world, client, _| {
        let (thaw, before) = (now() + SECOND * 300, world.servers().script_count);
        world.servers().nodes[0].process.pause_until(thaw);
        let lock = client.lock_all_with(names(50), LockOptions::new().ttl(SECOND * 600)).unwrap();
        assert_eq!(lock.try_acquire().await.unwrap_err().kind(), ErrorKind::Unavailable);
        sleep(thaw + SECOND * 10 - now()).await;
        let scripts = world.servers().script_count - before;
        assert_eq!(stored_locks(world), 0);
        assert!((100..130).contains(&scripts), "{scripts} scripts");
    });
}

#[test]
fn the_work_stays_linear_if_all_names_are_busy() {
    run(async |world, client, rival| {
        let (mut leases, count) = (Vec::new(), 100);
        for name in names(count) {
            leases.push(rival.lock(&name).unwrap().acquire().await.unwrap());
        }
        let release_slowly = async {
            for lease in leases {
                sleep(world.plan.prompt()).await;
                lease.release().await.unwrap();
            }
        };
        let before = world.servers().script_count;
        let _lease = join(cart(&client, count).acquire(), release_slowly).await.0.unwrap();
        let scripts = world.servers().script_count - before;
        assert!(scripts < 12 * count as u64, "{scripts} scripts");
    });
}

#[test]
fn a_follower_is_passed_on_within_its_client() {
    run(async |world, client, _| {
        network::with_link(Process::current(), 0, |link| link.set_delay(Duration::ZERO));
        let lease = cart(&client, 2).acquire().await.unwrap();
        let (token, second) = (lease.tokens().last().unwrap().1, client.lock("n0001").unwrap());
        let release = sleep(world.plan.round_trip / 4).then(|()| lease.release());
        let successor = join(second.acquire(), release).await.0.unwrap();
        assert_eq!(successor.token().get(), token.get() + 1);
    });
}

#[test]
fn g7_a_close_withdraws_the_followers_without_waiting_for_their_reply() {
    run(async |world, client, _| {
        delay_replies(SECOND * 5);
        assert!(cancel_after(SECOND / 5, cart(&client, 10).acquire()).await.is_none());
        assert_eq!(stored_locks(world), 10);
        cancel_after(SECOND / 2, client.close()).await;
        assert_eq!(stored_locks(world), 0);
    });
}

#[test]
fn early_busy_names_leave_the_later_ones_their_shared_requests() {
    run(async |_, client, rival| {
        let (names, mut leases) = (names(50), Vec::new());
        for name in names.iter().take(20).step_by(2) {
            leases.push(rival.lock(name).unwrap().acquire().await.unwrap());
        }
        let lock = cart(&client, 50);
        let mut acquire = Box::pin(lock.acquire());
        for lease in leases {
            assert!(cancel_after(SECOND, &mut acquire).await.is_none());
            lease.release().await.unwrap();
        }
        delay_replies(LAG);
        let (trips, _lease) = round_trips(acquire).await;
        assert!(trips <= 5, "{trips} round trips");
    });
}

#[test]
fn g8_one_script_releases_many_names_even_if_its_reply_is_lost() {
    run(async |world, client, rival| {
        let lock = cart(&client, 50);
        lock.acquire().await.unwrap().release().await.unwrap();
        let (lease, before) = (lock.acquire().await.unwrap(), world.servers().script_count);
        delay_replies(LAG);
        let lose_reply = async {
            sleep(LAG / 2).await;
            assert_eq!((stored_locks(world), world.servers().script_count - before), (0, 1));
            connections().iter().for_each(|it| it.lose_all_and_close_at(now()));
            delay_replies(Duration::ZERO);
            rival.lock("n0007").unwrap().acquire().await.unwrap()
        };
        join(lease.release(), lose_reply).await.0.unwrap();
    });
}

#[test]
fn g2_the_release_of_many_names_finds_a_grant_that_the_server_has_undone() {
    run(async |world, client, rival| {
        cart(&client, 50).acquire().await.unwrap().release().await.unwrap();
        let older = world.servers().nodes[0].redis.data.clone();
        let lease = cart(&client, 50).acquire().await.unwrap();
        let undone = older.into_iter().filter(|(key, _)| key.ends_with("n0007"));
        world.servers().nodes[0].redis.data.extend(undone);
        world.servers().nodes[0].redis.data.remove("fencelock:n0007");
        let _rival = rival.lock("n0007").unwrap().try_acquire().await.unwrap();
        assert_eq!(lease.release().await.unwrap_err().kind(), ErrorKind::Lost);
        assert_eq!(stored_locks(world), 1);
    });
}
