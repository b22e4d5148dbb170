//! `file:` removes the files of ended locks as the directory is used.

use std::collections::BTreeSet;
use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use fencelock::{Client, LockOptions, Token};
use rustix::fs::{FlockOperation, flock};

use crate::common::{Fixture, OtherProcess, is_taken, lock, ms, spawn_waiter, wait_until};

const LONG: Duration = ms(600_000);

fn files(fixture: &Fixture) -> BTreeSet<PathBuf> {
    let paths = fs::read_dir(fixture.directory()).unwrap().map(|entry| entry.unwrap().path());
    paths.filter(|path| path.is_file()).collect()
}

async fn run_job(client: &Client, name: &str, min_hold: Duration) -> Token {
    let lock = client.lock_with(name, LockOptions::new().min_hold(min_hold)).unwrap();
    let lease = lock.acquire().await.unwrap();
    lease.release().await.unwrap();
    lease.token()
}

async fn use_directory(client: &Client, acquires: usize) {
    for _ in 0..acquires {
        lock(client, "other", LONG).acquire().await.unwrap().release().await.unwrap();
    }
}

/// Leaves the files of a killed process that has held these names.
fn kill_holder(fixture: &Fixture, names: std::ops::Range<usize>) {
    let mut holder = OtherProcess::start(&fixture.url);
    names.for_each(|name| holder.acquire(&name.to_string(), LONG));
}

#[tokio::test]
async fn g7_g3_the_files_of_ended_cooldowns_go_and_tokens_still_rise() {
    let fixture = Fixture::file();
    let client = fixture.client().await;
    let mut last = run_job(&client, "first", ms(300)).await;
    for number in 0..40 {
        last = run_job(&client, &number.to_string(), ms(300)).await;
    }
    wait_until("the end of the cooldowns", || async { client.list().await.unwrap().is_empty() })
        .await;
    use_directory(&client, 100).await;
    assert_eq!(files(&fixture), BTreeSet::new());
    assert!(run_job(&client, "first", ms(1)).await > last);
}

#[tokio::test]
async fn g7_each_acquire_removes_a_few_files_of_a_killed_holder() {
    let fixture = Fixture::file();
    let client = fixture.client().await;
    kill_holder(&fixture, 0..100);
    for _ in 0..10 {
        let before = files(&fixture).len();
        use_directory(&client, 1).await;
        assert!(before - files(&fixture).len() <= 16);
    }
    assert_eq!(files(&fixture), BTreeSet::new());
}

#[tokio::test]
async fn g7_clients_that_only_acquire_once_get_past_the_files_that_stay() {
    let fixture = Fixture::file();
    let client = fixture.client().await;
    for number in 0..20 {
        run_job(&client, &format!("job {number}"), LONG).await;
    }
    let cooldowns = files(&fixture);
    kill_holder(&fixture, 0..20);
    wait_until("the removal", || async {
        let client = fixture.client().await;
        use_directory(&client, 1).await;
        client.close().await;
        files(&fixture) == cooldowns
    })
    .await;
}

#[tokio::test]
async fn g1_holders_and_cooldowns_keep_their_files() {
    let fixture = Fixture::file();
    let (client, other) = (fixture.client().await, fixture.client().await);
    let lease = lock(&client, "held", LONG).acquire().await.unwrap();
    run_job(&client, "cooling", LONG).await;
    let before = files(&fixture);
    use_directory(&other, 100).await;
    assert_eq!((before.len(), files(&fixture)), (2, before));
    for name in ["held", "cooling"] {
        assert!(is_taken(lock(&other, name, LONG).try_acquire().await), "{name}");
    }
    lease.release().await.unwrap();
}

/// The waiter isn't polled during the sweeps, so they must end before it loses its place.
#[tokio::test]
#[ignore = "slow: make test-core"]
async fn g1_a_waiter_keeps_the_file_of_a_killed_holder_slow() {
    let fixture = Fixture::file();
    let (client, other) = (fixture.client().await, fixture.client().await);
    let mut holder = OtherProcess::start(&fixture.url);
    holder.acquire("awaited", LONG);
    let waiter = spawn_waiter(&client, &lock(&client, "awaited", LONG)).await;
    let before = files(&fixture);
    drop(holder);
    use_directory(&other, 100).await;
    assert_eq!((before.len(), files(&fixture)), (1, before));
    assert!(is_taken(lock(&other, "awaited", LONG).try_acquire().await));
    waiter.abort();
}

#[tokio::test]
async fn the_files_of_other_programs_stay_and_so_does_a_file_while_it_is_locked() {
    let fixture = Fixture::file();
    let client = fixture.client().await;
    kill_holder(&fixture, 0..1);
    let expired = files(&fixture).pop_first().unwrap();
    let copy = fs::read_to_string(&expired).unwrap();
    let contents = ["", "a cached page\n", "fencelock 2 a\n", "fencelock 1 a 0 1 2\n", &copy];
    for (number, content) in contents.into_iter().enumerate() {
        fs::write(fixture.directory().join(format!("{number:032x}")), content).unwrap();
        fs::write(fixture.directory().join(format!("{number}.lock")), content).unwrap();
    }
    let mut expected = files(&fixture);
    let locked = fs::File::open(&expired).unwrap();
    flock(&locked, FlockOperation::LockExclusive).unwrap();
    use_directory(&client, 100).await;
    assert_eq!(files(&fixture), expected);
    flock(&locked, FlockOperation::Unlock).unwrap();
    use_directory(&client, 100).await;
    expected.remove(&expired);
    assert_eq!(files(&fixture), expected);
}
