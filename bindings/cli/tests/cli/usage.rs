//! URLs, descriptors, help, completions, the manual.

use std::process::Command;

use fencelock_testkit::redis::RedisServer;

use crate::fixture::{Finished, Fixture, Running};

fn plain(args: &[&str], url: Option<&str>) -> Finished {
    let mut command = Command::new(env!("CARGO_BIN_EXE_fencelock"));
    command.args(args).env_remove("FENCELOCK_URL");
    command.envs(url.map(|url| ("FENCELOCK_URL", url)));
    Running::start(command).end()
}

#[test]
fn without_a_url_each_command_fails_and_names_the_cure() {
    let commands =
        ["run a echo ran", "inspect a", "ls", "wait a", "break --yes a", "top --once", "doctor"];
    for command in commands {
        let finished = plain(&Vec::from_iter(command.split(' ')), None);
        assert_eq!((finished.code(), &*finished.output), (64, ""), "{finished:?}");
        assert!(finished.errors.contains("set --url or FENCELOCK_URL"), "{finished:?}");
    }
}

#[test]
fn an_error_marks_the_cut_in_a_name_that_is_too_long() {
    let finished = plain(&["inspect", &"a".repeat(5_000)], Some(&Fixture::file().url));
    assert!(finished.errors.contains("aaa\"…"), "{finished:?}");
}

#[test]
fn g10_an_error_about_a_huge_argument_is_short_and_shows_no_password() {
    let (huge, fixture) = ("x".repeat(100_000), Fixture::file());
    let secret = format!("redis://u:{}@127.0.0.1:1", "hunter2".repeat(10_000));
    for args in [
        ["run", "--ttl", &huge, "a"],
        ["ls", "a", &format!("{huge} {secret}")[..120_000], "a"],
        ["inspect", "--url", &secret, "a"],
        ["run", "-n", "a", &huge],
    ] {
        let finished = plain(&args, Some(&fixture.url));
        assert!(finished.code() != 0 && finished.errors.len() <= 3000, "{:.200}", finished.errors);
        assert!(!finished.errors.contains("hunt"), "{finished:?}");
    }
}

#[test]
fn postgres_is_another_name_of_postgresql() {
    let table = |database| plain(&["fence", database], None).output;
    assert_eq!(table("postgres"), table("postgresql"));
}

#[test]
fn the_option_wins_over_the_environment() {
    let (fixture, other, name) = (Fixture::file(), Fixture::file(), "a");
    let holder = fixture.hold(name, &[]);
    assert_eq!(plain(&["run", "-n", name, "true"], Some(&fixture.url)).code(), 1);
    let args = ["run", "--url", &other.url, "-n", name, "true"];
    assert_eq!(plain(&args, Some(&fixture.url)).code(), 0);
    assert_eq!(plain(&["--url", &fixture.url, "run", "-n", name, "true"], None).code(), 1);
    assert_eq!(holder.end().code(), 0);
}

#[test]
fn g10_invalid_arguments_are_rejected_before_any_io() {
    let nowhere = Some("redis://127.0.0.1:1/");
    for (args, url, code, why) in [
        (&["run", "--url", "", "a", "true"][..], None, 64, "--url is empty"),
        (&["run", "a", "true"], Some(""), 64, "FENCELOCK_URL is empty"),
        (&["run", "a", "true"], Some("memory:"), 64, "memory: only locks within"),
        (&["run", "a", "true"], Some("Memory:x"), 64, "memory: only locks within"),
        (&["run", "a", "true"], Some("\u{feff} memory:\n"), 64, "memory: only locks within"),
        (&["run", "a", "true"], Some(" \r\n"), 64, "FENCELOCK_URL is empty"),
        (&["run", "a", "true"], Some("gopher://x"), 78, "gopher"),
        (&["run", "a", "true"], Some("x"), 64, "scheme"),
        (&["break", "--yes", "a"], nowhere, 69, "cannot be reached"),
        (&["inspect", "a"], nowhere, 69, "cannot be reached"),
        (&["ls"], nowhere, 69, "cannot be reached"),
        (&["run", "a"], None, 64, "<CMD>"),
        (&["run"], None, 64, "<NAME>"),
        (&[], None, 64, "--help"),
        (&["frobnicate"], None, 64, "frobnicate"),
        (&["run", "--grace", "x", "a", "true"], None, 64, "--grace"),
        (&["man", "nosuch"], None, 64, "nosuch"),
        (&["run", "a", "--max-hld", "5m", "true"], nowhere, 64, "options go before NAME"),
        (&["run", "a", "-c", "echo ran"], nowhere, 64, "sh -c"),
        (&["redis://u:geheim@h/", "run"], None, 64, "(a URL)"),
    ] {
        plain(args, url).assert_failed(code, why);
    }
    let fixture = Fixture::file();
    for (args, why) in [
        (&["run", "", "true"][..], "empty"),
        (&["run", "~fl", "true"], "~fl"),
        (&["run", "--ttl", "50ms", "a", "true"], "100 ms to 24 h"),
        (&["run", "--ttl", "25h", "a", "true"], "100 ms to 24 h"),
        (&["run", "--max-hold", "99ms", "a", "true"], "at least 100 ms"),
        (&["run", "-w", "11000d", "a", "true"], "10 years"),
        (&["inspect", "~fl"], "~fl"),
        (&["wait", ""], "empty"),
    ] {
        fixture.run(args).assert_failed(64, why);
    }
}

#[test]
fn the_last_of_repeated_options_wins_as_with_flock() {
    let fixture = Fixture::file();
    let name = fixture.name();
    let holder = fixture.hold(&name, &[]);
    let args = ["run", "-n", "-n", "-w", "50", "-w", "0", "-E", "8", "-E", "9", &name, "true"];
    fixture.run(&args).assert_silent(9);
    assert_eq!(holder.end().code(), 0);
}

#[test]
fn a_name_may_begin_with_a_dash() {
    let fixture = Fixture::file();
    for args in [&["run", "--", "-n", "--", "true"][..], &["run", "--", "-n", "true"]] {
        fixture.run(args).assert_silent(0);
    }
}

#[test]
#[ignore = "needs a server: make test-cli"]
fn the_login_comes_from_the_environment() {
    let server = RedisServer::start();
    server.query::<()>(&["ACL", "SETUSER", "app", "on", ">p@ss/w%rd", "~*", "&*", "+@all"]);
    for (password, code) in [("p@ss/w%rd", 0), ("wrong", 77)] {
        let mut command = Command::new(env!("CARGO_BIN_EXE_fencelock"));
        command.args(["run", "--url", &server.url(), "a", "true"]);
        command.env("FENCELOCK_USERNAME", "app").env("FENCELOCK_PASSWORD", password);
        assert_eq!(Running::start(command).end().code(), code);
    }
}

#[test]
fn no_password_is_shown() {
    for url in [
        "redis://u:geheim@127.0.0.1:1/",
        "mongodb://u:geheim@127.0.0.1:1/?serverSelectionTimeoutMS=100",
        "x:geheim",
    ] {
        let finished = plain(&["ls"], Some(url));
        assert!(finished.code() != 0 && !finished.errors.contains("geheim"), "{finished:?}");
    }
}

#[test]
#[ignore = "slow: make test-cli"]
fn the_command_inherits_no_descriptor_of_fencelock_slow() {
    for fixture in [
        Fixture::file(),
        Fixture::server("REDIS"),
        Fixture::server("MONGODB"),
        Fixture::server("ZOOKEEPER"),
    ] {
        let list = "ls -l /proc/self/fd | sed 's/.*[0-9] -> //' | grep -v /proc/ | sort";
        let bare = {
            let mut command = Command::new("sh");
            command.args(["-c", list]);
            Running::start(command).end()
        };
        let ours = fixture.run(&["run", &fixture.name(), "--", "sh", "-c", list]);
        assert_eq!(ours.output.lines().count(), bare.output.lines().count(), "{ours:?} {bare:?}");
    }
}

#[test]
fn help_and_version_exit_with_0() {
    assert_eq!(
        plain(&["--version"], None).output,
        format!("fencelock {}\n", env!("CARGO_PKG_VERSION"))
    );
    for args in [&["--help"][..], &["-h"], &["help"], &["run", "--help"], &["help", "run"]] {
        let finished = plain(args, None);
        assert_eq!((finished.code(), &*finished.errors), (0, ""), "{args:?}");
        for code in ["64", "69", "77", "128 + n"] {
            assert!(finished.output.contains(&format!("\n  {code} ")), "{code} {args:?}");
        }
    }
    let run = plain(&["run", "--help"], None).output;
    for word in [
        "  75 ",
        "  76 ",
        "  126 ",
        "  127 ",
        "-n, --nonblock",
        "-w, --wait <SECS>",
        "FENCELOCK_URL",
        "password",
    ] {
        assert!(run.contains(word), "{word}: {run}");
    }
}

#[test]
fn the_table_of_the_fences_is_printed_for_each_database() {
    for database in ["postgresql", "mysql", "mariadb", "sqlite"] {
        let finished = plain(&["fence", database], None);
        assert_eq!(finished.code(), 0);
        assert!(
            finished.output.starts_with("CREATE TABLE fencelock_fence (\n"),
            "{}",
            finished.output
        );
        assert!(finished.output.ends_with(";\n"), "{}", finished.output);
    }
    let finished = plain(&["fence", "mongodb"], None);
    assert_eq!(finished.code(), 0);
    assert_eq!(finished.output, "db.createCollection(\"fencelock_fence\");\n");
    let finished = plain(&["fence", "oracle"], None);
    assert_eq!(finished.code(), 78);
    assert!(finished.errors.contains("postgresql, mysql"), "{}", finished.errors);
}

#[test]
fn there_are_completions_for_each_shell() {
    for shell in ["bash", "zsh", "fish", "elvish", "powershell"] {
        let finished = plain(&["completions", shell], None);
        assert!(finished.code() == 0 && finished.output.contains("inspect"), "{shell}");
    }
    let bash = "source <(\"$fencelock\" completions bash) && complete -p fencelock";
    let mut command = Command::new("bash");
    command.args(["-c", bash]).env("fencelock", env!("CARGO_BIN_EXE_fencelock"));
    let finished = Running::start(command).end();
    assert!(finished.code() == 0 && finished.output.contains("fencelock"), "{finished:?}");
}

#[test]
fn the_manual_has_a_page_for_each_command() {
    for command in [
        "",
        "run",
        "ls",
        "inspect",
        "break",
        "wait",
        "top",
        "doctor",
        "fence",
        "completions",
        "man",
    ] {
        let args: Vec<&str> =
            ["man", command].into_iter().filter(|word| !word.is_empty()).collect();
        let page = plain(&args, None).output;
        let title = ["fencelock", command].join("-").trim_end_matches('-').to_owned();
        assert!(page.contains(&format!(".TH {title} 1")), "{page}");
        for section in ["NAME", "SYNOPSIS", "DESCRIPTION", "EXIT STATUS", "ENVIRONMENT"] {
            assert!(
                page.contains(&format!(".SH \"{section}\""))
                    || page.contains(&format!(".SH {section}\n")),
                "{section}: {page}"
            );
        }
    }
}
