//! URLs, names and the strings of detached leases.

use fencelock::{Client, ClientOptions, ErrorKind, LockOptions};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};

use crate::common::{Fixture, long_timeouts, ms, unless_taken};
use crate::mutate::{self, pick, word};
use crate::{SECRET, call, fuzz};

/// Schemes with an address at which no server listens.
const SERVERS: &[(&str, &str)] = &[
    ("redis rediss", "127.0.0.1:1/0"),
    ("redis+unix", "/missing/redis.sock"),
    ("redis-cluster rediss-cluster", "127.0.0.1:1,[::1]:2/"),
    ("redis-sentinel rediss-sentinel", "127.0.0.1:1,127.0.0.1:2/service/0"),
    ("redis-quorum rediss-quorum", "127.0.0.1:1,127.0.0.1:2,127.0.0.1:3/0"),
    ("mongodb mongodb+srv", "127.0.0.1:1,127.0.0.1:2/admin"),
    ("zookeeper", "127.0.0.1:1,[::1]:2/chroot"),
    ("memory file http", "name"),
];
const OPTIONS: &str = "fl.prefix=a: fl.collection=a.b fl.root=/a fl.node_layout=kazoo fl.lazy=true \
    fl.connect_timeout_ms=50 fl.request_timeout_ms=50 fl.replicas=1 fl.longest_ttl_ms=5000 \
    fl.tls_ca=missing fl.tls_cert=missing fl.tls_key=missing fl.sentinel_user=a db=1 protocol=3 \
    username=a timeout=5 ssl_cert_reqs=required replicaSet=rs0 tls=true maxPoolSize=5 w=1 \
    connectTimeoutMS=50 heartbeatFrequencyMS=500 maxStalenessSeconds=90 authMechanism=PLAIN";
const PASSWORD_OPTIONS: &str = "password fl.sentinel_password tlsCertificateKeyFilePassword";

#[tokio::test]
async fn urls() {
    fuzz(1000, async |rng| {
        // Users often forget to escape the special characters of a password.
        let parts = format!("{SECRET} {SECRET} 42 / ? # @ : , % & = fl.");
        let password: String = (0..rng.usize(1..6)).map(|_| word(rng, &parts)).collect();
        let escaped = utf8_percent_encode(&password, NON_ALPHANUMERIC).to_string();
        let password = if rng.bool() { &password } else { &escaped };
        let (schemes, address) = *pick(rng, SERVERS);
        let (mut scheme, mut address) = (word(rng, schemes).to_owned(), address.to_owned());
        let mut options: Vec<_> = (0..rng.u8(..3)).map(|_| word(rng, OPTIONS).to_owned()).collect();
        // A lazy client checks the URL, but doesn't look up or contact a random host.
        let mut is_lazy = true;
        match rng.u8(..8) {
            0 => scheme = mutate::text(rng, &scheme),
            1 | 2 => address = mutate::text(rng, &address),
            3 => options.push(format!("{}={escaped}", word(rng, PASSWORD_OPTIONS))),
            4 | 5 => options.iter_mut().for_each(|option| *option = mutate::text(rng, option)),
            _ => is_lazy = rng.u8(..4) > 0,
        }
        let url = format!("{scheme}://localhost:{password}@{address}?{}", options.join("&"));
        let mut options = ClientOptions::new().lazy(is_lazy);
        if !is_lazy {
            options = options.connect_timeout(ms(10));
        }
        call(Client::connect_with(url.trim_end_matches('?'), options)).await;
    })
    .await;
}

#[tokio::test]
#[ignore = "needs a server: make test-core"]
async fn g1_blanks_around_a_url_move_no_lock_on_redis_mongodb_or_zookeeper() {
    let blanks = [' ', '\t', '\r', '\n', '\u{85}', '\u{a0}', '\u{200b}', '\u{3000}', '\u{feff}'];
    let fixtures = [
        (Fixture::memory(), "?fl.lazy=false"),
        (Fixture::file(), "a%20 ?fl.lazy=true"),
        (Fixture::redis(), "2 ?db=3 ?fl.prefix= ?fl.prefix=a: 1?fl.prefix=%20a%0A ?fl.replicas=0"),
        (Fixture::quorum(), "2 ?fl.prefix=a: ?fl.longest_ttl_ms=30000"),
        (Fixture::mongodb(), "%20 &appName=a &fl.lazy=true"),
        (Fixture::zookeeper(), "%20 /a &fl.node_layout=kazoo"),
    ];
    fuzz(60, async |rng| {
        let (fixture, ends) = pick(rng, &fixtures);
        let clean = format!("{}{}", fixture.url, if rng.bool() { word(rng, ends) } else { "" });
        let [before, after]: [String; 2] =
            [0, 1].map(|least| (0..rng.u8(least..4)).map(|_| *pick(rng, &blanks)).collect());
        let typed = format!("{before}{clean}{after}");
        let holder = Client::connect_with(&clean, long_timeouts()).await.unwrap();
        let lease = holder.lock("a").unwrap().acquire().await.unwrap();
        let other = Client::connect_with(&typed, long_timeouts()).await.unwrap();
        assert_eq!(other.inspect("a").await.unwrap().owner, Some(lease.owner()), "{typed:?}");
        lease.release().await.unwrap();
    })
    .await;
}

/// Two names are the same lock only if they are equal, and every backend returns them unchanged.
#[tokio::test]
#[ignore = "needs a server: make test-core"]
async fn names_in_memory_files_redis_mongodb_and_zookeeper() {
    let fixtures =
        [Fixture::memory, Fixture::file, Fixture::redis, Fixture::mongodb, Fixture::zookeeper];
    let fixtures = fixtures.map(|create| create());
    let clients = futures_util::future::join_all(fixtures.iter().map(Fixture::client)).await;
    fuzz(20, async |rng| {
        let client = pick(rng, &clients);
        let mut name = word(rng, "a product/123 {a}:b .. %2F").to_owned();
        let mut held = std::collections::BTreeMap::new();
        for _ in 0..3 {
            name = mutate::text(rng, &name);
            let options = LockOptions::new().metadata(mutate::text(rng, "host=a pid=1"));
            match client.lock_with(&name, options) {
                Ok(lock) => {
                    let lease = unless_taken(lock.try_acquire().await).unwrap();
                    assert_eq!(lease.is_none(), held.contains_key(&name), "{name:?}");
                    held.extend(lease.map(|lease| (name.clone(), lease)));
                }
                Err(error) => assert_eq!(error.kind(), ErrorKind::InvalidArgument),
            }
        }
        let listed = client.list().await.unwrap();
        for (name, lease) in held {
            let owner = listed.iter().find(|info| info.name == name).map(|info| &info.owner);
            assert_eq!(owner, Some(&Some(lease.owner())), "{name:?}");
            lease.release().await.unwrap();
        }
    })
    .await;
}

#[tokio::test]
async fn detached_leases() {
    let client = Fixture::memory().client().await;
    fuzz(500, async |rng| {
        let name = mutate::text(rng, "product/123");
        let options = LockOptions::new().group(mutate::text(rng, "jobs"));
        let Ok(lock) = client.lock_with(&name, options) else { return };
        let detached = lock.acquire().await.unwrap().detach().await.unwrap();
        let damaged = mutate::text(rng, &detached);
        if damaged != detached {
            let error = client.resume(&damaged).await.unwrap_err();
            assert_eq!(error.kind(), ErrorKind::InvalidArgument, "{damaged:?}");
        }
        let lease = client.resume(&detached).await.unwrap();
        assert_eq!(lease.name(), name);
        lease.release().await.unwrap();
    })
    .await;
}
