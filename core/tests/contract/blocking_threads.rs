//! Threads that block in a call, and read their own replies from Redis.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use fencelock::LockOptions;
use fencelock::blocking::{Client, Lease};
use fencelock_testkit::redis::RedisServer;

use super::redis_faults::cli;
use crate::common::{HANG_TIMEOUT, long_timeouts, ms};

const TTL: Duration = ms(3_000);

fn acquire(client: &Client, name: &str, ttl: Duration) -> Lease {
    client.lock_with(name, LockOptions::new().ttl(ttl)).unwrap().acquire().unwrap()
}

#[test]
#[ignore = "slow: make test-core"]
fn g1_many_threads_exclude_each_other_and_none_starves_slow() {
    let server = RedisServer::start();
    let client = Client::connect_with(&server.url(), long_timeouts()).unwrap();
    let (inside, turns) = (AtomicBool::new(false), AtomicU32::new(0));
    thread::scope(|scope| {
        for number in 0..64 {
            let (client, inside, turns) = (&client, &inside, &turns);
            scope.spawn(move || {
                for _ in 0..5 {
                    acquire(client, &format!("own-{number}"), ms(30_000)).release().unwrap();
                    let lease = acquire(client, "common", ms(30_000));
                    assert!(!inside.swap(true, Ordering::SeqCst), "two holders at once");
                    turns.fetch_add(1, Ordering::SeqCst);
                    inside.store(false, Ordering::SeqCst);
                    lease.release().unwrap();
                }
            });
        }
    });
    assert_eq!(turns.into_inner(), 320);
}

#[test]
#[ignore = "slow: make test-core"]
fn g2_a_lease_survives_constant_calls_silence_and_rare_calls_slow() {
    let server = RedisServer::start();
    let client = Client::connect(&server.url()).unwrap();
    let lease = acquire(&client, "a", TTL);
    for pause in [ms(0), TTL * 8 / 5, ms(100)] {
        let start = Instant::now();
        while start.elapsed() < TTL * 8 / 5 {
            acquire(&client, "b", ms(30_000)).release().unwrap();
            thread::sleep(pause);
        }
        assert!(lease.is_held(), "lost with pauses of {pause:?}");
    }
}

#[test]
#[ignore = "slow: make test-core"]
fn g2_blocked_threads_survive_broken_connections_slow() {
    let server = RedisServer::start();
    let client = Client::connect(&server.url()).unwrap();
    let is_over = Arc::new(AtomicBool::new(false));
    thread::scope(|scope| {
        for name in ["a", "b", "c"] {
            let (client, is_over) = (&client, is_over.clone());
            scope.spawn(move || {
                while !is_over.load(Ordering::Relaxed) {
                    acquire(client, name, ms(30_000)).release().unwrap();
                }
            });
        }
        for _ in 0..20 {
            thread::sleep(ms(20));
            let _: redis::Value = cli(&server, "CLIENT KILL TYPE normal SKIPME yes");
        }
        is_over.store(true, Ordering::Relaxed);
    });
}

#[test]
#[ignore = "slow: make test-core"]
fn g4_a_blocked_thread_wakes_up_for_its_turn_its_time_limit_and_a_closed_client_slow() {
    let server = RedisServer::start();
    let client = Client::connect(&server.url()).unwrap();
    let holder = acquire(&client, "a", ms(30_000));
    let lock = client.lock("a").unwrap();
    let start = Instant::now();
    let late = lock.acquire_timeout(ms(300)).unwrap_err();
    assert_eq!(late.kind().code(), "TIMEOUT");
    assert!(start.elapsed() >= ms(300) && start.elapsed() < HANG_TIMEOUT, "{:?}", start.elapsed());
    let spawn_waiter = || {
        let lock = lock.clone();
        let waiting = thread::spawn(move || lock.acquire());
        while client.inspect("a").unwrap().queue.is_empty() {
            thread::sleep(ms(1));
        }
        waiting
    };
    let waiting = spawn_waiter();
    holder.release().unwrap();
    let holder = waiting.join().unwrap().unwrap();
    let waiting = spawn_waiter();
    client.force_close();
    assert_eq!(waiting.join().unwrap().unwrap_err().kind().code(), "CLOSED");
    assert!(!holder.is_held());
}

#[cfg(target_os = "linux")]
#[test]
#[ignore = "needs a server: make test-core"]
fn idle_threads_keep_no_descriptor() {
    const THREADS: usize = 300;
    let eventfds = || {
        let open = std::fs::read_dir("/proc/self/fd").unwrap().flatten();
        let open = open.filter_map(|entry| entry.path().read_link().ok());
        open.filter(|file| file.as_os_str() == "anon_inode:[eventfd]").count()
    };
    let server = RedisServer::start();
    let client = Client::connect_with(&server.url(), long_timeouts()).unwrap();
    let (before, all_idle) = (eventfds(), std::sync::Barrier::new(THREADS));
    let idle_thread = || {
        let tried = crate::common::unless_taken(client.lock("a").unwrap().try_acquire()).map(drop);
        let after = all_idle.wait().is_leader().then(eventfds);
        all_idle.wait();
        tried.unwrap();
        // Other tests of this process open a few descriptors too.
        assert!(after < Some(before + THREADS / 2), "from {before} to {after:?}");
    };
    thread::scope(|scope| (0..THREADS).for_each(|_| drop(scope.spawn(idle_thread))));
}

/// Checks the speed without measuring time.
///
/// The caller waits at most twice in a cycle. If another thread read the replies, that thread would
/// wait as often.
#[cfg(target_os = "linux")]
#[test]
#[ignore = "slow: make test-core"]
fn an_uncontended_cycle_of_a_blocked_thread_wakes_no_other_thread_slow() {
    let server = RedisServer::start();
    let mut process = crate::common::OtherProcess::start(&server.url());
    let switches = process.switches_in_1000_cycles("a");
    assert!(switches < 3_000, "{switches} in 1,000 cycles");
}
