//! Special features of `file:`: one machine, a directory, and a kernel that knows the live
//! processes.

use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::Path;

use fencelock::Client;
use rustix::fs::{AtFlags, CWD, FlockOperation, Timespec, Timestamps, flock, utimensat};

use crate::common::{Fixture, expect_soon, is_taken, lock, ms, spawn_waiter, wait_until};

fn names(directory: &Path) -> Vec<String> {
    let entries = std::fs::read_dir(directory).unwrap();
    entries.map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect()
}

/// Returns the number of files in the directory that this process has open.
///
/// Only this directory counts, because other tests have open files too.
fn open_files(fixture: &Fixture) -> usize {
    let directory = Path::new(fixture.url.strip_prefix("file://").unwrap());
    let open = std::fs::read_dir("/proc/self/fd").unwrap().flatten();
    open.filter_map(|entry| entry.path().read_link().ok())
        .filter(|file| file.starts_with(directory))
        .count()
}

fn processor_time() -> std::time::Duration {
    let stat = std::fs::read_to_string("/proc/thread-self/stat").unwrap();
    let fields: Vec<_> = stat.rsplit(')').next().unwrap().split_whitespace().collect();
    let ticks: u64 = fields[11].parse::<u64>().unwrap() + fields[12].parse::<u64>().unwrap();
    ms(ticks * 10)
}

#[tokio::test]
async fn g10_a_directory_that_other_users_can_access_is_rejected() {
    let home = tempfile::tempdir().unwrap();
    let at = |name: &str| home.path().join(name);
    std::fs::create_dir(at("open")).unwrap();
    std::fs::set_permissions(at("open"), PermissionsExt::from_mode(0o755)).unwrap();
    std::fs::create_dir(at("real")).unwrap();
    std::fs::set_permissions(at("real"), PermissionsExt::from_mode(0o700)).unwrap();
    symlink(at("real"), at("link")).unwrap();
    std::fs::write(at("plain"), "").unwrap();
    for name in ["open", "link", "link/", "link/.", "plain", "plain/below"] {
        let error = Client::connect(&format!("file://{}", at(name).display())).await.unwrap_err();
        assert_eq!(error.kind().code(), "INVALID_ARGUMENT", "{name}: {error}");
        assert!(error.to_string().contains("0700"), "{error}");
    }
    for url in ["file://host/dir", "file:relative?x=1", "file:///a?b=c"] {
        let error = Client::connect(url).await.unwrap_err();
        assert_eq!(error.kind().code(), "INVALID_ARGUMENT", "{url}: {error}");
    }
    // A missing directory is created with its parents. It is private.
    let made = at("a/b c/locks");
    let url = format!("file://{}", made.display()).replace(' ', "%20");
    Client::connect(&url).await.unwrap().close().await;
    assert_eq!(std::fs::metadata(&made).unwrap().permissions().mode() & 0o777, 0o700);
}

#[tokio::test]
async fn g10_a_directory_of_another_user_is_rejected() {
    let home = tempfile::tempdir().unwrap();
    let theirs = home.path().join("theirs");
    std::fs::create_dir(&theirs).unwrap();
    std::fs::set_permissions(&theirs, PermissionsExt::from_mode(0o700)).unwrap();
    // Only root can give a directory away. Other users test with a directory that belongs to root.
    let path = match std::os::unix::fs::chown(&theirs, Some(12_345), Some(12_345)) {
        Ok(()) => theirs,
        Err(_) => "/usr".into(),
    };
    let error = Client::connect(&format!("file://{}", path.display())).await.unwrap_err();
    assert_eq!(error.kind().code(), "INVALID_ARGUMENT", "{error}");
}

#[tokio::test]
async fn g7_nothing_but_the_last_token_stays_in_the_directory() {
    let fixture = Fixture::file();
    let directory = fixture.directory();
    let client = fixture.client().await;
    for round in 0..20 {
        let name = format!("{round}{}", "x".repeat(1_000));
        lock(&client, &name, ms(30_000)).acquire().await.unwrap().release().await.unwrap();
    }
    client.close().await;
    drop(client);
    let left = names(&directory);
    assert_eq!(left, ["last-token"]);
    assert_eq!(names(&directory.join("last-token")).len(), 1);
}

#[tokio::test]
async fn g3_tokens_rise_over_restarts_of_everything() {
    let fixture = Fixture::file();
    let mut last = None;
    for _ in 0..5 {
        let client = fixture.client().await;
        let lease = lock(&client, "a", ms(30_000)).acquire().await.unwrap();
        assert!(Some(lease.token()) > last);
        last = Some(lease.token());
        lease.release().await.unwrap();
        client.close().await;
    }
}

#[tokio::test]
async fn g3_tokens_rise_after_the_clock_was_set_back() {
    let fixture = Fixture::file();
    let lock = fixture.lock("a", ms(30_000)).await;
    let mut last = 8_000_000_000_000_000;
    std::fs::create_dir(fixture.directory().join("last-token")).unwrap();
    std::fs::write(fixture.directory().join(format!("last-token/{last}")), "").unwrap();
    for _ in 0..3 {
        let lease = lock.acquire().await.unwrap();
        last += 16;
        assert_eq!(lease.token().get(), last);
        lease.release().await.unwrap();
    }
}

/// The test keeps the name's file locked, like a stopped process. It also locks the directory,
/// which no client may wait for.
#[tokio::test]
async fn g4_a_process_that_is_stopped_during_an_update_blocks_only_that_name() {
    let fixture = Fixture::file();
    let (client, directory) = (fixture.client().await, fixture.directory());
    let lease = lock(&client, "a", ms(60_000)).acquire().await.unwrap();
    let file = names(&directory).into_iter().find(|name| name.len() == 32).unwrap();
    let stopped = [directory.join(file), directory].map(|path| std::fs::File::open(path).unwrap());
    stopped.iter().for_each(|file| flock(file, FlockOperation::LockExclusive).unwrap());

    let mut release = Box::pin(lease.release());
    assert!(futures_util::poll!(release.as_mut()).is_pending());
    let other = fixture.lock("b", ms(60_000)).await.acquire().await.unwrap();
    assert_eq!(client.list().await.unwrap().len(), 2);
    assert_eq!(client.inspect("a").await.unwrap().token, Some(lease.token()));
    other.release().await.unwrap();
    drop(stopped);
    expect_soon("the release", release).await.unwrap();
}

/// The file of a name outgrows one page, so it is written in another way.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: make test-core"]
async fn g5_a_queue_longer_than_a_page_is_served_in_order_slow() {
    let fixture = Fixture::file();
    let client = fixture.client().await;
    let holder = lock(&client, "a", ms(30_000)).acquire().await.unwrap();
    let mut waiting = Vec::new();
    for _ in 0..60 {
        // One client would keep most of the waiters in its local queue.
        let client = fixture.client().await;
        waiting.push(spawn_waiter(&client, &lock(&client, "a", ms(30_000))).await);
    }
    holder.release().await.unwrap();
    let mut last = holder.token();
    for waiter in waiting {
        let lease = expect_soon("a turn", waiter).await.unwrap();
        assert!(lease.token() > last);
        last = lease.token();
        lease.release().await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: make test-core"]
async fn five_thousand_names_need_no_descriptor_each_slow() {
    let fixture = Fixture::file();
    let client = fixture.client().await;
    let mut leases = Vec::new();
    for number in 0..5_000 {
        leases.push(lock(&client, &format!("name {number}"), ms(60_000)).acquire().await.unwrap());
    }
    let open = open_files(&fixture);
    assert!(open > 0 && open < 20, "{open} descriptors");
    assert_eq!(client.list().await.unwrap().len(), 5_000);
    assert!(leases.iter().all(|lease| lease.is_held()));
    client.close().await;
}

#[test]
#[ignore = "slow: make test-core"]
fn idle_waiters_do_not_spin_slow() {
    // Everything runs on one thread, so the thread's processor time covers all of it.
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(async {
        let fixture = Fixture::file();
        let client = fixture.client().await;
        let holder = lock(&client, "a", ms(30_000)).acquire().await.unwrap();
        for _ in 0..40 {
            let lock = fixture.lock("a", ms(30_000)).await;
            tokio::spawn(async move { drop(lock.acquire().await) });
        }
        wait_until("all of them in the queue", || async {
            client.inspect("a").await.unwrap().queue.len() == 40
        })
        .await;
        let before = processor_time();
        tokio::time::sleep(ms(5_000)).await;
        let used = processor_time() - before;
        assert!(used < ms(500), "{used:?} of processor time in 5 s");
        drop(holder);
    });
}

#[tokio::test]
async fn a_foreign_file_is_a_conflict_and_stays_unchanged() {
    let fixture = Fixture::file();
    let client = fixture.client().await;
    let lease = lock(&client, "a", ms(30_000)).acquire().await.unwrap();
    let is_hash = |name: &String| name.len() == 32;
    let file = names(&fixture.directory()).into_iter().find(is_hash).unwrap();
    lease.release().await.unwrap();
    for (content, code) in [
        ("hello\n", "CONFLICT"),
        ("fencelock 1 a 0 1 2\n", "CONFLICT"),
        ("fencelock 2 a\n", "UNSUPPORTED"),
    ] {
        std::fs::write(fixture.directory().join(&file), content).unwrap();
        let error = lock(&client, "a", ms(30_000)).acquire().await.unwrap_err();
        assert_eq!(error.kind().code(), code, "{error}");
        assert_eq!(std::fs::read_to_string(fixture.directory().join(&file)).unwrap(), content);
    }
}

/// Cleanup programs remove files that weren't touched for some days. Here, all files look much
/// older.
#[tokio::test]
#[ignore = "slow: make test-core"]
async fn g1_the_files_of_a_held_lock_keep_a_recent_modification_time_slow() {
    let fixture = Fixture::file();
    let (one, two) = (fixture.client().await, fixture.client().await);
    let lease = lock(&one, "a", ms(1_000)).acquire().await.unwrap();
    let long_ago = Timespec { tv_sec: 0, tv_nsec: 0 };
    let long_ago = Timestamps { last_access: long_ago, last_modification: long_ago };
    for file in names(&fixture.directory()) {
        utimensat(CWD, fixture.directory().join(file), &long_ago, AtFlags::empty()).unwrap();
    }
    wait_until("a renewal", || async {
        let old = names(&fixture.directory()).into_iter().filter(|file| {
            let metadata = std::fs::metadata(fixture.directory().join(file)).unwrap();
            metadata.modified().unwrap() == std::time::UNIX_EPOCH
        });
        // Two files may stay old. The second client does nothing, and the last token isn't needed
        // while the clock is right.
        old.count() == 2
    })
    .await;
    assert!(lease.is_held());
    assert!(is_taken(lock(&two, "a", ms(1_000)).try_acquire().await));
}

#[tokio::test]
async fn g1_a_client_whose_files_were_removed_excludes_others_again() {
    for everything in [false, true] {
        let fixture = Fixture::file();
        let (one, two) = (fixture.client().await, fixture.client().await);
        if everything {
            std::fs::remove_dir_all(fixture.directory()).unwrap();
        } else {
            for file in names(&fixture.directory()) {
                std::fs::remove_file(fixture.directory().join(file)).unwrap();
            }
        }
        let lease = lock(&one, "a", ms(30_000)).acquire().await.unwrap();
        assert!(is_taken(lock(&two, "a", ms(30_000)).try_acquire().await));
        let waiting = spawn_waiter(&two, &lock(&two, "a", ms(30_000))).await;
        lease.release().await.unwrap();
        assert!(expect_soon("the handover", waiting).await.unwrap().token() > lease.token());
    }
}

/// An acquire that isn't polled for a while must not block other clients of the directory.
#[tokio::test]
async fn g2_an_acquire_that_is_not_polled_blocks_no_other_lock() {
    let fixture = Fixture::file();
    let client = fixture.client().await;
    let holder = lock(&client, "a", ms(30_000)).acquire().await.unwrap();
    let waiting = lock(&client, "a", ms(30_000));
    let waiting = waiting.acquire();
    tokio::pin!(waiting);
    for _ in 0..20 {
        let _ = futures_util::poll!(waiting.as_mut());
        expect_soon("another lock", lock(&client, "b", ms(30_000)).acquire())
            .await
            .unwrap()
            .release()
            .await
            .unwrap();
    }
    holder.release().await.unwrap();
    expect_soon("the lock", waiting).await.unwrap().release().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn clients_can_create_the_same_directory_concurrently() {
    let home = tempfile::tempdir().unwrap();
    for round in 0..20 {
        let url = format!("file://{}/{round}/deep/locks", home.path().display());
        let connecting = (0..4).map(|_| {
            let url = url.clone();
            tokio::spawn(async move { Client::connect(&url).await.map(drop) })
        });
        for connected in connecting.collect::<Vec<_>>() {
            connected.await.unwrap().unwrap();
        }
    }
}
