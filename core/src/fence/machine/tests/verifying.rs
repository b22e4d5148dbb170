//! The checks before a join, and before the commit.

use super::super::Dialect::{Mariadb, Mongodb, Mysql, Postgresql, Sqlite};
use super::super::*;
use super::script::*;

const SQL_DIALECTS: [Dialect; 3] = [Postgresql, Mysql, Sqlite];
const OWN_ROWS: &str = "count(*)";
const LAST_WRITER: &str = "FROM fencelock_fence WHERE name";

fn fenced(dialect: Dialect, names: &'static [&'static str]) -> Script {
    let mut script = Script::new(dialect);
    script.names = names;
    assert_eq!(script.write(Start::Unverified).unwrap(), Action::Done);
    script
}

impl Script {
    /// Lets the next check find that the fenced transaction has ended with PostgreSQL's `status`.
    fn end(&mut self, status: &str) -> &mut Self {
        let message = "no such savepoint".to_owned();
        let missing = DatabaseError { sqlstate: None, code: Some(1305), message };
        self.on(PG_STATUS, value(status)).on("RELEASE", Err(missing))
    }
}

/// Returns the content of a row that the attempt under test has written.
fn own_row(dialect: Dialect) -> Reply {
    value(&if dialect == Mysql { ID.to_string() } else { TOKEN.to_string() })
}

#[track_caller]
fn assert_ended(result: Result<Action>) {
    assert_fails(result, ErrorKind::Unfenced, "Earlier writes may have been committed");
}

#[test]
fn g11_an_open_transaction_is_only_joined_without_a_snapshot() {
    let join = |dialect, level| Script::new(dialect).on("isolation", value(level)).check_join();
    for (dialect, level) in [(Postgresql, "read committed"), (Mysql, "READ-COMMITTED")] {
        assert_eq!(join(dialect, level).unwrap(), Action::Done);
    }
    for (dialect, level) in [
        (Postgresql, "repeatable read"),
        (Postgresql, "serializable"),
        (Mysql, "REPEATABLE-READ"),
        (Sqlite, ""),
        (Mongodb, ""),
    ] {
        assert_fails(join(dialect, level), ErrorKind::InvalidArgument, "use READ COMMITTED");
    }
    let empty = Script::new(Mysql).on(MYSQL_IN_TRANSACTION, Ok(None)).check_join();
    assert_eq!(empty.unwrap(), Action::Done);
}

#[test]
fn g11_the_fenced_transaction_may_commit_even_after_the_lease_is_lost() {
    for dialect in DIALECTS {
        let mut script = fenced(dialect, &["x"]);
        script.is_held = false;
        assert_eq!(script.verify(false).unwrap(), Action::Done);
    }
}

#[test]
fn g11_a_block_that_ignores_an_error_of_its_fence_cannot_commit() {
    for dialect in DIALECTS {
        let mut script = fenced(dialect, &["x"]);
        script.reject().write(Start::Joined).unwrap_err();
        assert_fails(script.verify(false), ErrorKind::Unfenced, "after a fence error");
    }
}

#[test]
fn g11_a_caught_failure_that_aborted_the_transaction_is_no_success() {
    for (dialect, failure, cure) in
        [(Postgresql, state("25P02"), "a savepoint"), (Mongodb, code(251), "Let that error end")]
    {
        let result = fenced(dialect, &["x"]).on("fencelock", failure).verify(false);
        assert_fails(result, ErrorKind::Unfenced, cure);
    }
}

#[test]
fn g11_a_joined_commit_has_the_errors_of_the_check_and_rethrows_those_of_the_commit() {
    let commit = |reply| fenced(Postgresql, &["x"]).on("; COMMIT", reply).commit();
    let unknown = |setting: &str| {
        let message = format!("unrecognized configuration parameter {setting:?}");
        Err(DatabaseError { sqlstate: Some("42704".to_owned()), code: None, message })
    };
    assert_eq!(commit(Ok(None)).unwrap(), Action::Done);
    assert_ended(commit(unknown(sql::postgresql::ENDED)));
    assert_fails(commit(state("25P02")), ErrorKind::Unfenced, "a savepoint");
    assert_fails(Script::new(Postgresql).commit(), ErrorKind::Unfenced, "after a fence error");
    // A deferred trigger can fail with any code.
    let codes = ["40001", "57014", "55P03", "23514", "22012", "42P01", "25006", "08006"];
    for reply in codes.map(state).into_iter().chain([unknown("shop.tenant")]) {
        assert_eq!(commit(reply).unwrap(), Action::Rethrow);
    }
}

#[test]
fn g11_a_commit_inside_succeeds_only_if_nothing_ran_afterwards() {
    for dialect in SQL_DIALECTS {
        let verify = |is_idle| {
            fenced(dialect, &["x"])
                .end("committed")
                .on(LAST_WRITER, own_row(dialect))
                .verify(is_idle)
        };
        assert_eq!(verify(true).unwrap(), Action::Done);
        assert_ended(verify(false));
    }
}

#[test]
fn g11_without_a_savepoint_mysql_finds_a_rollback_or_a_later_holder_in_any_row() {
    let other_attempt = value(&OwnerId::from_bits(1).to_string());
    for (dialect, locked) in [(Mysql, code(3572)), (Mariadb, code(1205))] {
        for second_row in [other_attempt.clone(), Ok(None), locked] {
            for start in [Start::Own, Start::Joined] {
                let mut script = Script::new(dialect);
                script.names = two_batches(dialect);
                script.write(start).unwrap();
                script.on(LAST_WRITER, second_row.clone());
                assert_ended(script.verify(false));
            }
        }
    }
}

#[test]
fn g11_a_commit_inside_fails_if_another_holder_has_come_to_any_name() {
    for dialect in SQL_DIALECTS {
        for second_row in [value("60"), Ok(None), state("55P03")] {
            let mut script = fenced(dialect, two_batches(dialect));
            let all = value(&batch_size(dialect).to_string());
            script.end("committed").on(OWN_ROWS, all).on(LAST_WRITER, second_row);
            assert_ended(script.verify(true));
            assert!(script.log.last().unwrap().sql().contains(LAST_WRITER));
        }
        let verify = |own_rows| {
            fenced(dialect, &["x", "y"]).end("committed").on(OWN_ROWS, own_rows).verify(true)
        };
        assert_eq!(verify(value("2")).unwrap(), Action::Done);
        assert_ended(verify(value("1")));
    }
    assert_ended(fenced(Mongodb, &["x"]).reject().verify(false));
}

#[test]
fn g11_a_rollback_does_not_pass_for_a_commit() {
    // In each case, an earlier transaction of the same lease has stored the same token.
    for status in ["aborted", "in progress"] {
        let mut script = fenced(Postgresql, &["x"]);
        assert_ended(script.end(status).on(LAST_WRITER, own_row(Postgresql)).verify(true));
    }
    let earlier_attempt = value(&OwnerId::from_bits(1).to_string());
    assert_ended(fenced(Mysql, &["x"]).end("").on(LAST_WRITER, earlier_attempt).verify(true));

    let mut script = Script::new(Sqlite);
    script.on("changes()", value("0")).write(Start::Own).unwrap();
    assert_ended(script.end("").on(LAST_WRITER, own_row(Sqlite)).verify(true));
}

#[test]
fn a_nested_block_keeps_the_savepoint_of_the_outer_block() {
    for dialect in [Mysql, Sqlite] {
        let mut script = Script::new(dialect);
        script.write(Start::Joined).and_then(|_| script.verify(false)).unwrap();
        assert_eq!(script.ran("RELEASE")[0].sql(), "RELEASE SAVEPOINT fencelock_joined");
        assert!(fenced(dialect, &["x"]).ran("fencelock_joined").is_empty());
    }
}
