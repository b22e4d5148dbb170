//! Runs the commands in the README, and checks their results.

use std::fs;
use std::path::Path;
use std::process::Command;

use crate::site::{Ended, Running, Site};

/// Runs the shell blocks of the section "Usage" as one script, which stops at the first failure. The
/// script gets a server and a lock name of its own.
fn run_usage() -> Ended {
    let site = Site::server("REDIS");
    let text = fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join("README.md")).unwrap();
    let (_, text) = text.split_once("\n## Usage\n").unwrap();
    let text = text.split("\n## ").next().unwrap();
    let blocks = text.split("```sh\n").skip(1).map(|block| block.split("```").next().unwrap());
    let script = blocks.collect::<String>();
    assert!(script.contains("redis://127.0.0.1/") && script.contains("nightly"), "{script}");
    let url = format!("'{}'", site.url);
    let script = script.replace("redis://127.0.0.1/", &url).replace("nightly", &site.name());

    let built = Path::new(env!("CARGO_BIN_EXE_fencelock")).parent().unwrap().display().to_string();
    let mut shell = Command::new("bash");
    shell
        .args(["-euc", &script])
        .current_dir(site.folder.path())
        .env("PATH", format!("{built}:{}", std::env::var("PATH").unwrap()))
        .env_remove("FENCELOCK_URL");
    Running::start(shell).end()
}

#[test]
fn usage_runs_as_written() {
    let ended = run_usage();
    assert_eq!(ended.code(), 0, "{ended:?}");
    assert_eq!(ended.output.matches("working\n").count(), 3, "{ended:?}");
    assert!(ended.output.contains("working as number 1"), "{ended:?}");
    assert!(ended.output.contains("state     free"), "{ended:?}");
    assert!(ended.output.contains("it was free"), "{ended:?}");
}
