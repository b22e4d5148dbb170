//! The start of a transaction: its checks, and its retries after a failure.

use std::collections::BTreeSet;

use super::super::Dialect::{Mariadb, Mongodb, Mysql, Postgresql, Sqlite};
use super::super::*;
use super::script::*;

const CHECKED: [Start; 2] = [Start::Unverified, Start::Joined];

#[test]
fn g11_each_name_is_fenced_in_order() {
    for (dialect, keys) in [
        (Postgresql, &[r#"{"x","y"}"#, "{50,50}"][..]),
        (Mysql, &["78", "50", "79", "50"]),
        (Sqlite, &["x", "50", "y", "50"]),
    ] {
        for start in STARTS {
            let mut script = Script::new(dialect);
            script.names = &["x", "y"];
            assert_eq!(script.write(start).unwrap(), Action::Done);
            let values = script.ran(UPSERT).into_iter().flat_map(Statement::values);
            let written: Vec<_> = values.filter(|value| keys.contains(&value.as_str())).collect();
            // MySQL first locks all rows if it has to check the snapshot.
            let passes = if dialect == Mysql && start != Start::Own { 2 } else { 1 };
            assert_eq!(written, keys.repeat(passes));
        }
    }
}

#[test]
fn a_full_batch_needs_the_round_trips_of_one_name() {
    for dialect in [Postgresql, Mysql, Mariadb, Sqlite] {
        for start in STARTS {
            let [one, all] = [1, batch_size(dialect)].map(|count| {
                let mut script = Script::for_lock(dialect, timeout(5_000));
                script.names = names(count);
                script.write(start).and_then(|_| script.verify(false)).unwrap();
                script.log.len()
            });
            assert_eq!(one, all, "{dialect:?} {start:?}");
        }
    }
}

#[test]
fn all_numbers_of_names_share_a_few_statement_texts() {
    for (dialect, expected) in [(Postgresql, 2), (Mysql, 7), (Sqlite, 7)] {
        let (mut script, all) = (Script::new(dialect), names(64));
        for count in 1..=all.len() {
            script.names = &all[..count];
            script.write(Start::Own).unwrap();
        }
        let texts: BTreeSet<_> = script.ran(UPSERT).into_iter().map(Statement::sql).collect();
        assert_eq!(texts.len(), expected, "{dialect:?}");
    }
}

#[test]
fn a_new_transaction_needs_one_round_trip_and_its_check_one_more() {
    let limited = Options { evict_stale: true, ..timeout(5_000) };
    for (dialect, options, round_trips) in [
        (Postgresql, Options { timeout: None, ..limited }, [1, 2, 3]),
        (Postgresql, limited, [2, 3, 4]),
        (Mariadb, limited, [1, 5, 5]),
        (Mysql, Options::default(), [1, 5, 7]),
        (Mysql, limited, [3, 7, 7]),
        (Mongodb, limited, [1, 1, 1]),
    ] {
        for (start, expected) in STARTS.into_iter().zip(round_trips) {
            let mut script = Script::for_lock(dialect, options);
            assert_eq!(script.write(start).unwrap(), Action::Done);
            assert_eq!(script.log.len(), expected, "{dialect:?} {start:?}");
            assert_eq!(script.verify(false).unwrap(), Action::Done);
            assert_eq!(script.log.len(), expected + 1, "{dialect:?} {start:?}");
        }
    }
}

#[test]
fn g11_one_rejected_name_rejects_the_transaction() {
    for dialect in DIALECTS {
        let accepted = if dialect == Postgresql { "700 top" } else { "50" };
        for is_first in [true, false] {
            let mut script = Script::new(dialect);
            script.names = two_batches(dialect);
            if !is_first {
                script.on_write(0, value(accepted));
            }
            assert_eq!(script.reject().write(Start::Own).unwrap(), retry(10, true), "{dialect:?}");
        }
    }
}

#[test]
fn statement_texts_are_the_same_for_each_name_and_timeout() {
    let texts = |dialect, names, millis| {
        let mut script = Script::for_lock(dialect, timeout(millis));
        script.names = names;
        script.write(Start::Unverified).and_then(|_| script.verify(false)).unwrap();
        script.log.iter().map(|statement| statement.sql().to_owned()).collect::<Vec<_>>()
    };
    for dialect in [Postgresql, Mysql, Sqlite] {
        assert_eq!(texts(dialect, &["x"], 300), texts(dialect, &["y"], 9_000));
    }
}

#[test]
fn g11_an_overtaken_lease_is_lost_if_the_transaction_cannot_get_a_new_one() {
    for dialect in DIALECTS {
        assert_fails(
            Script::new(dialect).reject().write(Start::Joined),
            ErrorKind::Lost,
            "another",
        );
        let mut script = Script::for_lease(dialect, Options::default());
        assert_fails(script.reject().write(Start::Own), ErrorKind::Lost, "stay committed");
    }
}

#[test]
fn the_backoff_doubles_up_to_its_limit_and_ends_at_the_deadline() {
    let mut script = Script::for_lock(Postgresql, timeout(9_000));
    for delay in [10, 20, 40, 80, 160, 320, 500, 500] {
        assert_eq!(script.reject().write(Start::Own).unwrap(), retry(delay, true));
    }
    script.now = 8_900;
    assert_eq!(script.reject().write(Start::Own).unwrap(), retry(100, true));
}

#[test]
fn new_leases_that_stay_too_low_end_with_a_conflict() {
    for dialect in DIALECTS {
        for (options, end) in [(Options::default(), 5_000), (timeout(9_000), 9_000)] {
            let mut script = Script::for_lock(dialect, options);
            for now in [0, end - 500] {
                script.now = now;
                let action = script.reject().write(Start::Own).unwrap();
                assert!(matches!(action, Action::Retry { release: true, .. }), "{action:?}");
            }
            script.now = end;
            assert_eq!(script.reject().write(Start::Own).unwrap(), retry(0, false));
            let result = script.on("fencelock", value("60")).write(Start::Own);
            assert_fails(result, ErrorKind::Conflict, "token 60, and a new lease has only 50");
        }
    }
}

#[test]
fn neither_the_first_rejection_nor_that_of_a_lost_lease_is_a_conflict() {
    let mut script = Script::for_lock(Postgresql, timeout(0));
    assert_eq!(script.reject().write(Start::Own).unwrap(), retry(0, true));
    script.is_held = false;
    assert_eq!(script.reject().write(Start::Own).unwrap(), retry(0, true));
}

#[test]
fn a_transient_failure_is_retried_under_the_same_lease_for_five_seconds() {
    for (dialect, failure) in
        [(Postgresql, state("40001")), (Mysql, code(1213)), (Mongodb, code(11000))]
    {
        let mut script = Script::new(dialect);
        for (millis, expected) in
            [(0, retry(10, false)), (4_999, retry(20, false)), (1, Action::Rethrow)]
        {
            let action = script.on_write(millis, failure.clone()).write(Start::Own);
            assert_eq!(action.unwrap(), expected);
        }
        // A retry would roll back the user's own writes.
        let action = Script::new(dialect).on_write(0, failure.clone()).write(Start::Joined);
        assert_eq!(action.unwrap(), Action::Rethrow);
    }
}

#[test]
fn g11_a_database_that_cannot_be_fenced_gives_an_error_with_the_cure() {
    use ErrorKind::{Unfenced, Unsupported};
    for (dialect, failure, kind, cure) in [
        (Postgresql, state("42P01"), Unsupported, "CREATE TABLE"),
        (Mysql, code(1146), Unsupported, "ENGINE=InnoDB"),
        (Sqlite, message("no such table: fencelock_fence"), Unsupported, "CREATE TABLE"),
        (Mongodb, code(263), Unsupported, "createCollection"),
        (Mongodb, code(20), Unsupported, "Use a replica set"),
        (Postgresql, state("25006"), Unfenced, "the primary"),
        (Mysql, code(1290), Unfenced, "the primary"),
        (Mysql, code(1792), Unfenced, "the primary"),
        (Sqlite, message("attempt to write a readonly database"), Unfenced, "the primary"),
        (Postgresql, Ok(None), ErrorKind::InvalidArgument, "didn't return the row"),
        (Mongodb, Ok(None), ErrorKind::InvalidArgument, "didn't return the row"),
    ] {
        for start in STARTS {
            let result = Script::new(dialect).on_write(0, failure.clone()).write(start);
            assert_fails(result, kind, cure);
        }
    }
}

#[test]
fn g11_an_unknown_failure_is_rethrown() {
    for dialect in DIALECTS {
        let mut script = Script::new(dialect);
        assert_eq!(script.on_write(0, message("EOF")).write(Start::Own).unwrap(), Action::Rethrow);
        assert_eq!(script.machine.reply(message("EOF"), script.moment()).unwrap(), Action::Rethrow);
    }
}

#[test]
fn g11_autocommit_is_rejected() {
    let check = |dialect, start, text, reply| {
        let result = Script::new(dialect).on(text, reply).write(start);
        assert_fails(result, ErrorKind::InvalidArgument, "Turn autocommit off");
    };
    check(Postgresql, Start::Unverified, PG_STATUS, value("committed"));
    check(Postgresql, Start::Joined, "SAVEPOINT", state("25P01"));
    for start in CHECKED {
        let probe = if start == Start::Joined { "RELEASE" } else { "ROLLBACK TO" };
        check(Mysql, start, probe, code(1305));
        check(Sqlite, start, "BEGIN", Ok(None));
    }
}

#[test]
fn a_join_on_mysql_undoes_no_concurrent_write() {
    let mut script = Script::new(Mysql);
    assert_eq!(script.block(1_000).write(Start::Joined).unwrap(), Action::Done);
    assert!(script.ran("ROLLBACK").is_empty());
}

#[test]
fn a_prepared_savepoint_is_named_with_its_cure() {
    let result = Script::new(Mysql).on("SAVEPOINT", code(1295)).write(Start::Unverified);
    assert_fails(result, ErrorKind::Unsupported, "as text");
}

#[test]
fn g11_a_savepoint_does_not_pass_for_a_new_transaction() {
    let result =
        Script::new(Postgresql).on(UPSERT, value("700 savepoint")).write(Start::Unverified);
    assert_fails(result, ErrorKind::InvalidArgument, "not a transaction");
}

#[test]
fn g11_mysql_compares_the_row_with_the_snapshot_of_a_transaction_that_may_have_one() {
    let seen = |script: &mut Script, start| {
        script.write(start).unwrap();
        script.ran(UPSERT).last().unwrap().values()[4].clone()
    };
    for start in CHECKED {
        assert_eq!(seen(Script::new(Mysql).on(MYSQL_WRITER, value("40 9 a")), start), "40 9 a");
        assert_eq!(seen(&mut Script::new(Mysql), start), "");
    }
    assert_eq!(seen(&mut Script::new(Mysql), Start::Own), "any");
}

#[test]
fn g11_mysql_begins_no_snapshot_before_it_has_all_rows() {
    let mut script = Script::new(Mysql);
    script.names = two_batches(Mysql);
    script.write(Start::Unverified).unwrap();
    let before_read = script.log.iter().take_while(|next| !next.sql().contains("AS fencelock"));
    assert_eq!(before_read.filter(|next| next.sql().contains(UPSERT)).count(), 2);
}

#[test]
fn g11_an_old_snapshot_is_replaced_or_rejected() {
    let stale = |script: &mut Script, start| script.on(UPSERT, code(1690)).write(start);
    assert_eq!(stale(&mut Script::new(Mysql), Start::Unverified).unwrap(), retry(10, false));
    assert_eq!(stale(&mut Script::new(Mysql), Start::Joined).unwrap(), Action::Done);
    let twice = stale(Script::new(Mysql).on(UPSERT, code(1690)), Start::Joined);
    assert_fails(twice, ErrorKind::InvalidArgument, "snapshot may be older");
}

#[test]
fn the_settings_of_the_session_are_restored_after_a_failure() {
    for (dialect, restore) in [
        (
            Mysql,
            "SET SESSION innodb_lock_wait_timeout = @fencelock_wait, \
             SESSION lock_wait_timeout = @fencelock_table_wait",
        ),
        (Sqlite, "PRAGMA busy_timeout = 5000"),
    ] {
        let mut script = Script::for_lock(dialect, timeout(1_000));
        script.reject().write(Start::Own).unwrap();
        assert_eq!(script.log.last().unwrap().sql(), restore);
    }
}

#[test]
fn g11_a_failure_leaves_a_joined_transaction_of_postgresql_usable() {
    let mut script = Script::new(Postgresql);
    script.reject().write(Start::Joined).unwrap_err();
    let last: Vec<_> = script.log[2..].iter().map(Statement::sql).collect();
    assert_eq!(
        last,
        ["ROLLBACK TO SAVEPOINT fencelock_joined", "RELEASE SAVEPOINT fencelock_joined"]
    );
}
