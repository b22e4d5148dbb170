//! ls, inspect, break and wait.

use serde_json::{Value, json};

use crate::fixture::{Fixture, on_each_backend, until};

fn listed(fixture: &Fixture, pattern: &str) -> Vec<Value> {
    let finished = fixture.run(&["ls", "--json", pattern]);
    assert_eq!(finished.code(), 0, "{finished:?}");
    serde_json::from_str(&finished.output).unwrap()
}

on_each_backend! {
    fn inspect_shows_the_holder_and_the_waiters(fixture) {
        let name = fixture.name();
        let free = json!({
            "name": name, "state": "free", "owner": null, "token": null, "held_ms": null,
            "ttl_left_ms": null, "metadata": null, "holders": [], "queue": [],
        });
        assert_eq!(fixture.inspect(&name), free);
        let holder = fixture.hold(&name, &[]);
        let waiting = fixture.start(&["run", &name, "true"]);
        fixture.wait_for_queue(&name, 1);
        let held = fixture.inspect(&name);
        assert_eq!((&held["name"], &held["state"]), (&json!(name), &json!("held")));
        assert_eq!(held["owner"].as_str().unwrap().len(), 32);
        assert!(held["token"].as_u64().unwrap() > 0);
        let who = |of: &Value| of["metadata"].as_str().unwrap().to_owned();
        assert!(who(&held).ends_with(&format!("pid={} lang=shell", holder.pid())), "{held}");
        let waiter = &held["queue"][0];
        assert!(who(waiter).ends_with(&format!("pid={} lang=shell", waiting.pid())), "{held}");
        assert!(waiter["owner"].as_str().unwrap().len() == 32 && waiter["waiting_ms"].is_u64());
        let mut fields: Vec<&String> = held.as_object().unwrap().keys().collect();
        let mut known: Vec<&String> = free.as_object().unwrap().keys().collect();
        fields.sort();
        known.sort();
        assert_eq!(fields, known);

        let text = fixture.run(&["inspect", &name]).output;
        let rows: Vec<&str> = text.lines().map(|line| line.split("  ").next().unwrap()).collect();
        assert_eq!((rows[0], rows[1]), ("name", "state"), "{text}");
        assert!(text.contains("state     held\n") && text.contains("\nqueue     1\n"), "{text}");
        assert!(text.contains(", waiting for "), "{text}");
        assert_eq!(holder.end().code(), 0);
        waiting.end().assert_silent(0);
        assert_eq!(fixture.inspect(&name), free);
    }

    fn ls_shows_the_locks_that_match_the_pattern(fixture) {
        let name = fixture.name();
        let names = [format!("{name}/a"), format!("{name}/b/c"), format!("{name}[x]")];
        let holders: Vec<_> = names.iter().map(|name| fixture.hold(name, &[])).collect();
        for (pattern, expected) in [
            (format!("{name}*"), vec![0, 1, 2]),
            (format!("{name}***"), vec![0, 1, 2]),
            (format!("{name}/*"), vec![0, 1]),
            (format!("{name}/?"), vec![0]),
            (format!("{name}/[!a]*"), vec![1]),
            (format!("{name}[[]x]"), vec![2]),
            (format!("{name}/A"), vec![]),
            (name.clone(), vec![]),
        ] {
            let mut found: Vec<_> =
                listed(fixture, &pattern).iter().map(|lock| lock["name"].clone()).collect();
            found.sort_by_key(ToString::to_string);
            let mut expected: Vec<_> = expected.iter().map(|&i: &usize| json!(names[i])).collect();
            expected.sort_by_key(ToString::to_string);
            assert_eq!(found, expected, "{pattern}");
        }
        let shown = listed(fixture, &names[0]);
        assert_eq!(shown[0]["state"], "held");
        assert_eq!(shown[0]["owner"], fixture.inspect(&names[0])["owner"]);
        let table = fixture.run(&["ls", &format!("{name}*")]).output;
        assert!(table.starts_with("NAME ") && table.lines().count() == 4, "{table}");
        let all: Vec<Value> =
            serde_json::from_str(&fixture.run(&["ls", "--json"]).output).unwrap();
        assert!(names.iter().all(|name| all.iter().any(|lock| lock["name"] == **name)));
        holders.into_iter().for_each(|holder| drop(holder.end()));
        fixture.run(&["ls", &format!("{name}*")]).assert_silent(0);
    }

    fn ls_and_top_show_the_oldest_lock_first_with_its_age(fixture) {
        let name = fixture.name();
        let names = ["c", "a", "d", "b"].map(|end| format!("{name}/{end}"));
        let holders = names.each_ref().map(|name| {
            let holder = fixture.hold(name, &[]);
            until(|| fixture.inspect(name)["held_ms"].as_u64().unwrap() >= 200);
            holder
        });
        let is_bound = fixture.url.starts_with("zookeeper:");
        for command in [&["ls"][..], &["top", "--once"]] {
            // A backend may read its locks at different moments, so a stall can change the order.
            until(|| {
                let table = fixture.run(command).output;
                let rows = Vec::from_iter(table.lines().filter(|row| row.starts_with(&name)));
                assert!(rows.iter().all(|row| row.contains(" at most ") == is_bound), "{table}");
                rows.iter().map(|row| row.split(' ').next().unwrap()).eq(&names)
            });
        }
        let text = fixture.run(&["inspect", &names[0]]).output;
        assert_eq!(text.contains("\nheld      at most "), is_bound, "{text}");
        holders.into_iter().for_each(|holder| drop(holder.end()));
    }

    fn break_ends_a_lease_only_after_confirmation(fixture) {
        let name = fixture.name();
        fixture.run(&["break", "--yes", &name]).assert_failed(1, "is free");
        let holder = fixture.hold(&name, &[]);
        let owner = fixture.inspect(&name)["owner"].clone();
        fixture.run(&["break", &name]).assert_failed(64, "run this on a terminal, because --yes");
        assert_eq!(fixture.inspect(&name)["owner"], owner);
        let broken = fixture.run(&["break", "-y", "--json", &name]);
        assert_eq!(broken.code(), 0, "{broken:?}");
        let broken: Value = serde_json::from_str(&broken.output).unwrap();
        assert_eq!((&broken["broken"], &broken["owner"]), (&json!(true), &owner));
        fixture.run(&["run", "-w", "50", &name, "true"]).assert_silent(0);
        drop(holder);
    }

    fn break_with_a_token_ends_only_that_lease(fixture) {
        let name = fixture.name();
        let stuck = fixture.hold(&name, &[]);
        let token = fixture.inspect(&name)["token"].to_string();
        for bad in ["", " ", "0", "-1", "1.5", "null", "18446744073709551616"] {
            let option = format!("--token={bad}");
            fixture.run(&["break", "--yes", &option, &name]).assert_failed(64, "whole number");
        }
        fixture.run(&["break", &name, "--token", &token]).assert_silent(0);
        let successor = fixture.hold(&name, &[]);
        let owner = fixture.inspect(&name)["owner"].clone();
        let late = fixture.run(&["break", "--yes", &name, "--token", &token]);
        late.assert_failed(1, &format!("has no lease with token {token}; nothing was broken"));
        assert_eq!(fixture.inspect(&name)["owner"], owner);
        drop((stuck, successor));
    }

    #[ignore = "slow: make test-cli"]
    fn wait_returns_when_all_earlier_waiters_are_done_slow(fixture) {
        let name = fixture.name();
        fixture.run(&["wait", &name]).assert_silent(0);
        let holder = fixture.hold(&name, &[]);
        fixture.run(&["wait", "-n", &name]).assert_silent(1);
        fixture.run(&["wait", "-w", "0.2", "-E", "9", &name]).assert_silent(9);
        let late = fixture.run(&["wait", "-w", "0.2", "--json", &name]);
        let waited: Value = serde_json::from_str(&late.output).unwrap();
        assert_eq!((late.code(), &waited["state"]), (1, &json!("held")));
        assert!(waited["waited_ms"].as_u64().unwrap() >= 200);

        let before = fixture.start(&["run", &name, "true"]);
        fixture.wait_for_queue(&name, 1);
        let waiting = fixture.start(&["wait", "--json", &name]);
        fixture.wait_for_queue(&name, 2);
        assert_eq!(holder.end().code(), 0);
        before.end().assert_silent(0);
        let finished = waiting.end();
        let waited: Value = serde_json::from_str(&finished.output).unwrap();
        assert_eq!(waited["state"], "free", "{finished:?}");
        // The command doesn't keep the lock that it waited for.
        fixture.run(&["run", "-n", &name, "true"]).assert_silent(0);
    }
}

#[test]
fn control_characters_in_a_name_are_escaped() {
    let fixture = Fixture::file();
    let name = "a\x1b[2J\nb";
    let holder = fixture.hold(name, &[]);
    for args in [&["ls"][..], &["inspect", name]] {
        let finished = fixture.run(args);
        assert!(
            !finished.output.contains('\x1b') && finished.output.contains("\\u{1b}[2J\\nb"),
            "{finished:?}"
        );
    }
    assert_eq!(fixture.inspect(name)["name"], name);
    assert_eq!(holder.end().code(), 0);
}

#[test]
fn an_invalid_pattern_is_rejected() {
    Fixture::file().run(&["ls", "a["]).assert_failed(64, "pattern");
}

#[test]
fn a_closed_output_pipe_is_not_an_error() {
    let fixture = Fixture::file();
    let bin = env!("CARGO_BIN_EXE_fencelock");
    let mut command = std::process::Command::new("bash");
    let script = format!("{bin} man run | true; echo ${{PIPESTATUS[0]}}");
    command.args(["-c", &script]).env("FENCELOCK_URL", &fixture.url);
    let finished = crate::fixture::Running::start(command).end();
    assert_eq!((&*finished.output, &*finished.errors), ("0\n", ""));
}

#[test]
fn top_shows_each_lock_with_its_waiters() {
    let fixture = Fixture::file();
    let client = fencelock::blocking::Client::connect(&fixture.url).unwrap();
    let leases = ["a", "b"].map(|name| client.lock(name).unwrap().acquire().unwrap());
    let lock = client.lock_with("a", fencelock::LockOptions::new().metadata("next")).unwrap();
    let waiter = std::thread::spawn(move || lock.acquire().map(drop));
    fixture.wait_for_queue("a", 1);
    let top = fixture.run(&["top", "--once"]).output;
    assert!(top.starts_with("NAME") && top.lines().count() == 3, "{top}");
    let top: Value =
        serde_json::from_str(&fixture.run(&["top", "--once", "--json"]).output).unwrap();
    assert_eq!(top[0]["queue"][0]["metadata"], "next", "{top}");
    drop(leases);
    waiter.join().unwrap().unwrap();
}
