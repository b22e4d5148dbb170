//! Damaged data on real servers and in lock files. On Redis, the scripts read that data first.

use std::fs;

use fastrand::Rng;
use futures_util::FutureExt;
use mongodb::bson::{Bson, DateTime, Document, doc};
use redis::{Commands, Connection};

use crate::common::{Fixture, shared_url, unless_taken, wait_until};
use crate::mutate::{self, pick};
use crate::{call, fuzz, lock_options, make_random_calls};

/// Gives a lock some holders and waiters, lets `damage` change its data, and then uses the lock.
async fn fuzz_stored(fixture: &Fixture, seeds: u64, mut damage: impl AsyncFnMut(&mut Rng, &str)) {
    fuzz(seeds, async |rng| {
        let client = fixture.client().await;
        let name = &format!("n{}", rng.u64(..));
        let exclusive = client.lock(name).unwrap();
        let (mut leases, mut waiters) = (Vec::new(), Vec::new());
        for _ in 0..rng.u8(1..4) {
            let Ok(lock) = client.lock_with(name, lock_options(rng).timeout(None)) else {
                continue;
            };
            match unless_taken(lock.try_acquire().await).unwrap() {
                Some(lease) => leases.push(lease),
                None => {
                    waiters.push(tokio::spawn(async move { lock.acquire().await }));
                    let queued = async || client.inspect(name).await.unwrap().queue.len();
                    wait_until("a queue entry", || async { queued().await == waiters.len() }).await;
                }
            }
        }
        if rng.bool() && waiters.is_empty() {
            for lease in leases.drain(..) {
                lease.release().await.unwrap();
            }
        }
        damage(rng, name).await;
        // The damage may have erased the older leases. New leases must still exclude each other,
        // and their tokens must rise.
        if let Some(first) = call(exclusive.try_acquire()).await {
            let second = call(exclusive.try_acquire()).await;
            assert!(second.is_none(), "{first:?} and {second:?} hold the lock");
            call(first.release()).await;
            let next = call(exclusive.try_acquire()).await;
            assert!(next.as_ref().is_none_or(|next| next.token() > first.token()), "{next:?}");
            leases.extend(next);
        }
        waiters.iter().for_each(|waiter| waiter.abort());
        make_random_calls(rng, &client, name, leases).await;
        // Other names still work. All lock files share the file with the last token.
        if fixture.url.starts_with("file:") {
            let _ = fs::remove_file(fixture.directory().join("token"));
        }
        let other = client.lock(&format!("{name}-other")).unwrap();
        let mut tokens = Vec::new();
        for _ in 0..2 {
            let lease = other.acquire().await.unwrap();
            tokens.push(lease.token());
            lease.release().await.unwrap();
        }
        assert!(tokens[0] < tokens[1], "the tokens of another name don't rise: {tokens:?}");
        client.close().now_or_never();
    })
    .await;
}

/// Changes one key of the lock: its text, one member or score, its type, or its existence.
fn damage_redis_key(rng: &mut Rng, redis: &mut Connection, name: &str) -> redis::RedisResult<()> {
    let mut keys: Vec<String> = redis.keys(format!("*{name}*"))?;
    keys.sort();
    let Some(key) = rng.choice(&keys) else { return Ok(()) };
    let members: Vec<(Vec<u8>, String)> = redis.zrange_withscores(key, 0, -1).unwrap_or_default();
    match (rng.u8(..8), rng.choice(members)) {
        (0, _) => redis.del(key),
        (1, _) => redis::pipe().del(key).rpush(key, "a").query(redis),
        (_, None) => {
            let value: Vec<u8> = redis.get(key).unwrap_or_default();
            redis.set_ex(key, mutate::bytes(rng, &value), 60)
        }
        (2, Some((member, _))) => redis.zrem(key, member),
        (3 | 4, Some((member, _))) => {
            redis.zadd(key, member, mutate::number(rng).replace("nan", "0"))
        }
        (_, Some((member, score))) => {
            let changed = mutate::bytes(rng, &member);
            redis::pipe().zrem(key, member).zadd(key, changed, score).query(redis)
        }
    }
}

async fn fuzz_redis(fixture: Fixture, seeds: u64) {
    let hosts = fixture.url.split('/').nth(2).unwrap().split(',');
    let connect = |host| redis::Client::open(format!("redis://{host}"))?.get_connection();
    let mut servers: Vec<_> = hosts.map(|host| connect(host).unwrap()).collect();
    // A script that loops forever blocks its server, so the case fails at the other name.
    fuzz_stored(&fixture, seeds, async |rng, name| {
        for _ in 0..rng.u8(1..3) {
            let same_damage = rng.fork();
            for server in &mut servers {
                let mut rng = if rng.u8(..4) > 0 { same_damage.clone() } else { rng.fork() };
                damage_redis_key(&mut rng, server, name).unwrap();
            }
        }
    })
    .await;
}

#[tokio::test]
#[ignore = "needs a server: make test-core"]
async fn redis_keys() {
    fuzz_redis(Fixture::redis(), 20).await;
}

#[tokio::test]
#[ignore = "needs a server: make test-core"]
async fn quorum_keys() {
    fuzz_redis(Fixture::quorum(), 5).await;
}

fn damage_bson(rng: &mut Rng, value: &mut Bson) {
    match value {
        Bson::Document(fields) if !fields.is_empty() && rng.u8(..20) > 0 => {
            let key = pick(rng, &fields.keys().collect::<Vec<_>>()).to_string();
            match rng.u8(..10) {
                0 => drop(fields.remove(&key)),
                1 => drop(fields.insert(format!("{key}0"), fields.get(&key).cloned())),
                _ => damage_bson(rng, fields.get_mut(&key).unwrap()),
            }
        }
        _ if rng.u8(..4) == 0 => {
            let array = vec![value.clone()].into();
            *value = pick(rng, &[Bson::Null, f64::NAN.into(), "$h".into(), array]).clone();
        }
        Bson::String(text) => *text = mutate::text(rng, text),
        Bson::DateTime(time) => *time = DateTime::from_millis(mutate::integer(rng)),
        Bson::Int32(number) => *number = mutate::integer(rng) as i32,
        _ => *value = mutate::integer(rng).into(),
    }
}

#[tokio::test]
#[ignore = "needs a server: make test-core"]
async fn mongodb_documents() {
    let fixture = Fixture::mongodb();
    let (database, collection) = fixture.url.rsplit('=').next().unwrap().split_once('.').unwrap();
    let driver = mongodb::Client::with_uri_str(
        fixture.url.split("fl.").next().unwrap().trim_end_matches(['?', '&']),
    )
    .await
    .unwrap();
    let locks = driver.database(database).collection::<Document>(collection);
    fuzz_stored(&fixture, 3, async |rng, name| {
        locks.delete_many(doc! { "_id": { "$ne": name } }).await.unwrap();
        let mut document = Bson::from(locks.find_one(doc! { "_id": name }).await.unwrap());
        (0..rng.u8(1..4)).for_each(|_| damage_bson(rng, &mut document));
        if let Bson::Document(mut document) = document {
            document.remove("_id");
            locks.replace_one(doc! { "_id": name }, document).await.unwrap();
        }
    })
    .await;
}

#[tokio::test]
#[ignore = "needs a server: make test-core"]
async fn zookeeper_nodes() {
    use zookeeper_client::{Acls, Client, CreateMode};
    let fixture = Fixture::zookeeper();
    let root = fixture.url.rsplit('=').next().unwrap();
    let hosts = shared_url("ZOOKEEPER").replace("zookeeper://", "");
    let driver = Client::connect(hosts.trim_end_matches('/')).await.unwrap();
    fuzz_stored(&fixture, 3, async |rng, name| {
        let mut nodes = driver.list_children(&format!("{root}/{name}")).await.unwrap_or_default();
        nodes.sort_by_key(|node| node[node.len() - 10..].to_owned());
        for node in nodes {
            let path = |node: &str| format!("{root}/{name}/{node}");
            let data = driver.get_data(&path(&node)).await.map_or(Vec::new(), |(data, _)| data);
            let data = mutate::bytes(rng, &data);
            let mode = CreateMode::Ephemeral.with_acls(Acls::anyone_all());
            // ZooKeeper rejects some of these names.
            let _ = driver.create(&path(&mutate::text(rng, &node)), &data, &mode).await;
            let _ = driver.set_data(&path(&node), &data, None).await;
        }
    })
    .await;
}

#[tokio::test]
async fn lock_files() {
    let fixture = Fixture::file();
    fuzz_stored(&fixture, 30, async |rng, name| {
        let paths = fs::read_dir(fixture.directory()).unwrap().map(|entry| entry.unwrap().path());
        for path in paths.filter(|path| path.is_file()) {
            let content = fs::read(&path).unwrap_or_default();
            if path.ends_with("token") {
                fs::write(path, mutate::bytes(&mut rng.clone(), b"1\n")).unwrap();
            } else if String::from_utf8_lossy(&content).contains(name) {
                fs::write(path, mutate::bytes(&mut rng.clone(), &content)).unwrap();
            }
        }
    })
    .await;
}
