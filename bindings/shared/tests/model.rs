//! Checks that every field of the core reaches the model, and from there `model.json`. Each
//! language's tests read that sample.

use std::fmt::Debug;

use fencelock::{ClientOptions, LockOptions};
use fencelock_shared::OpenClient;
use fencelock_shared::model::{Guarantee, LockInfo, Stats, ToModel};
use fencelock_shared::operation::{start, wait};
use serde::{Deserialize, Serialize};
use serde_json::Value;

#[derive(Deserialize, Serialize)]
struct Sample {
    lock: LockInfo,
    stats: Stats,
    guarantee: Guarantee,
}

#[test]
fn the_sample_has_every_field_of_the_model() {
    let json = include_str!("model.json");
    let sample: Sample = serde_json::from_str(json).unwrap();
    assert_eq!(serde_json::to_value(sample).unwrap(), json.parse::<Value>().unwrap());
}

#[test]
fn the_model_has_every_field_of_the_core() {
    let client = wait(OpenClient::connect(Some("memory:".into()), ClientOptions::new())).unwrap();
    let lock = client.lock(["a"], LockOptions::new()).unwrap();
    let _lease = wait(lock.try_acquire(None)).unwrap();
    let waiter = start(lock.acquire(None, None.into(), std::future::pending()), drop).unwrap();
    let inspect = || wait(client.inspect("a".into())).unwrap();
    while inspect().queue.is_empty() {
        std::thread::yield_now();
    }
    assert_has_all_fields(&inspect());
    assert_has_all_fields(&client.stats()[0]);
    assert_has_all_fields(&wait(client.guarantees()).unwrap()[0]);
    waiter.cancel();
}

/// Takes the field names from `Debug`, because the core's types are `non_exhaustive`.
fn assert_has_all_fields(value: &(impl Debug + ToModel)) {
    let (debug, json) = (format!("{value:#?}"), value.to_json());
    let names = debug.lines().filter_map(|line| Some(line.trim().split_once(": ")?.0));
    // In the model, a histogram is the list of its buckets.
    for name in names.filter(|name| !name.contains('"') && *name != "buckets") {
        let keys = [format!("\"{name}\":"), format!("\"{name}_ms\":")];
        assert!(keys.iter().any(|key| json.contains(key)), "{name} is missing in {json}");
    }
}
