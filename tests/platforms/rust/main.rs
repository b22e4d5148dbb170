//! The Rust program of the platform tests.
//!
//! usage: rust-program cases < CASES     prints the outcome of each case
//!        rust-program exit URL NAME     drops a lease in a thread that ends, and then in `main`

#![allow(clippy::unwrap_used, reason = "a panic fails the test")]

#[path = "../../../core/tests/conformance/cases.rs"]
#[allow(dead_code, reason = "the cases come from the input")]
mod cases;
#[path = "../../../core/tests/conformance/lock_info.rs"]
mod lock_info;
#[path = "../../../core/tests/conformance/runner.rs"]
mod runner;
#[path = "../../../core/tests/conformance/values.rs"]
mod values;

use futures_util::{StreamExt, stream};
use serde_json::{Value, from_value, json};

/// The part of core's module that its runner needs. The input has the namespaces.
mod backends {
    #[derive(Default)]
    pub(crate) struct Namespace {
        pub(crate) url: String,
        pub(crate) server: Option<(String, String)>,
    }

    pub(crate) fn with_query(url: &str, query: &str) -> String {
        format!("{url}{}{query}", if url.contains('?') { '&' } else { '?' })
    }
}

fn main() {
    match &std::env::args().collect::<Vec<_>>()[1..] {
        #[cfg(not(target_family = "wasm"))]
        [command, url, name] if command == "exit" => drop_leases(url, name),
        _ => {
            let cases: Vec<Value> = serde_json::from_reader(std::io::stdin().lock()).unwrap();
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
            runtime.unwrap().block_on(async {
                // The first Redis URL fills a table. Under qemu, that would stall other cases for seconds.
                fencelock::Client::connect("redis://127.0.0.1/no-database").await.unwrap_err();
                stream::iter(cases).for_each_concurrent(4, run).await;
            });
        }
    }
}

async fn run(mut case: Value) {
    let (url, server) = (from_value(case["url"].take()), from_value(case["server"].take()));
    let namespace = backends::Namespace { url: url.unwrap(), server: server.unwrap() };
    let steps: Vec<_> = from_value(case["steps"].take()).unwrap();
    let error = Box::pin(runner::run(namespace, &steps)).await.err();
    println!("{}", json!({ "name": case["name"], "error": error }));
}

#[cfg(not(target_family = "wasm"))]
fn drop_leases(url: &str, name: &str) {
    let lock = fencelock::blocking::Client::connect(url).unwrap().lock(name).unwrap();
    let in_thread = lock.clone();
    std::thread::spawn(move || drop(in_thread.acquire().unwrap())).join().unwrap();
    let lease = lock.try_acquire().expect("the thread's end has released its lease");
    println!("{}", lease.token());
    // The client stays open, so only the exit waits for this release.
    std::mem::forget(lock);
}
