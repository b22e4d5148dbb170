//! A proxy that answers in the place of a slow or dead shard.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};

use fencelock::{Client, ErrorKind};
use fencelock_testkit::redis::{CommandProxy, RedisServer};

use crate::common::{lock, ms, wait_until};

/// The words of twemproxy and of Envoy.
const ERRORS: [&str; 2] = ["ERR Connection timed out", "upstream failure"];

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g4_names_that_redis_has_granted_behind_a_proxys_error_are_given_back() {
    for error in ERRORS {
        let (server, errors_left) = (RedisServer::start(), Arc::new(AtomicUsize::new(0)));
        let (left, acquire) = (errors_left.clone(), OnceLock::new());
        let proxy = CommandProxy::to(server.port(), move |words| {
            if words[0] == "EVAL" && words[3] == "fencelock:warm-up" {
                acquire.get_or_init(|| words[1].clone());
            }
            let is_late = words.get(3).is_some_and(|key| key.as_str() >= "fencelock:item/10")
                && words[3].starts_with("fencelock:item/")
                && left
                    .try_update(Ordering::Relaxed, Ordering::Relaxed, |n| n.checked_sub(1))
                    .is_ok();
            if !is_late {
                return Some(words);
            }
            // The script runs, but its reply is replaced.
            let source = format!(
                "local function run() {}\nend run() return {{err = '{error}'}}",
                acquire.get().unwrap()
            );
            Some([vec!["EVAL".to_owned(), source], words[2..].to_vec()].concat())
        });
        let client = Client::connect(&proxy.url()).await.unwrap();
        lock(&client, "warm-up", ms(60_000)).acquire().await.unwrap().release().await.unwrap();
        let lock = client.lock_all((0..40).map(|number| format!("item/{number:02}"))).unwrap();
        lock.acquire().await.unwrap().release().await.unwrap();
        errors_left.store(30, Ordering::Relaxed);
        lock.acquire_timeout(ms(15_000)).await.unwrap().release().await.unwrap();
        assert_eq!(errors_left.load(Ordering::Relaxed), 0);
        let held = || server.query::<Vec<String>>(&["KEYS", "fencelock:item/*"]);
        wait_until("the release of all names", || async { held().is_empty() }).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g4_a_dead_shard_only_fails_its_own_locks() {
    for error in ERRORS {
        let (server, is_down) = (RedisServer::start(), Arc::new(AtomicBool::new(false)));
        let down = is_down.clone();
        let proxy = CommandProxy::to(server.port(), move |words| {
            let key = words.get(3).and_then(|key| key.strip_prefix("fencelock:")).unwrap_or("");
            let is_dead = ["~fl1:r", "~fl1:n", "~fl1:n:0:spare-key", "dead"].contains(&key);
            let fails = is_dead && down.load(Ordering::Relaxed);
            Some(if fails { CommandProxy::rejection(error) } else { words })
        });
        let old = Client::connect(&proxy.url()).await.unwrap();
        let lease = lock(&old, "held", ms(60_000)).acquire().await.unwrap();
        is_down.store(true, Ordering::Relaxed);
        server.query::<()>(&["CLIENT", "KILL", "TYPE", "normal"]);
        lease.renew().await.unwrap();
        let new = Client::connect(&proxy.url()).await.unwrap();
        for client in [&old, &new] {
            let healthy = lock(client, "healthy", ms(60_000));
            healthy.acquire_timeout(ms(15_000)).await.unwrap().release().await.unwrap();
            let refusal = lock(client, "dead", ms(60_000)).acquire_timeout(ms(300)).await;
            assert_eq!(refusal.unwrap_err().kind(), ErrorKind::Unavailable);
        }
        lease.release().await.unwrap();
    }
}
