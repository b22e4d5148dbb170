//! G10: each option and each variable is applied or rejected, on each backend.

use std::collections::HashMap;
use std::net::TcpListener;

use fencelock::option_table::{CLIENT, LOCK, ONLY_TUNES};
use fencelock::{Client, ClientOptions, ErrorKind, LockOptions, Result};

use crate::common::{
    Fixture, expect_soon, is_taken, long_timeouts, ms, on_each_backend, unless_taken, wait_until,
};

on_each_backend!(
    g10_each_option_of_a_client_is_applied_or_rejected,
    g10_each_option_of_a_lock_is_applied_or_rejected,
    g10_the_variables_move_the_locks_like_their_options,
);

fn only_tunes(option: &str, fixture: &Fixture) -> bool {
    let is_scheme = |scheme: &&str| fixture.url.starts_with(scheme);
    ONLY_TUNES.iter().any(|(name, schemes)| *name == option && schemes.iter().any(is_scheme))
}

async fn g10_each_option_of_a_client_is_applied_or_rejected(fixture: Fixture) {
    let _held = fixture.client().await.lock("held/1").unwrap().acquire().await.unwrap();
    let mut ignored = Vec::new();
    for (option, _) in CLIENT.kinds().filter(|row| !only_tunes(row.0, &fixture)) {
        if !expect_soon(option, client_option_matters(&fixture, option)).await {
            ignored.push(option);
        }
    }
    assert!(ignored.is_empty(), "silently ignored: {ignored:?}");
}

/// Returns false if the option changes nothing. Without it, a client finds `held/1` taken.
async fn client_option_matters(fixture: &Fixture, option: &str) -> bool {
    let value = match option {
        "connect_timeout" | "request_timeout" | "lazy" => {
            return matters_on_a_silent_server(&fixture.url, option).await;
        }
        "replicas" => {
            let options = long_timeouts().replicas(100).request_timeout(ms(500));
            return try_lock(&fixture.url, options, "free").await.is_err();
        }
        "restart_grace" => {
            let connect =
                |grace| Client::connect_with(&fixture.url, long_timeouts().restart_grace(grace));
            return connect(ms(1_000)).await.is_err() || {
                let guarantees = connect(ms(0)).await.unwrap().guarantees().await.unwrap();
                guarantees.iter().any(|it| it.text.contains("restart_grace is 0"))
            };
        }
        "longest_ttl" => "3000",
        "prefix" => "other:",
        "collection" => "contract.other",
        "root" => "/other",
        "node_layout" => "kazoo",
        _ => "unknown",
    };
    let name = if option == "longest_ttl" { "longest_ttl_ms" } else { option };
    let options = long_timeouts().set(name, value).unwrap();
    !matches!(try_lock(&fixture.url, options, "held/1").await, Ok(false))
}

/// Returns true once a call ends that would wait for an hour without the option.
async fn matters_on_a_silent_server(url: &str, option: &str) -> bool {
    let listeners = [(); 3].map(|()| TcpListener::bind("127.0.0.1:0").unwrap());
    let hosts = listeners.each_ref().map(|it| it.local_addr().unwrap().to_string());
    let url = match url.split(':').next().unwrap() {
        "memory" | "file" => return false,
        "redis-quorum" => format!("redis-quorum://{}/", hosts.join(",")),
        scheme => format!("{scheme}://{}/", hosts[0]),
    };
    let hour = ms(3_600_000);
    let patient = ClientOptions::new().connect_timeout(hour).request_timeout(hour);
    let connect = |options| Client::connect_with(&url, options);
    match option {
        "lazy" => connect(patient.lazy(true)).await.is_ok(),
        "connect_timeout" => connect(patient.connect_timeout(ms(50))).await.is_err(),
        _ => {
            let client = connect(patient.lazy(true).request_timeout(ms(50))).await.unwrap();
            client.inspect("a").await.is_err()
        }
    }
}

/// Returns whether a new client gets the lock.
async fn try_lock(url: &str, options: ClientOptions, name: &str) -> Result<bool> {
    let client = Client::connect_with(url, options).await?;
    let lease = unless_taken(client.lock(name)?.try_acquire().await);
    client.force_close().await;
    Ok(lease?.is_some())
}

async fn g10_each_option_of_a_lock_is_applied_or_rejected(fixture: Fixture) {
    let client = fixture.client().await;
    for (option, _) in LOCK.kinds().filter(|row| !only_tunes(row.0, &fixture)) {
        match expect_soon(option, lock_option_matters(&client, option)).await {
            Ok(matters) => assert!(matters, "{option} is silently ignored"),
            Err(error) => assert_eq!(error.kind(), ErrorKind::Unsupported, "{option}: {error}"),
        }
    }
}

async fn lock_option_matters(client: &Client, option: &str) -> Result<bool> {
    let new = LockOptions::new();
    let options = match option {
        "timeout" => new.timeout(ms(1)),
        "ttl" => new.ttl(ms(20_000)),
        "renew" => new.ttl(ms(4_000)).renew(false),
        "max_hold" => new.max_hold(ms(100)),
        "min_hold" => new.min_hold(ms(30_000)),
        "limit" => new.limit(2),
        "shared" => new.shared(),
        "fair" => new.fair(true),
        "metadata" => new.metadata("given"),
        "group" => new.group("given"),
        _ => panic!("add the option {option} to this test"),
    };
    let lock = client.lock_with(option, options)?;
    let lease = lock.acquire_timeout(ms(50_000)).await?;
    Ok(match option {
        "timeout" => is_taken(lock.acquire().await),
        "ttl" => lease.remaining() <= ms(20_000),
        "renew" | "max_hold" => {
            wait_until("the lease's end", || async { !lease.is_held() }).await;
            true
        }
        "min_hold" => {
            lease.release().await?;
            is_taken(lock.try_acquire().await)
        }
        "limit" | "shared" => !is_taken(lock.try_acquire().await),
        // In a turn, the server would still show the first caller's token.
        "fair" => {
            let (next, released) = tokio::join!(lock.acquire(), lease.release());
            let next = released.and(next)?;
            client.inspect(option).await?.holders[0].token == Some(next.token())
        }
        "metadata" => client.inspect(option).await?.holders[0].metadata.as_deref() == Some("given"),
        _ => client.stats().iter().any(|stats| stats.group == "given"),
    })
}

fn with_variable(name: &str, value: &str) -> ClientOptions {
    long_timeouts().variables(HashMap::from([(name.to_owned(), value.to_owned())]))
}

async fn g10_the_variables_move_the_locks_like_their_options(fixture: Fixture) {
    let (url, name) = (fixture.url.split("fl.").next().unwrap(), std::process::id().to_string());
    let url = url.trim_end_matches(['?', '&']);
    for (variable, option, value) in [
        ("FENCELOCK_PREFIX", "prefix", "shop:"),
        ("FENCELOCK_PREFIX", "prefix", ""),
        ("FENCELOCK_COLLECTION", "collection", "contract.variable"),
    ] {
        let by_option =
            Client::connect_with(url, long_timeouts().set(option, value).unwrap()).await;
        let by_variable = try_lock(url, with_variable(variable, value), &name);
        match by_option {
            Ok(client) => {
                let lease = client.lock(&name).unwrap().acquire().await.unwrap();
                assert!(!by_variable.await.unwrap(), "{variable}={value}");
                lease.release().await.unwrap();
            }
            Err(_) if url.starts_with("memory:") => assert!(by_variable.await.unwrap()),
            Err(error) => {
                let expected = format!("{error} (from the variable {variable})");
                assert_eq!(by_variable.await.unwrap_err().to_string(), expected);
            }
        }
    }
}

#[cfg(all(feature = "redis", feature = "mongodb"))]
#[tokio::test]
async fn g10_code_overrides_a_variable_and_the_url_must_agree_with_it() {
    let prefix = |value| with_variable("FENCELOCK_PREFIX", value);
    let collection = |value| with_variable("FENCELOCK_COLLECTION", value);
    let (redis, mongodb) = ("redis://127.0.0.1:1/?", "mongodb://127.0.0.1:1/?");
    for (server, query, options, expected) in [
        (redis, "fl.prefix=a", prefix("a"), "with the prefix \"a\""),
        (redis, "fl.prefix=%20", prefix(" "), "with the prefix \" \""),
        (redis, "fl.prefix=a", prefix("\"b\"").prefix("c"), "with the prefix \"c\""),
        (redis, "fl.prefix=a", prefix("b"), "FENCELOCK_PREFIX differs from the URL's fl.prefix"),
        (redis, "fl.prefix=a", prefix(""), "FENCELOCK_PREFIX differs"),
        (redis, "db=0", prefix("a:\r"), "(from the variable FENCELOCK_PREFIX)"),
        (redis, "db=0", prefix("${STAGE}:"), "has a placeholder"),
        (redis, "fl.prefix=${STAGE}:", collection(""), "has a placeholder"),
        (redis, "db=0", collection(" "), "with the prefix \"fencelock:\""),
        (mongodb, "fl.collection=a.b", collection(""), "in the collection \"a.b\""),
        (mongodb, "fl.collection=a.b", collection("a.c"), "FENCELOCK_COLLECTION differs"),
    ] {
        let client = Client::connect_with(&format!("{server}{query}"), options.lazy(true)).await;
        let outcome = client.map_or_else(|error| error.to_string(), |client| client.location());
        assert!(outcome.contains(expected), "{query}: {outcome}");
    }
}
