//! G9: a forked child can't use the parent's leases, and its clients connect again. These tests are
//! not in the core, because forking needs unsafe code.

// A test that cannot continue has failed; the lint's own exception covers only #[test] functions.
#![allow(clippy::unwrap_used)]

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::time::{Duration, Instant};

use fencelock::ErrorKind;
use fencelock::blocking::Client;
use fencelock_shared::handles::{self, HandleTarget};

/// Runs `work` in a forked child. Returns true if it ended without a panic.
fn in_child(work: impl FnOnce()) -> bool {
    // SAFETY: the child has only this thread. Of the things that another thread may have locked, it
    // uses only the allocator, which glibc makes usable in a child. It leaves without running the
    // parent's exit handlers.
    match unsafe { libc::fork() } {
        -1 => panic!("cannot fork"),
        0 => {
            let ended = catch_unwind(AssertUnwindSafe(work));
            unsafe { libc::_exit(i32::from(ended.is_err())) }
        }
        child => {
            let mut status = 0;
            // SAFETY: `child` is a child of this process, and no other call has waited for it.
            assert_eq!(unsafe { libc::waitpid(child, &mut status, 0) }, child);
            status == 0
        }
    }
}

fn a_child_touches_nothing_of_its_parent(url: &str) {
    let client = Client::connect(url).unwrap();
    let lease = client.lock("g9").unwrap().acquire().unwrap();
    let succeeded = in_child(|| {
        assert!(!lease.is_held() && !lease.is_lost());
        for result in [lease.check(), lease.renew(), lease.release()] {
            assert_eq!(result.unwrap_err().kind().code(), "FORKED");
        }
        // SAFETY: the parent keeps its own copies, so the child may drop these.
        drop(unsafe { std::ptr::read(&lease) });
        drop(unsafe { std::ptr::read(&client) });
    });
    assert!(succeeded);
    assert!(lease.is_held());
    let info = client.inspect("g9").unwrap();
    assert_eq!(info.token, Some(lease.token()));
    lease.release().unwrap();
}

/// Tests the parent's client in a child, as under servers that fork their workers, and a new
/// client.
fn clients_work_in_the_child(url: &str) {
    let client = Client::connect(url).unwrap();
    let lock = client.lock("g9 of both").unwrap();
    let lease = client.lock("g9 new").unwrap().acquire().unwrap();
    let token = lease.token();
    let succeeded = in_child(|| {
        for client in [client.clone(), Client::connect(url).unwrap()] {
            let taken = client.lock("g9 new").unwrap().try_acquire().unwrap_err();
            assert_eq!(taken.kind(), ErrorKind::Timeout);
            let own = client.lock("g9 of the child").unwrap().acquire().unwrap();
            own.release().unwrap();
            client.close();
            assert_eq!(client.inspect("g9 new").unwrap_err().kind(), ErrorKind::Closed);
        }
        assert_eq!(lock.acquire().unwrap_err().kind(), ErrorKind::Closed);
    });
    assert!(succeeded);
    let succeeded = in_child(|| {
        let own = lock.acquire().unwrap();
        let pid = format!("pid={} ", std::process::id());
        assert!(client.inspect("g9 of both").unwrap().metadata.unwrap().contains(&pid));
        assert!(in_child(|| assert_eq!(
            lock.try_acquire().unwrap_err().kind(),
            ErrorKind::Timeout
        )));
        own.release().unwrap();
    });
    assert!(succeeded);
    assert!(lease.is_held());
    assert_eq!(client.inspect("g9 new").unwrap().token, Some(token));
    lease.release().unwrap();
    client.close();
    assert!(in_child(|| {
        assert_eq!(lock.acquire().unwrap_err().kind(), ErrorKind::Closed);
    }));
}

/// Tests that a child gets a clear error instead of a hang, because the driver's threads don't
/// exist there.
fn clients_in_the_child_are_rejected_at_once(url: &str) {
    let client = Client::connect(url).unwrap();
    let lease = client.lock("g9 new").unwrap().acquire().unwrap();
    let succeeded = in_child(|| {
        let start = Instant::now();
        let acquired = client.lock("other").unwrap().acquire().map(drop);
        for error in [Client::connect(url).map(drop).unwrap_err(), acquired.unwrap_err()] {
            assert_eq!(error.kind().code(), "UNSUPPORTED");
            assert!(error.to_string().contains("fork"));
        }
        assert!(start.elapsed() < Duration::from_secs(1));
    });
    assert!(succeeded);
    assert!(lease.is_held());
    lease.release().unwrap();
}

/// Returns the URL of a shared server of `make test-core`.
fn server(variable: &str, service: &str) -> String {
    std::env::var(variable).unwrap_or_else(|_| {
        panic!("{variable} is not set; `make test-core` sets it, as does `testkit run {service} COMMAND`")
    })
}

fn zookeeper_url(test: &str) -> String {
    let url = server("FENCELOCK_TEST_ZOOKEEPER_URL", "zookeeper");
    format!("{url}?fl.root=/g9-{}-{test}", std::process::id())
}

fn mongodb_url(test: &str) -> String {
    let url = server("FENCELOCK_TEST_MONGODB_URL", "mongodb");
    let sign = if url.contains('?') { '&' } else { '?' };
    format!("{url}{sign}fl.collection=g9-{}-{test}.locks", std::process::id())
}

fn redis_url() -> String {
    let url = server("FENCELOCK_TEST_REDIS_URL", "redis");
    format!("{url}?fl.prefix=g9-{}:", std::process::id())
}

#[test]
#[ignore = "slow: make test-core"]
fn g9_a_child_touches_nothing_of_its_parent_memory_slow() {
    a_child_touches_nothing_of_its_parent("memory:");
}

#[test]
#[ignore = "slow: make test-core"]
fn g9_a_child_touches_nothing_of_its_parent_file_slow() {
    let directory = tempfile::tempdir().unwrap();
    a_child_touches_nothing_of_its_parent(&format!("file://{}/l", directory.path().display()));
}

#[test]
#[ignore = "slow: make test-core"]
fn g9_a_child_touches_nothing_of_its_parent_redis_slow() {
    a_child_touches_nothing_of_its_parent(&redis_url());
}

#[test]
#[ignore = "slow: make test-core"]
fn g9_a_child_touches_nothing_of_its_parent_mongodb_slow() {
    a_child_touches_nothing_of_its_parent(&mongodb_url("parent"));
}

#[test]
#[ignore = "slow: make test-core"]
fn g9_a_child_touches_nothing_of_its_parent_zookeeper_slow() {
    a_child_touches_nothing_of_its_parent(&zookeeper_url("parent"));
}

#[test]
#[ignore = "slow: make test-core"]
fn g9_clients_work_in_the_child_file_slow() {
    let directory = tempfile::tempdir().unwrap();
    clients_work_in_the_child(&format!("file://{}/l", directory.path().display()));
}

#[test]
#[ignore = "slow: make test-core"]
fn g9_clients_work_in_the_child_redis_slow() {
    clients_work_in_the_child(&redis_url());
}

#[test]
#[ignore = "slow: make test-core"]
fn g9_clients_work_in_the_child_mongodb_slow() {
    clients_work_in_the_child(&mongodb_url("child"));
}

#[test]
#[ignore = "slow: make test-core"]
fn g9_clients_in_the_child_are_rejected_at_once_zookeeper_slow() {
    clients_in_the_child_are_rejected_at_once(&zookeeper_url("child"));
}

struct Number(u32);

impl HandleTarget for Number {
    const TYPE_NAME: &'static str = "number";
}

#[test]
#[ignore = "slow: make test-core"]
fn g9_handles_of_the_parent_are_rejected_in_a_child_slow() {
    let parents = handles::add(Arc::new(Number(1))).unwrap();
    let succeeded = in_child(|| {
        assert_eq!(
            handles::get::<Number>(parents).map(drop).unwrap_err().kind(),
            ErrorKind::Forked
        );
        assert_eq!(
            handles::take::<Number>(parents).map(drop).unwrap_err().kind(),
            ErrorKind::Forked
        );
        let own = handles::add(Arc::new(Number(2))).unwrap();
        assert_ne!(own, parents);
        assert_eq!(handles::get::<Number>(own).unwrap().0, 2);
        assert!(in_child(|| {
            for foreign in [parents, own] {
                let found = handles::get::<Number>(foreign).map(drop);
                assert_eq!(found.unwrap_err().kind(), ErrorKind::Forked);
            }
        }));
        handles::take::<Number>(own).unwrap();
    });
    assert!(succeeded);
    assert_eq!(handles::take::<Number>(parents).unwrap().0, 1);
}
