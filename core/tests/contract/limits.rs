//! G10: each input has the limit that api.md states, and a larger one fails quickly and briefly.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::Stdio;

use fencelock::{Client, ClientOptions, Error, ErrorKind, LockOptions, Result};
use rustix::fs::{CWD, Mode, mkfifoat};
use rustix::process::{Resource, Rlimit, setrlimit};

use crate::common::{Fixture, expect_soon};

const PAGE: &str = include_str!("../../docs/api.md");
const MAX_ERROR_CHARS: usize = 3000;
const HUGE: usize = 64 << 20;
/// No server listens here, and lazy clients never ask.
const REDIS: &str = "redis://127.0.0.1:1/";

/// Runs the calling test again in a process with 512 MiB of memory and 20 s of processor time.
/// Returns true in that process.
async fn is_capped() -> bool {
    const VARIABLE: &str = "FENCELOCK_TEST_CAPPED";
    if std::env::var_os(VARIABLE).is_some() {
        for (resource, cap) in
            [(Resource::Data, 512 << 20), (Resource::Cpu, 20), (Resource::Core, 0)]
        {
            setrlimit(resource, Rlimit { current: Some(cap), maximum: Some(cap) }).unwrap();
        }
        return true;
    }
    let mut child = tokio::process::Command::new(std::env::current_exe().unwrap());
    child.args(["--exact", std::thread::current().name().unwrap()]).env(VARIABLE, "yes");
    let output =
        expect_soon("the refusals", child.stdin(Stdio::null()).kill_on_drop(true).output());
    let output = output.await.unwrap();
    let text = String::from_utf8_lossy(&output.stdout) + String::from_utf8_lossy(&output.stderr);
    assert!(text.contains("1 passed"), "{}: {text:.2000}", output.status);
    false
}

#[track_caller]
fn assert_short(error: &Error) {
    let length = error.to_string().len();
    assert!(length <= MAX_ERROR_CHARS, "{length} bytes: {:.200}", error.to_string());
}

#[track_caller]
fn assert_refused(result: Result<()>, words: &str) {
    let Err(error) = result else { panic!("expected an error with {words:?}") };
    assert_short(&error);
    assert_eq!(error.kind(), ErrorKind::InvalidArgument, "{error}");
    assert!(error.to_string().contains(words), "{error}");
}

async fn connect(url: &str, options: ClientOptions) -> Result<()> {
    Client::connect_with(url, options.lazy(true)).await.map(drop)
}

/// Returns `start`, followed by as many letters as make `size` bytes.
fn text(start: &str, size: usize) -> String {
    start.to_owned() + &"x".repeat(size - start.len())
}

/// Passes an input of this size in each way that it can arrive. `input` is a row of the table.
async fn pass(input: &str, size: usize) -> Vec<Result<()>> {
    let client = Client::connect("memory:").await.unwrap();
    let plain = async |url: String| connect(&url, ClientOptions::new()).await;
    let both = async |url: &str, option: &str, start: &str| {
        let value = text(start, size);
        let in_code = connect(url, ClientOptions::new().set(option, &value).unwrap()).await;
        let separator = if url.contains('?') { '&' } else { '?' };
        [in_code, plain(format!("{url}{separator}fl.{option}={value}")).await]
    };
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("password");
    let from_file = async |content: String| {
        std::fs::write(&file, content).unwrap();
        connect(REDIS, ClientOptions::new().password_file(&file)).await
    };
    let mut results = Vec::new();
    match input {
        "A lock's name" => results.push(client.lock(&text("", size)).map(drop)),
        "The names of one `lock_all`, with repeats" => {
            results.push(client.lock_all(std::iter::repeat_n("a", size)).map(drop));
        }
        "`metadata`, `group`" => {
            for set in [LockOptions::metadata, LockOptions::group] {
                results
                    .push(client.lock_with("a", set(LockOptions::new(), text("", size))).map(drop));
            }
        }
        "A URL" => results.push(plain(text("memory:", size)).await),
        "The hosts of a URL" => {
            results.push(
                plain(format!("redis-cluster://{}", ["127.0.0.1:1"].repeat(size).join(","))).await,
            );
        }
        "One host with its port" => {
            results.push(plain(format!("redis://{}:1", text("", size - 2))).await)
        }
        "The options of a URL" => {
            results
                .push(plain(format!("memory:?{}", ["fl.lazy=true"].repeat(size).join("&"))).await);
        }
        "`prefix`, `collection`, `root`" => {
            results.extend(both(REDIS, "prefix", "").await);
            results.extend(both("mongodb://127.0.0.1:1/", "collection", "a.").await);
            results.extend(both("zookeeper://127.0.0.1:1/", "root", "/").await);
        }
        "A user name or a password" => {
            let url = "redis-sentinel://u:p@127.0.0.1:1/main?fl.sentinel_password=p";
            for option in ["username", "password", "sentinel_user", "sentinel_password"] {
                results.extend(both(url, option, "").await);
            }
            results.push(plain(format!("redis://{}:p@127.0.0.1:1", text("", size))).await);
            results.push(plain(format!("redis://:%40{}@127.0.0.1:1", text("", size - 1))).await);
            results.push(from_file(text("", size) + "\n").await);
        }
        "The path in `password_file` or `tls_…`" => {
            for option in ["password_file", "tls_ca", "tls_cert", "tls_key"] {
                results.extend(both("rediss://127.0.0.1:1/", option, "/").await);
            }
        }
        "A file with a password, certificates or a key" => {
            results.push(from_file("p".to_owned() + &"\n".repeat(size - 1)).await);
        }
        "The string of a detached lease" => {
            results.push(client.resume(&text("", size)).await.map(drop))
        }
        "A lock's file in `file:`" => {
            let (_fixture, client, path) = lock_file().await;
            File::create(path).unwrap().set_len(size as u64).unwrap();
            results.push(client.inspect("order/42").await.map(drop));
        }
        other => panic!("no test passes {other:?}"),
    }
    results
}

/// Returns a client of `file:`, and the path of the file of its lock `order/42`.
async fn lock_file() -> (Fixture, Client, PathBuf) {
    let fixture = Fixture::file();
    let client = fixture.client().await;
    let path = fixture.directory().join("12e4be1bb177a39c558de9551603d814");
    (fixture, client, path)
}

/// Returns the inputs of the table in api.md, each with its limit.
fn stated_limits() -> Vec<(&'static str, usize)> {
    let section = PAGE.split_once("\n## Limits\n").unwrap().1;
    let rows = section.lines().filter_map(|line| line.strip_prefix("| ")?.split_once(" | "));
    let limits = rows.skip(1).map(|(input, limit)| {
        let (number, unit) = limit.split_once(' ').unwrap();
        let shift = [("KiB", 10), ("MiB", 20)].into_iter().find(|(it, _)| unit.starts_with(it));
        (input, number.replace(',', "").parse::<usize>().unwrap() << shift.map_or(0, |it| it.1))
    });
    limits.collect()
}

#[tokio::test]
async fn g10_each_input_has_the_limit_that_the_page_states() {
    let limits = stated_limits();
    assert!(!limits.is_empty());
    let mut faults = Vec::new();
    for (input, limit) in limits {
        // At its limit, a made-up path or lease still fails, but for another reason.
        let names_limit = |result: &Result<()>| {
            result
                .as_ref()
                .is_err_and(|error| format!("{error:?}").contains(&format!("to {limit}")))
        };
        let is_made_up =
            input.contains("path") || input.contains("detached") || input.contains("`collection`");
        for result in pass(input, limit).await {
            if names_limit(&result) || result.is_err() && !is_made_up {
                faults.push(format!("{input}, at the limit: {:.200}", format!("{result:?}")));
            }
        }
        for result in pass(input, limit + 1).await {
            if !names_limit(&result) {
                faults.push(format!("{input}, above the limit: {:.200}", format!("{result:?}")));
            }
        }
    }
    assert!(faults.is_empty(), "{}", faults.join("\n"));
}

#[tokio::test]
async fn g10_a_huge_text_is_refused_within_a_cap_on_memory_and_time() {
    if !is_capped().await {
        return;
    }
    for url in ["redis://", "mongodb://u:", "zookeeper://h/", "file:///", "memory:?fl.", ""] {
        let result = connect(&text(url, HUGE), ClientOptions::new()).await;
        assert_refused(result, "the URL is too long");
    }
    for option in "prefix collection root username password sentinel_password tls_ca".split(' ') {
        let options = ClientOptions::new().set(option, &text("\n", HUGE)).unwrap();
        assert_refused(connect(REDIS, options).await, &format!("{option} is too long"));
    }
    let client = Client::connect("memory:").await.unwrap();
    assert_refused(client.resume(&text("fl1.", HUGE)).await.map(drop), "is too long");
}

#[tokio::test]
async fn g10_endless_names_are_refused_within_a_cap_on_memory_and_time() {
    if !is_capped().await {
        return;
    }
    let client = Client::connect("memory:").await.unwrap();
    let longest = (0_u64..).map(|number| text(&number.to_string(), 1024));
    assert_refused(client.lock_all(longest).map(drop), "too many names");
    assert_refused(client.lock_all(std::iter::repeat("a")).map(drop), "too many names");
}

#[tokio::test]
async fn g10_a_huge_file_a_device_and_a_pipe_are_refused_within_a_cap_on_memory_and_time() {
    if !is_capped().await {
        return;
    }
    let folder = tempfile::tempdir().unwrap();
    let (huge, pipe) = (folder.path().join("huge"), folder.path().join("pipe"));
    File::create(&huge).unwrap().set_len(8 << 30).unwrap();
    mkfifoat(CWD, &pipe, Mode::RWXU).unwrap();
    let files = [(&*huge, "too long"), (&pipe, "regular"), (Path::new("/dev/zero"), "regular")];
    for (file, words) in files {
        for url in [
            "redis://127.0.0.1:1/?fl.password_file=FILE",
            "rediss://127.0.0.1:1/?fl.tls_ca=FILE",
            "rediss://127.0.0.1:1/?fl.tls_cert=FILE&fl.tls_key=FILE",
            "mongodb://u@127.0.0.1:1/?fl.password_file=FILE",
            "mongodb://127.0.0.1:1/?tls=true&tlsCAFile=FILE",
            "mongodb://127.0.0.1:1/?tls=true&tlsCertificateKeyFile=FILE",
            "zookeeper://u@127.0.0.1:1/?fl.password_file=FILE",
            "zookeeper://127.0.0.1:1/?fl.tls_ca=FILE",
        ] {
            let url = url.replace("FILE", file.to_str().unwrap());
            assert_refused(Client::connect(&url).await.map(drop), words);
        }
    }
}

#[tokio::test]
async fn g10_a_huge_file_or_a_pipe_in_the_lock_directory_is_a_conflict() {
    if !is_capped().await {
        return;
    }
    for is_pipe in [false, true] {
        let (_fixture, client, path) = lock_file().await;
        if is_pipe {
            mkfifoat(CWD, &path, Mode::RWXU).unwrap();
        } else {
            File::create(&path).unwrap().set_len(8 << 30).unwrap();
        }
        let acquired = client.lock("order/42").unwrap().acquire().await;
        assert_eq!(acquired.unwrap_err().kind(), ErrorKind::Conflict);
        assert_eq!(client.inspect("order/42").await.unwrap_err().kind(), ErrorKind::Conflict);
        assert!(client.list().await.unwrap().is_empty() && path.exists());
    }
}

#[tokio::test]
async fn g10_a_long_error_keeps_its_start_and_its_advice() {
    let client = Client::connect("memory:").await.unwrap();
    let lock = client.lock(&"\u{1f}".repeat(1024)).unwrap();
    let _lease = lock.acquire().await.unwrap();
    let error = lock.acquire_timeout(crate::common::ms(1)).await.unwrap_err();
    assert_short(&error);
    let text = error.to_string();
    assert!(text.starts_with("lock \"") && text.contains("not acquired within 1 ms"), "{text}");
    for padding in 0..4 {
        let name = "x".repeat(padding) + &"🔒".repeat(5000);
        assert_refused(ClientOptions::new().set(&name, "").map(drop), "expected one of");
    }
}

#[tokio::test]
async fn g10_an_error_that_is_cut_shows_no_password() {
    let (password, long) = ("hunter2".repeat(1000), "x".repeat(20_000));
    for scheme in ["redis", "redis-cluster", "redis-sentinel", "mongodb", "zookeeper"] {
        for rest in [format!("?{long}=1"), format!("?fl.{long}=1"), format!("{long}/a/b?a")] {
            let url = format!("{scheme}://u:{password}@127.0.0.1:1/{rest}");
            // Some backends ignore a foreign option, or accept such a path.
            let Err(error) = connect(&url, ClientOptions::new()).await else { continue };
            assert_short(&error);
            assert!(!format!("{error:?}").contains("hunt"), "{error:?}");
        }
    }
}
