//! Runs the cases of `tests/conformance`, one named test for each case and backend. The README in
//! that folder describes them.

// A test that can't continue has failed. The lint's own exception covers only #[test] functions.
#![allow(clippy::unwrap_used)]

mod backends;
mod cases;
mod lock_info;
mod runner;
mod values;

#[cfg(feature = "redis")]
use fencelock_testkit::redis::RedisServer;
use libtest_mimic::{Arguments, Completion, Trial};

use crate::backends::is_built_in;
use crate::cases::Case;

fn main() {
    let mut arguments = Arguments::from_args();
    // The tests mostly wait, so more tests than processors may run at once.
    arguments.test_threads.get_or_insert(8);
    let cases = cases::read().into_iter().filter(|case| {
        let urls = case.steps.iter().filter_map(|step| step.get("url")?.as_str());
        is_built_in(&case.backend) && urls.into_iter().all(is_built_in)
    });
    let cases: Vec<_> = cases.collect();
    #[cfg(feature = "redis")]
    let (cases, servers) = with_quorum(cases, &arguments);
    let trials = cases.into_iter().map(|case| trial(case, &arguments)).collect();
    let conclusion = libtest_mimic::run(&arguments, trials);
    #[cfg(feature = "redis")]
    drop(servers);
    conclusion.exit();
}

/// Adds the cases for a quorum of Redis servers: those that both Redis and ZooKeeper have.
///
/// A quorum has no readers, no semaphores, and no order between clients.
#[cfg(feature = "redis")]
fn with_quorum(mut cases: Vec<Case>, arguments: &Arguments) -> (Vec<Case>, Vec<RedisServer>) {
    let count = if arguments.ignored || arguments.include_ignored { 3 } else { 0 };
    let servers: Vec<_> = (0..count).map(|_| RedisServer::start()).collect();
    let hosts: Vec<_> = servers.iter().map(RedisServer::host).collect();
    let url = format!("redis-quorum://{}/?fl.longest_ttl_ms=86400000", hosts.join(","));
    let name_on = |case: &Case, backend| case.name.replace("[redis]", backend);
    let names: std::collections::HashSet<_> = cases.iter().map(|case| case.name.clone()).collect();
    let has_limit =
        |step: &cases::Object| ["limit", "shared"].iter().any(|k| step.contains_key(*k));
    let ordered = ["order.served_in_order[", "inspect.holder_and_queue["];
    let is_common = |case: &&Case| {
        let runs_on_zookeeper = names.contains(&name_on(case, "[zookeeper]"));
        case.backend == "redis"
            && !ordered.iter().any(|name| case.name.starts_with(name))
            && runs_on_zookeeper
            && !case.steps.iter().any(has_limit)
    };
    let common: Vec<_> = cases.iter().filter(is_common).cloned().collect();
    cases.extend(common.into_iter().map(|case| Case {
        name: name_on(&case, "[quorum_slow]"),
        backend: url.clone(),
        skip: case.skip,
        steps: case.steps.into_iter().map(retry_inspect).collect(),
    }));
    (cases, servers)
}

/// Makes an `inspect` step retry until it sees the expected state.
///
/// For a moment after a handover, some servers of a quorum still show the previous holder.
#[cfg(feature = "redis")]
fn retry_inspect(mut step: cases::Object) -> cases::Object {
    if step["do"] == "inspect" && step.contains_key("shows") {
        step.insert("do".into(), "wait_until".into());
    }
    step
}

fn trial(case: Case, arguments: &Arguments) -> Trial {
    if let Some(reason) = case.skip {
        // Rust can't express this case, so even `--include-ignored` skips it.
        return Trial::ignorable_test(case.name, || Ok(Completion::ignored_with(reason)));
    }
    let needs_server = !["memory", "file"].contains(&case.backend.as_str());
    let trial = Trial::test(case.name.clone(), move || run(&case).map_err(Into::into))
        .with_ignored_flag(needs_server);
    if arguments.is_ignored(&trial) {
        trial.with_kind("needs a server: make test-core")
    } else {
        trial
    }
}

fn run(case: &Case) -> Result<(), String> {
    // The cases assume that this variable isn't set.
    if std::env::var_os("FENCELOCK_URL").is_some() {
        return Err("FENCELOCK_URL is set; unset it for these tests".to_owned());
    }
    let namespace = backends::namespace(&case.backend)?;
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(2)
        .enable_all()
        .build()
        .map_err(|e| e.to_string())?;
    runtime.block_on(runner::run(namespace, &case.steps))
}
