//! Tests of the runtime at the exit of a process.

use std::time::{Duration, Instant};

use fencelock::{ClientOptions, ErrorKind, LockOptions};
use fencelock_shared::operation::wait;
use fencelock_shared::{CancelToken, OpenClient, Runtime, runtime};

#[test]
#[ignore = "slow: make test-core"]
fn g7_exit_releases_leases_ends_waits_and_rejects_new_work_slow() {
    let connect =
        || wait(OpenClient::connect(Some("memory:exit".to_owned()), ClientOptions::new()));
    let client = connect().unwrap();
    let lock = client.lock(["a"], LockOptions::new()).unwrap();
    let lease = wait(lock.acquire(None, None.into(), CancelToken::default().cancelled())).unwrap();
    let waiter = std::thread::spawn(move || {
        wait(lock.acquire(None, None.into(), CancelToken::default().cancelled())).map(drop)
    });
    while wait(client.inspect("a".to_owned())).unwrap().queue.is_empty() {
        std::thread::sleep(Duration::from_millis(1));
    }

    runtime::begin_exit();
    wait(lease.renew(None)).unwrap();

    let start = Instant::now();
    runtime::close_all();
    assert!(start.elapsed() < Duration::from_millis(600), "{:?}", start.elapsed());
    assert!(lease.is_lost());
    assert_eq!(waiter.join().unwrap().unwrap_err().kind(), ErrorKind::Closed);
    assert_eq!(Runtime::current().err().unwrap().kind(), ErrorKind::Closed);

    runtime::reopen();
    let lock = connect().unwrap().lock(["a"], LockOptions::new()).unwrap();
    assert!(wait(lock.try_acquire(None)).unwrap().is_some(), "released at exit");
}
