//! The wait at a row that another transaction holds: slices, timeouts and eviction.

use super::super::Dialect::{Mariadb, Mongodb, Mysql, Postgresql, Sqlite};
use super::super::*;
use super::script::*;

const EVICT: Options = Options { timeout: None, evict_stale: true };
/// The dialects that can look up a blocker, each with the text of its eviction.
const EVICTIONS: [(Dialect, &str); 3] =
    [(Postgresql, PG_EVICT), (Mysql, "KILL"), (Mariadb, "KILL")];

impl Script {
    /// Lets the next write wait `millis` for session 9, which holds the row with `token`.
    fn block_by(&mut self, millis: u64, token: u64) -> &mut Self {
        self.block(millis)
            .on(PG_BLOCKER, value(&format!("{token} 9")))
            .on(MYSQL_WRITER, value(&format!("{token} 9 open")))
            .on(MYSQL_WRITER, value("30 8 committed"))
    }

    /// Lets the next write wait `millis` for a row without a label. `highest` is the highest token
    /// of its writer, session 9, if the row shows that writer.
    fn block_by_large(&mut self, millis: u64, highest: Option<u64>) -> &mut Self {
        self.block(millis).on(PG_BLOCKER, Ok(None)).on(PG_ANY_LARGE, value("large"));
        let Some(token) = highest else { return self };
        self.on(PG_HELD_BY_LARGE, value("0 ~fl700")).on(PG_BLOCKER, value(&format!("{token} 9")))
    }
}

#[test]
fn the_timeout_covers_the_lock_and_the_pool() {
    let mut script = Script::for_lock(Postgresql, timeout(5_000));
    for (now, lock, pool) in [(2_000, 3_000, 3_000), (6_000, 0, 1_000)] {
        script.now = now;
        let (machine, now) = (&script.machine, script.moment().now);
        assert_eq!(machine.time_left(now), Some(Duration::from_millis(lock)));
        assert_eq!(machine.pool_timeout(now), Some(Duration::from_millis(pool)));
    }
    assert_eq!(Script::new(Postgresql).machine.pool_timeout(Instant::default()), None);
}

#[test]
fn a_slice_of_postgresql_is_the_time_left_but_never_zero_or_above_a_second() {
    for (millis, slice) in [(0, "10"), (300, "300"), (9_000, "1000")] {
        let mut script = Script::for_lock(Postgresql, timeout(millis));
        script.write(Start::Own).unwrap();
        assert_eq!(script.ran(PG_LIMIT)[0].values(), [slice]);
        assert_eq!(script.ran(UPSERT)[0].values()[2], slice);
    }
}

#[test]
fn only_the_limit_of_postgresql_joins_the_next_statement_and_its_result_is_not_needed() {
    for dialect in DIALECTS {
        for start in STARTS {
            let mut script = Script::for_lock(dialect, timeout(9_000));
            assert_eq!(script.on(PG_LIMIT, Ok(None)).write(start).unwrap(), Action::Done);
            for (index, statement) in script.log.iter().enumerate() {
                assert_eq!(statement.joins_next(), statement.sql().starts_with(PG_LIMIT));
                assert!(!statement.joins_next() || script.log[index + 1].sql().contains(UPSERT));
            }
        }
    }
}

#[test]
fn mysql_only_shortens_its_wait_if_a_slice_matters() {
    for (options, start, expected) in [
        (Options::default(), Start::Own, 0),
        (Options::default(), Start::Joined, 1),
        (timeout(9_000), Start::Own, 1),
        (EVICT, Start::Own, 1),
    ] {
        let mut script = Script::for_lock(Mysql, options);
        script.write(start).unwrap();
        assert_eq!(script.ran("innodb_lock_wait_timeout = 1").len(), expected);
    }
}

#[test]
fn only_a_timeout_limits_the_wait_for_the_table() {
    for (dialect, limit) in [
        (Postgresql, PG_LIMIT),
        (Mysql, " lock_wait_timeout = 1"),
        (Mariadb, " lock_wait_timeout = 1"),
    ] {
        for (options, is_limited) in [(timeout(9_000), true), (EVICT, false)] {
            for start in STARTS {
                let mut script = Script::for_lock(dialect, options);
                script.write(start).unwrap();
                assert_eq!(!script.ran(limit).is_empty(), is_limited, "{dialect:?} {start:?}");
            }
        }
    }
}

#[test]
fn a_locked_table_that_hides_the_blocker_is_a_timeout() {
    for dialect in [Mysql, Mariadb] {
        let mut script = Script::for_lock(dialect, timeout(1_000));
        let result = script.block(1_000).on(MYSQL_WRITER, code(3024)).enter(Start::Own);
        assert_fails(result, ErrorKind::Timeout, "locked the table");
        assert_eq!(script.log.last().unwrap().sql(), "ROLLBACK");
    }
}

#[test]
fn mariadb_limits_each_wait_and_leaves_its_session_alone() {
    for start in STARTS {
        let mut script = Script::for_lock(Mariadb, timeout(9_000));
        script.write(start).unwrap();
        assert_eq!(script.ran("innodb_lock_wait_timeout"), script.ran(UPSERT));
    }
}

#[test]
fn a_waiter_returns_its_connection_after_a_slice_and_keeps_a_valid_lease_except_on_sqlite() {
    for dialect in [Postgresql, Mysql, Sqlite] {
        let mut script = Script::new(dialect);
        assert_eq!(script.block(1_000).write(Start::Own).unwrap(), retry(0, dialect == Sqlite));
        script.is_held = false;
        assert_eq!(script.block(1_000).write(Start::Own).unwrap(), retry(0, true));
    }
}

#[test]
fn a_database_that_does_not_wait_is_never_polled_without_a_delay() {
    for (dialect, millis) in [(Sqlite, 0), (Mongodb, 0), (Mongodb, 80)] {
        assert_eq!(
            Script::new(dialect).block(millis).write(Start::Own).unwrap(),
            retry(10, dialect == Sqlite)
        );
        let in_place = Script::new(dialect).block(millis).write(Start::Joined);
        assert_fails(in_place, ErrorKind::Timeout, "can't wait inside an open transaction");
    }
}

#[test]
fn the_timeout_names_the_session_that_blocks() {
    for (dialect, _) in EVICTIONS {
        let result =
            Script::for_lock(dialect, timeout(1_000)).block_by(1_000, 40).enter(Start::Own);
        let advice = "session 9. Retry later, and only end that session or set `evict_stale` if";
        assert_fails(result, ErrorKind::Timeout, advice);
    }
    for dialect in [Sqlite, Mongodb] {
        let result = Script::for_lock(dialect, timeout(1_000)).block(1_000).enter(Start::Own);
        assert_fails(result, ErrorKind::Timeout, "not acquired within 1 s");
    }
}

#[test]
fn g11_a_joined_transaction_waits_in_place_and_is_never_rolled_back() {
    for dialect in [Postgresql, Mysql, Sqlite] {
        let mut script = Script::for_lock(dialect, EVICT);
        assert_eq!(script.block(1_000).block(1_000).write(Start::Joined).unwrap(), Action::Done);
        assert_eq!(script.now, 2_000);
        assert!(script.log.iter().all(|statement| statement.sql() != "ROLLBACK"));
        script.is_held = false;
        assert_fails(script.block(1_000).write(Start::Joined), ErrorKind::Lost, "lost");
    }
}

#[test]
fn g11_a_timeout_that_rolled_back_a_joined_transaction_is_reported() {
    let mut script = Script::new(Mysql);
    script.block(1_000).on("RELEASE", code(1305));
    assert_fails(script.write(Start::Joined), ErrorKind::Unfenced, "ended the fenced transaction");
}

#[test]
fn g11_a_lease_does_not_wait_forever_for_its_own_transaction() {
    for (dialect, eviction) in EVICTIONS {
        let mut script = Script::for_lease(dialect, EVICT);
        assert_eq!(script.block_by(4_000, TOKEN).enter(Start::Own).unwrap(), Action::Done);
        let result = script.block_by(1_000, TOKEN).enter(Start::Own);
        assert_fails(result, ErrorKind::Unfenced, "this lease holds the fence");
        assert!(script.ran(eviction).is_empty());
    }
    let mut joined = Script::for_lease(Postgresql, EVICT);
    let result = joined.block_by(1_000, TOKEN).write(Start::Joined);
    assert_fails(result, ErrorKind::Unfenced, "Use one connection");
}

#[test]
fn g11_a_wait_for_an_unknown_session_ends_even_without_a_timeout() {
    for (dialect, start) in [(Sqlite, Start::Own), (Sqlite, Start::Joined), (Mysql, Start::Joined)]
    {
        assert_eq!(Script::new(dialect).block(29_999).enter(start).unwrap(), Action::Done);
        let result = Script::new(dialect).block(30_000).enter(start);
        assert_fails(result, ErrorKind::Timeout, "blocked the fence for 30 s");
        let mut patient = Script::for_lock(dialect, timeout(60_000));
        assert_eq!(patient.block(30_000).enter(start).unwrap(), Action::Done);
    }
    for (dialect, _) in EVICTIONS {
        assert_eq!(Script::new(dialect).block(60_000).enter(Start::Own).unwrap(), Action::Done);
    }
}

#[test]
fn a_begin_that_finds_sqlite_busy_is_retried_until_the_timeout() {
    for (options, end) in [(timeout(1_000), 1_000), (Options::default(), 30_000)] {
        let mut script = Script::for_lock(Sqlite, options);
        let mut begin = |now| {
            script.now = now;
            script.machine.reply(message("database is locked"), script.moment())
        };
        assert!(matches!(begin(0), Ok(Action::Retry { release: true, .. })));
        assert_fails(begin(end), ErrorKind::Timeout, "not acquired");
    }
}

#[test]
fn a_valid_lease_evicts_a_lower_token_after_a_second_and_nothing_else_does() {
    for (dialect, eviction) in EVICTIONS {
        for (options, is_held, waited, token, expected) in [
            (EVICT, true, 1_000, TOKEN - 1, 1),
            (Options::default(), true, 1_000, TOKEN - 1, 0),
            (EVICT, false, 1_000, TOKEN - 1, 0),
            (EVICT, true, 999, TOKEN - 1, 0),
            (EVICT, true, 1_000, TOKEN, 0),
            (EVICT, true, 1_000, TOKEN + 1, 0),
        ] {
            let mut script = Script::for_lock(dialect, options);
            script.is_held = is_held;
            assert_eq!(script.block_by(waited, token).enter(Start::Own).unwrap(), Action::Done);
            assert_eq!(script.ran(eviction).len(), expected, "{is_held} {waited} {token}");
        }
    }
}

#[test]
fn the_eviction_concerns_the_name_that_is_blocked() {
    let mut script = Script::for_lock(Postgresql, EVICT);
    script.names = &["x", "y"];
    script.on(PG_FIRST_HELD, value("1")).block_by(1_000, 40).enter(Start::Own).unwrap();
    assert_eq!(script.ran(PG_EVICT)[0].values(), ["y", "50"]);

    let mut script = Script::for_lock(Postgresql, EVICT);
    script.names = two_batches(Postgresql);
    script.on(UPSERT, value("700 top")).block_by(1_000, 40).enter(Start::Own).unwrap();
    assert_eq!(script.ran(PG_EVICT)[0].values(), ["004096", "50"]);
}

#[test]
fn a_large_transaction_is_only_evicted_if_its_row_shows_it_and_all_its_tokens_are_lower() {
    for (highest, expected) in
        [(Some(TOKEN - 1), &["~fl700", "50"][..]), (Some(TOKEN), &[]), (None, &[])]
    {
        for start in STARTS {
            let mut script = Script::for_lock(Postgresql, EVICT);
            assert_eq!(script.block_by_large(1_000, highest).enter(start).unwrap(), Action::Done);
            let evicted = script.ran(PG_EVICT).into_iter().flat_map(Statement::values);
            assert_eq!(evicted.collect::<Vec<_>>(), expected);
        }
    }
}

#[test]
fn g11_a_wait_for_a_large_transaction_only_ends_if_it_may_belong_to_the_lease() {
    let wait = |mut script: Script, millis, highest| {
        script.block_by_large(millis, highest).enter(Start::Own)
    };
    let lease = || Script::for_lease(Postgresql, Options::default());
    for highest in [None, Some(TOKEN), Some(TOKEN + 1)] {
        assert_eq!(wait(lease(), 29_999, highest).unwrap(), Action::Done);
        assert_fails(wait(lease(), 30_000, highest), ErrorKind::Timeout, "the fence for 30 s");
        assert_eq!(wait(Script::new(Postgresql), 60_000, highest).unwrap(), Action::Done);
    }
    assert_eq!(wait(lease(), 60_000, Some(TOKEN - 1)).unwrap(), Action::Done);
}

#[test]
fn mysql_evicts_the_open_writer_of_a_batch_unless_its_session_is_truncated() {
    for (dirty, sessions) in [(",30 7 a,40 91 b", &["91"][..]), (",30 7 a,40 9", &[])] {
        let mut script = Script::for_lock(Mysql, EVICT);
        script.names = &["x", "y", "z"];
        script.on(MYSQL_WRITERS, value(dirty)).on(MYSQL_WRITERS, value(",30 7 a,30 8 a"));
        assert_eq!(script.block(1_000).enter(Start::Own).unwrap(), Action::Done);
        let killed: Vec<_> = script.ran("KILL").into_iter().flat_map(Statement::values).collect();
        assert_eq!(killed, sessions);
    }
}

#[test]
fn a_batch_that_outlasts_the_statement_timeout_is_halved() {
    let mut script = Script::new(Postgresql);
    script.names = &["w", "x", "y", "z"];
    assert_eq!(script.on_write(100, state("57014")).enter(Start::Own).unwrap(), Action::Done);
    let batches: Vec<_> = script.ran(UPSERT).iter().map(|write| &write.values()[1]).collect();
    assert_eq!(batches, [r#"{"w","x","y","z"}"#, r#"{"w","x"}"#, r#"{"y","z"}"#]);
}

#[test]
fn mysql_never_evicts_a_session_that_has_committed_or_is_unknown() {
    for (dirty, clean) in [("40 9 a", "40 9 a"), ("40", "30 8 a")] {
        let mut script = Script::for_lock(Mysql, EVICT);
        script.block(1_000).on(MYSQL_WRITER, value(dirty)).on(MYSQL_WRITER, value(clean));
        assert_eq!(script.enter(Start::Own).unwrap(), Action::Done);
        assert!(script.ran("KILL").is_empty());
    }
}

#[test]
fn an_eviction_only_fails_if_it_is_not_permitted() {
    let evict = |dialect, text, reply| {
        Script::for_lock(dialect, EVICT).block_by(1_000, 40).on(text, reply).enter(Start::Own)
    };
    assert_eq!(evict(Mysql, "KILL", code(1094)).unwrap(), Action::Done);
    assert_fails(evict(Mysql, "KILL", code(1095)), ErrorKind::AuthFailed, "session 9");
    assert_fails(evict(Postgresql, PG_EVICT, state("42501")), ErrorKind::AuthFailed, "session 9");
}
