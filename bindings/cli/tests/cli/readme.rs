//! Runs the commands in the README, and checks their results.

use std::fs;
use std::num::NonZeroU64;
use std::path::Path;
use std::process::Command;

use crate::fixture::{Finished, Fixture, Running};

/// Runs the shell blocks of the section "Usage" as one script, which stops at the first failure.
/// The script gets a server and a lock name of its own.
fn run_usage() -> Finished {
    let fixture = Fixture::server("REDIS");
    let text = fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join("README.md")).unwrap();
    let (_, text) = text.split_once("\n## Usage\n").unwrap();
    let text = text.split("\n## ").next().unwrap();
    let blocks = text.split("```sh\n").skip(1).map(|block| block.split("```").next().unwrap());
    let script = blocks.collect::<String>();
    assert!(script.contains("redis://127.0.0.1/") && script.contains("nightly"), "{script}");
    let url = format!("'{}'", fixture.url);
    let script = script.replace("redis://127.0.0.1/", &url).replace("nightly", &fixture.name());

    let built = Path::new(env!("CARGO_BIN_EXE_fencelock")).parent().unwrap().display().to_string();
    let mut shell = Command::new("bash");
    shell
        .args(["-euc", &script])
        .current_dir(fixture.folder.path())
        .env("PATH", format!("{built}:{}", std::env::var("PATH").unwrap()))
        .env_remove("FENCELOCK_URL");
    Running::start(shell).end()
}

#[test]
#[ignore = "needs a server: make test-cli"]
fn usage_runs_as_written() {
    let finished = run_usage();
    assert_eq!(finished.code(), 0, "{finished:?}");
    assert_eq!(finished.output.matches("working\n").count(), 3, "{finished:?}");
    let token = finished.output.lines().find_map(|line| line.strip_prefix("working as number "));
    assert!(token.is_some_and(|token| token.parse::<NonZeroU64>().is_ok()), "{finished:?}");
    assert!(finished.output.contains("state     free"), "{finished:?}");
}
