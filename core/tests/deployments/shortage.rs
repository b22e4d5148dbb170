//! A process has no thread or descriptor to spare for a while. The client is another process,
//! because those limits apply to a whole process.

use std::io::{BufRead, BufReader};
use std::os::unix::process::CommandExt;
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicU32, Ordering};
use std::thread::sleep;
use std::time::Instant;

use fencelock::LockOptions;
use fencelock::blocking::Client;
use fencelock_testkit::mongodb::MongoServer;
use fencelock_testkit::proxy::Proxy;
use fencelock_testkit::redis::RedisServer;
use fencelock_testkit::zookeeper::ZooKeeperServer;
use rustix::process::{Resource, Rlimit, geteuid, getrlimit, setrlimit};

use crate::common::{HANG_TIMEOUT, ms};

const CASE_VARIABLE: &str = "FENCELOCK_TEST_SHORTAGE";
/// The line with which the other process asks the proxy to close its connections.
const CUT: &str = "close the connections";

/// Runs `check` for each backend at once, with a proxy and a URL that needs a lookup.
fn on_each_backend(check: impl Fn(&Proxy, &str) + Sync) {
    let (redis, mongodb) = (RedisServer::start(), MongoServer::start());
    let zookeeper = ZooKeeperServer::start();
    let ports =
        [("redis", redis.port()), ("mongodb", mongodb.port()), ("zookeeper", zookeeper.port())];
    std::thread::scope(|scope| {
        for (scheme, port) in ports {
            let (check, proxy) = (&check, Proxy::to(port));
            scope.spawn(move || check(&proxy, &format!("{scheme}://localhost:{}/", proxy.port())));
        }
    });
}

/// Runs a test of this file in another process, which finds `case` in its environment.
fn assert_passes(test: &str, case: &str, proxy: &Proxy) {
    static STARTED: AtomicU32 = AtomicU32::new(0);
    // Another user may lack the permissions for the program's directory.
    let mut command = Command::new("/proc/self/exe");
    command.args([&format!("shortage::{test}"), "--nocapture"]).env(CASE_VARIABLE, case);
    if geteuid().is_root() {
        // The limit on threads counts those of a user, and doesn't apply to root.
        command.uid(50_000 + STARTED.fetch_add(1, Ordering::Relaxed));
    }
    let mut child = command.stdout(Stdio::piped()).spawn().unwrap();
    for line in BufReader::new(child.stdout.take().unwrap()).lines() {
        if line.unwrap().ends_with(CUT) {
            proxy.close_connections();
        }
    }
    assert!(child.wait().unwrap().success(), "{case}");
}

fn with_limit(resource: Resource, limit: u64, work: impl FnOnce()) {
    let before = getrlimit(resource);
    setrlimit(resource, Rlimit { current: Some(limit), ..before }).unwrap();
    work();
    setrlimit(resource, before).unwrap();
}

#[test]
fn g2_a_holder_reconnects_while_no_thread_can_start() {
    let Ok(url) = std::env::var(CASE_VARIABLE) else {
        return on_each_backend(|proxy, url| assert_passes("g2_a_holder_reconnects", url, proxy));
    };
    let (client, ttl) = (Client::connect(&url).unwrap(), ms(10_000));
    let lease = client.lock_with("a", LockOptions::new().ttl(ttl)).unwrap().acquire().unwrap();
    // The engine's idle threads end after a minute.
    sleep(ms(62_000));
    with_limit(Resource::Nproc, 0, || {
        assert!(std::thread::Builder::new().spawn(|| ()).is_err(), "the limit has no effect");
        println!("{CUT}");
        sleep(ttl + ms(1_000));
        assert!(lease.is_held(), "{url}");
    });
    lease.release().unwrap();
}

#[test]
fn a_first_connection_in_a_shortage_does_not_harm_later_ones() {
    let Ok(case) = std::env::var(CASE_VARIABLE) else {
        return on_each_backend(|proxy, url| {
            for (kind, most) in [("task", 3), ("fd", 10)] {
                for spare in 0..=most {
                    assert_passes("a_first_connection", &format!("{url} {kind} {spare}"), proxy);
                }
            }
        });
    };
    let [url, kind, spare] = case.split(' ').collect::<Vec<_>>()[..] else { panic!("{case}") };
    let lock_once = |url: &str| Client::connect(url)?.lock(&case)?.acquire()?.release();
    let used = std::fs::read_dir(format!("/proc/self/{kind}")).unwrap().count() as u64;
    // The listing has a descriptor of its own.
    let (resource, used) =
        if kind == "fd" { (Resource::Nofile, used - 1) } else { (Resource::Nproc, used) };
    with_limit(resource, used + spare.parse::<u64>().unwrap(), || {
        drop(Client::connect(&format!("{url}?fl.connect_timeout_ms=300")));
    });
    let start = Instant::now();
    while let Err(error) = lock_once(url) {
        assert!(start.elapsed() < HANG_TIMEOUT / 3, "{error}");
        sleep(ms(100));
    }
}

#[test]
fn g9_an_unused_lazy_client_needs_no_thread() {
    let Ok(url) = std::env::var(CASE_VARIABLE) else {
        return assert_passes("g9_an_unused_lazy", "127.0.0.1:1/?fl.lazy=true", &Proxy::to(1));
    };
    let threads = || std::fs::read_dir("/proc/self/task").unwrap().count();
    let before = threads();
    for scheme in ["redis", "redis-cluster", "mongodb", "zookeeper"] {
        let client = Client::connect(&format!("{scheme}://{url}")).unwrap();
        let lock = client.lock("a").unwrap();
        client.close();
        assert_eq!(lock.try_acquire().unwrap_err().kind().code(), "CLOSED");
    }
    assert_eq!(threads(), before);
}
