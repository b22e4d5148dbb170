//! Writes the fence: the statements at the start of a transaction, and the rules for retries.
//!
//! The fence takes this many statements, of which a `lock_all` repeats some for each batch of rows.
//! A limit is `timeout` or `evict_stale`, and a bare driver for MySQL or MariaDB needs more.
//!
//! | The transaction is begun by | PostgreSQL | MariaDB | MySQL | MongoDB |
//! |---|--:|--:|--:|--:|
//! | fencelock | 1, or 2 with a `timeout` | 1 | 1, or 3 with a limit | 1 |
//! | an adapter | 2, or 3 with a `timeout` | 5 | 5, or 7 with a limit | 1 |
//! | the user | 3, or 4 with a `timeout` | 5 | 7 | |

use std::ops::Range;
use std::time::Duration;

use super::errors::Cause;
use super::sql::{self, mongodb, mysql, postgresql, sqlite};
use super::{
    Action, Attempt, Dialect, Entry, Failure, Moment, Port, Receipt, Row, Start, batch, h2,
};
use crate::diagnostics::describe::HumanDuration;
use crate::error::{Error, ErrorKind, Result};
use crate::protocol::instant::Instant;
use crate::protocol::owner::OwnerId;

/// The longest wait at the fence row in one statement, and the wait before an eviction.
const SLICE: Duration = Duration::from_secs(1);
/// The shortest wait that counts as one. PostgreSQL would take 0 for no limit at all.
const MIN_SLICE: Duration = Duration::from_millis(10);
/// How long a call without a timeout retries a failure that may never go away.
const RETRY_BUDGET: Duration = Duration::from_secs(5);
/// How long a call without a timeout waits for a session that it can't look up. That session may be
/// the caller's own, which would never end.
const UNKNOWN_BLOCKER_BUDGET: Duration = Duration::from_secs(30);
const MIN_BACKOFF: Duration = Duration::from_millis(10);
const MAX_BACKOFF: Duration = Duration::from_millis(500);

/// The history of an entry's failed attempts.
#[derive(Clone, Debug, Default)]
pub(super) struct Retries {
    backoff: Duration,
    /// The time of the first rejection or transient failure.
    failing_since: Option<Instant>,
    was_rejected: bool,
    /// The start of the first wait at a row.
    blocked_since: Option<Instant>,
    /// A query that has to wait for the next transaction, because a failure has aborted this one.
    lookup: Option<Lookup>,
    /// The most rows for one statement, if that is less than the dialect allows.
    max_rows: Option<usize>,
}

/// A query about the rows of a statement that has failed.
#[derive(Clone, Debug)]
enum Lookup {
    Blocker(Range<usize>),
    HighestToken(Range<usize>),
}

/// The open transaction of another session, which holds the row with the index `row`.
struct Blocker {
    row: usize,
    session: u64,
    token: u64,
    /// The label of a large transaction on PostgreSQL. `token` is then the highest of its tokens.
    label: Option<String>,
}

impl Blocker {
    /// Parses a text that begins with the token and the session.
    fn parse(row: usize, text: &str, label: Option<String>) -> Option<Self> {
        let mut numbers = text.split(' ').map(|word| word.parse().ok());
        let token = numbers.next()??;
        Some(Blocker { row, session: numbers.next()??, token, label })
    }
}

/// The reason why an attempt stopped.
enum Stop {
    Database(Cause),
    Error(Error),
}

impl From<Cause> for Stop {
    fn from(cause: Cause) -> Self {
        Stop::Database(cause)
    }
}

pub(super) async fn write(entry: &mut Entry, port: &Port, attempt: &Attempt) -> Result<Action> {
    let mut writer = Writer { entry, port, attempt, rows: 0..0 };
    match writer.run().await {
        Ok(action) => Ok(action),
        Err(Stop::Error(error)) => Err(error),
        Err(Stop::Database(cause)) => entry.give_up(cause, attempt.dialect),
    }
}

/// Handles an error of `BEGIN`, which waits for other writers in SQLite.
pub(super) fn begin_failed(entry: &mut Entry, cause: Cause, moment: Moment) -> Result<Action> {
    match cause {
        Cause::Busy if moment.now >= entry.deadline => Err(entry.blocked_error(None)),
        Cause::Busy => {
            entry.check_unknown_blocker(moment.now)?;
            let seed = OwnerId::from_bits(moment.now.as_nanos().into());
            Ok(entry.retry(seed, moment.now, entry.owns_lease))
        }
        _ => Ok(Action::Rethrow),
    }
}

impl Entry {
    /// Returns a retry after an exponential backoff with full jitter.
    fn retry(&mut self, seed: OwnerId, now: Instant, release: bool) -> Action {
        self.retries.backoff = (self.retries.backoff * 2).clamp(MIN_BACKOFF, MAX_BACKOFF);
        let delay = seed.jitter(self.retries.backoff).min(now.until(self.deadline));
        Action::Retry { delay, release }
    }

    /// Counts a failure, and returns true if another attempt is allowed. The first failure always
    /// gets one.
    fn may_retry(&mut self, now: Instant) -> bool {
        let Some(since) = self.retries.failing_since else {
            self.retries.failing_since = Some(now);
            return true;
        };
        match self.options.timeout {
            Some(_) => now < self.deadline,
            None => since.until(now) < RETRY_BUDGET,
        }
    }

    /// Returns the time since the first wait at a row began.
    fn waited(&mut self, now: Instant) -> Duration {
        self.retries.blocked_since.get_or_insert(now).until(now)
    }

    /// Fails if a call without a timeout has waited too long for a session that it can't look up.
    fn check_unknown_blocker(&mut self, now: Instant) -> Result<()> {
        if self.options.timeout.is_some() || self.waited(now) < UNKNOWN_BLOCKER_BUDGET {
            return Ok(());
        }
        Err(self.timeout(&format!(
            "another transaction has blocked the fence for {}. If that transaction is yours, use \
             one connection to each database under a lock. Otherwise set a longer timeout",
            HumanDuration(UNKNOWN_BLOCKER_BUDGET)
        )))
    }

    fn blocked_error(&self, session: Option<u64>) -> Error {
        let reason = "the transaction of an earlier holder is still open in";
        self.timeout(&match session {
            Some(id) if self.options.evict_stale => format!("{reason} database session {id}"),
            Some(id) => format!(
                "{reason} database session {id}. Retry later, and only end that session or set \
                 `evict_stale` if its transaction is stuck"
            ),
            None => format!("{reason} the database, or another session has locked the table"),
        })
    }
}

struct Writer<'a> {
    entry: &'a mut Entry,
    port: &'a Port,
    attempt: &'a Attempt,
    /// The indexes of the rows that are being written.
    rows: Range<usize>,
}

impl<'a> Writer<'a> {
    async fn run(&mut self) -> Result<Action, Stop> {
        match self.entry.retries.lookup.take() {
            Some(Lookup::Blocker(rows)) => self.handle_blocker(rows).await?,
            Some(Lookup::HighestToken(rows)) => {
                for row in rows {
                    self.check_conflict(row).await?;
                }
            }
            None => {}
        }
        let mut was_stale = false;
        loop {
            let began = self.port.moment().now;
            let cause = match self.write_rows().await {
                Ok(receipt) => {
                    self.entry.written = Some((self.attempt.clone(), receipt));
                    return Ok(Action::Done);
                }
                Err(Stop::Database(cause)) => cause,
                Err(error) => return Err(error),
            };
            let now = self.port.moment().now;
            match (cause, self.attempt.start.can_restart()) {
                (Cause::Rejected, _) => return self.on_rejected(),
                (Cause::Busy, _) => {
                    if let Some(retry) = self.on_busy(began).await? {
                        return Ok(retry);
                    }
                }
                (Cause::Transient | Cause::StaleSnapshot, true) if self.entry.may_retry(now) => {
                    return Ok(self.entry.retry(self.attempt.id, now, false));
                }
                // At READ COMMITTED, the next statement has a new snapshot.
                (Cause::StaleSnapshot, false) if !was_stale => was_stale = true,
                _ => return Err(cause.into()),
            }
        }
    }

    fn on_rejected(&mut self) -> Result<Action, Stop> {
        if !self.entry.owns_lease || !self.attempt.start.can_restart() {
            return Err(Stop::Error(self.entry.overtaken()));
        }
        let Moment { now, is_held } = self.port.moment();
        let may_retry = self.entry.may_retry(now);
        let was_rejected_before = self.entry.retries.was_rejected;
        self.entry.retries.was_rejected = true;
        // The first time, another holder may just have been faster.
        if was_rejected_before && is_held && !may_retry {
            self.entry.retries.lookup = Some(Lookup::HighestToken(self.rows.clone()));
            return Ok(Action::Retry { delay: Duration::ZERO, release: false });
        }
        Ok(self.entry.retry(self.attempt.id, now, true))
    }

    /// Fails if the database has seen a higher token than that of this new lease.
    async fn check_conflict(&self, row: usize) -> Result<(), Stop> {
        let (name, token) = &self.attempt.rows[row];
        let highest = match self.attempt.dialect {
            Dialect::Mongodb => mongodb::write(name, *token),
            dialect => sql::token(dialect, name),
        };
        match self.port.execute(highest).await?.and_then(|text| text.parse::<u64>().ok()) {
            Some(highest) if highest > token.get() => {
                let text = format!(
                    "the database has seen the token {highest}, and a new lease has only {token}. \
                     If the locks or the database were moved, stop all holders and delete the \
                     rows of fencelock_fence"
                );
                Err(Stop::Error(Error::new(ErrorKind::Conflict, text).for_lock(name)))
            }
            _ => Ok(()),
        }
    }

    /// Handles the end of one wait at the row. Returns `None` to wait again in this transaction.
    async fn on_busy(&mut self, began: Instant) -> Result<Option<Action>, Stop> {
        self.entry.retries.blocked_since.get_or_insert(began);
        let Moment { now, is_held } = self.port.moment();
        let can_restart = self.attempt.start.can_restart();
        if can_restart && self.attempt.dialect == Dialect::Postgresql {
            self.entry.retries.lookup = Some(Lookup::Blocker(self.rows.clone()));
        } else {
            self.handle_blocker(self.rows.clone()).await?;
        }
        // MongoDB never waits for another transaction, however long its reply takes.
        let has_waited = self.attempt.dialect != Dialect::Mongodb && began.until(now) >= MIN_SLICE;
        if can_restart {
            // SQLite's writer may hold another name, and wait for this lock in a nested block.
            let gives_way = !is_held || self.attempt.dialect == Dialect::Sqlite;
            let release = self.entry.owns_lease && gives_way && now < self.entry.deadline;
            return Ok(Some(match has_waited {
                true => Action::Retry { delay: Duration::ZERO, release },
                false => self.entry.retry(self.attempt.id, now, release),
            }));
        }
        match (is_held, has_waited) {
            (true, true) => Ok(None),
            // This database doesn't wait in an open transaction, so another try would only spin.
            (true, false) => Err(Stop::Error(self.entry.fail(
                ErrorKind::Timeout,
                "another transaction holds the fence, and this database can't wait inside an open \
                 transaction. Begin the transaction with `lock.transaction`, which retries",
            ))),
            (false, _) => Err(Stop::Error(Error::lost(&self.entry.name))),
        }
    }

    /// Finds the session that holds a row. Then fails, evicts that session, or keeps waiting.
    async fn handle_blocker(&mut self, rows: Range<usize>) -> Result<(), Stop> {
        let mut blocker = self.find_blocker(rows.clone()).await?;
        let may_be_large = blocker.is_none()
            && self.attempt.dialect == Dialect::Postgresql
            && self.port.execute(postgresql::any_large()).await?.is_some();
        if may_be_large {
            blocker = self.find_large_blocker(rows.clone()).await?;
        }
        if blocker.is_none() {
            // The session's limit for a statement may be too short for so many rows.
            self.entry.retries.max_rows = Some(rows.len().div_ceil(2));
        }
        let Moment { now, is_held } = self.port.moment();
        let waited = self.entry.waited(now);
        let own_token = |row: usize| self.attempt.rows[row].1.get();
        match blocker {
            // Parallel transactions of one lease take turns. A nested one would wait forever.
            Some(Blocker { row, session, token, label: None })
                if token == own_token(row)
                    && (!self.attempt.start.can_restart()
                        || waited >= RETRY_BUDGET
                        || now >= self.entry.deadline) =>
            {
                let text = format!(
                    "another transaction of this lease holds the fence, in database session \
                     {session}. Use one connection to each database under a lock"
                );
                Err(Stop::Error(self.entry.fail(ErrorKind::Unfenced, text)))
            }
            _ if now >= self.entry.deadline => {
                Err(Stop::Error(self.entry.blocked_error(blocker.map(|found| found.session))))
            }
            Some(Blocker { row, session, token, label })
                if self.entry.options.evict_stale
                    && is_held
                    && token < own_token(row)
                    && waited >= SLICE =>
            {
                self.evict(row, session, label).await
            }
            Some(Blocker { row, token, .. }) if token < own_token(row) => Ok(()),
            // The large transaction may belong to this lease, unless this call has acquired it.
            _ if may_be_large && !self.entry.owns_lease => {
                self.entry.check_unknown_blocker(now).map_err(Stop::Error)
            }
            // MongoDB needs no such limit, because its server ends a transaction after a minute.
            None if self.attempt.dialect != Dialect::Mongodb && !self.can_find_blocker() => {
                self.entry.check_unknown_blocker(now).map_err(Stop::Error)
            }
            _ => Ok(()),
        }
    }

    fn can_find_blocker(&self) -> bool {
        match self.attempt.dialect {
            Dialect::Postgresql => true,
            // A dirty read needs a transaction of its own, so a joined transaction can't do it.
            Dialect::Mysql | Dialect::Mariadb => self.attempt.start.can_restart(),
            Dialect::Sqlite | Dialect::H2 | Dialect::Mongodb => false,
        }
    }

    /// Returns the transaction at the first of `rows` that another session holds.
    async fn find_blocker(&self, rows: Range<usize>) -> Result<Option<Blocker>, Cause> {
        let (port, start, rows) = (self.port, rows.start, &self.attempt.rows[rows]);
        let found = match self.attempt.dialect {
            Dialect::Postgresql => self.find_open_writer_postgresql(rows).await?,
            Dialect::Mysql | Dialect::Mariadb if self.can_find_blocker() => {
                port.execute(mysql::ROLLBACK).await?;
                match self.find_open_writer_mysql(rows).await {
                    // The whole table is locked.
                    Err(Cause::Busy) => port.execute(mysql::ROLLBACK).await.map(|_| None)?,
                    found => found?,
                }
            }
            _ => None,
        };
        Ok(found.and_then(|(index, text)| Blocker::parse(start + index, &text, None)))
    }

    /// Works like `find_blocker` on PostgreSQL, for rows that have no label of their own.
    async fn find_large_blocker(&self, rows: Range<usize>) -> Result<Option<Blocker>, Cause> {
        let (port, start, rows) = (self.port, rows.start, &self.attempt.rows[rows]);
        // This lookup reads the table, which may be locked. The savepoint undoes the limit.
        port.execute(sql::savepoint(self.attempt)).await?;
        port.execute(postgresql::limit_wait(MIN_SLICE)).await?;
        let found = port.execute(batch::first_held_by_large_postgresql(rows)).await;
        port.execute(sql::rollback_to(self.attempt)).await?;
        port.execute(sql::release(self.attempt)).await?;
        let found = match found {
            Err(Cause::Busy) => String::new(),
            found => found?.unwrap_or_default(),
        };
        let Some((index, label)) = found.split_once(' ') else { return Ok(None) };
        let Some(index) = index.parse().ok().filter(|index: &usize| *index < rows.len()) else {
            return Ok(None);
        };
        let text = port.execute(postgresql::blocker(label)).await?;
        Ok(text.and_then(|text| Blocker::parse(start + index, &text, Some(label.to_owned()))))
    }

    async fn find_open_writer_postgresql(
        &self,
        rows: &[Row],
    ) -> Result<Option<(usize, String)>, Cause> {
        let index = match rows {
            [_] => Some(0),
            _ => self
                .port
                .execute(batch::first_held_postgresql(rows))
                .await?
                .and_then(|text| text.parse().ok()),
        };
        let Some(index) = index.filter(|index| *index < rows.len()) else { return Ok(None) };
        let found = self.port.execute(postgresql::blocker(rows[index].0.as_str())).await?;
        Ok(found.map(|text| (index, text)))
    }

    async fn find_open_writer_mysql(&self, rows: &[Row]) -> Result<Option<(usize, String)>, Cause> {
        let port = self.port;
        port.execute(mysql::READ_UNCOMMITTED).await?;
        let dirty = port.execute(batch::writers_mysql(rows, true)).await?.unwrap_or_default();
        port.execute(mysql::ROLLBACK).await?;
        port.execute(mysql::READ_COMMITTED).await?;
        let clean = port.execute(batch::writers_mysql(rows, true)).await?.unwrap_or_default();
        port.execute(mysql::ROLLBACK).await?;
        // The two reads only differ while the writer's transaction is open. The third word shows
        // that the number of its session isn't truncated.
        let mut pairs = dirty.split(',').zip(clean.split(',')).take(rows.len()).enumerate();
        let open =
            pairs.find(|(_, (dirty, clean))| dirty != clean && dirty.split(' ').count() == 3);
        Ok(open.map(|(index, (dirty, _))| (index, dirty.to_owned())))
    }

    async fn evict(&self, row: usize, session: u64, label: Option<String>) -> Result<(), Stop> {
        let (name, token) = &self.attempt.rows[row];
        tracing::warn!(lock = %name, session, "ending the database session of a stale holder");
        let statement = match self.attempt.dialect {
            Dialect::Postgresql => {
                postgresql::evict(label.as_deref().unwrap_or(name.as_str()), *token)
            }
            _ => mysql::kill(session),
        };
        match self.port.execute(statement).await {
            Ok(_) | Err(Cause::NoSuchSession) => Ok(()),
            Err(Cause::NotPermitted) => {
                let text = format!(
                    "`evict_stale` lacks the permission to end database session {session}. \
                     Connect all holders as one database user, or allow this user to end \
                     sessions"
                );
                Err(Stop::Error(self.entry.fail(ErrorKind::AuthFailed, text)))
            }
            Err(cause) => Err(cause.into()),
        }
    }

    /// Returns the limit for the next wait at a row.
    fn slice(&self) -> Duration {
        self.port.moment().now.until(self.entry.deadline).clamp(MIN_SLICE, SLICE)
    }

    /// Returns true if slices also end a wait for a lock on the whole table, as during a backup.
    /// Only a timeout needs that, and it costs PostgreSQL a statement.
    fn limits_table_wait(&self) -> bool {
        self.entry.options.timeout.is_some()
    }

    fn batches(&self) -> impl Iterator<Item = Range<usize>> + use<> {
        batch::split(self.attempt, self.entry.retries.max_rows)
    }

    /// Records that the next statement writes `rows`, and returns them.
    fn begin_batch(&mut self, rows: Range<usize>) -> &'a [Row] {
        self.rows = rows.clone();
        &self.attempt.rows[rows]
    }

    /// Writes the tokens to all rows, and waits one slice at most for each.
    async fn write_rows(&mut self) -> Result<Receipt, Stop> {
        match self.attempt.dialect {
            Dialect::Postgresql => self.write_postgresql().await,
            Dialect::Mysql | Dialect::Mariadb => {
                self.write_mysql().await.map(|()| Receipt::default())
            }
            Dialect::Sqlite => self.write_sqlite().await,
            Dialect::H2 => self.write_h2().await,
            Dialect::Mongodb => self.write_mongodb().await.map(|()| Receipt::default()),
        }
    }

    async fn write_postgresql(&mut self) -> Result<Receipt, Stop> {
        let Attempt { start, id, .. } = *self.attempt;
        let port = self.port;
        // A failure aborts the whole transaction, unless a savepoint contains it.
        if !start.can_restart() {
            port.execute(sql::savepoint(self.attempt)).await?;
        }
        let saved_in = postgresql::saved_in(self.limits_table_wait());
        if self.limits_table_wait() {
            port.execute(postgresql::limit_wait(self.slice())).await?;
        }
        let tokens = self.attempt.rows.iter().map(|(_, token)| *token);
        let highest = tokens.fold(self.attempt.rows[0].1, Ord::max);
        let mut result = Err(Cause::NoResult);
        for rows in self.batches() {
            let rows = self.begin_batch(rows);
            let write = batch::write_postgresql(rows, highest, id, self.slice(), saved_in);
            result = port.query(write).await;
            if result.is_err() {
                break;
            }
        }
        if !start.can_restart() {
            if result.is_err() {
                port.execute(sql::rollback_to(self.attempt)).await?;
            }
            port.execute(sql::release(self.attempt)).await?;
        }
        let result = result?;
        let (transaction_id, level) = result.split_once(' ').ok_or(Cause::NoResult)?;
        if start == Start::Unverified {
            if level != postgresql::TOP_LEVEL {
                let text = "the adapter began a savepoint inside an open transaction. Give it the \
                            pool or client, not a transaction";
                return Err(Stop::Error(self.entry.fail(ErrorKind::InvalidArgument, text)));
            }
            if port.query(postgresql::status(id, transaction_id)).await? != postgresql::OPEN {
                return Err(Cause::NoTransaction.into());
            }
        }
        Ok(Receipt { transaction_id: transaction_id.to_owned(), ..Receipt::default() })
    }

    async fn write_mysql(&mut self) -> Result<(), Stop> {
        let Attempt { dialect, start, .. } = *self.attempt;
        let port = self.port;
        if start != Start::Own {
            port.execute(sql::savepoint(self.attempt)).await?;
        }
        if start == Start::Unverified {
            // In autocommit, the savepoint is already gone. Otherwise it stays for `verify`.
            port.execute(sql::rollback_to(self.attempt)).await?;
        }
        // Short slices cost MySQL two round trips. Without them, its own limit ends each wait.
        let options = self.entry.options;
        let shortens_wait = dialect == Dialect::Mysql
            && (options.timeout.is_some() || options.evict_stale || start == Start::Joined);
        let [shorten_wait, restore_wait] = mysql::shorten_wait(self.limits_table_wait());
        if shortens_wait {
            port.execute(shorten_wait).await?;
        }
        let result = self.upsert_mysql().await;
        if shortens_wait {
            port.execute(restore_wait).await?;
        }
        if start == Start::Joined && matches!(result, Ok(()) | Err(Cause::Busy)) {
            // The savepoint is gone in autocommit. It's also gone if `innodb_rollback_on_timeout`
            // has undone the user's earlier writes.
            let released = port.execute(sql::release(self.attempt)).await;
            if released.is_err() && result.is_err() {
                return Err(Stop::Error(self.entry.error(Failure::Ended)));
            }
            released?;
        }
        Ok(result?)
    }

    async fn upsert_mysql(&mut self) -> Result<(), Cause> {
        let Attempt { dialect, start, id, .. } = *self.attempt;
        let (port, covers_table) = (self.port, self.limits_table_wait());
        let execute = |statement| port.execute(mysql::limit_wait(dialect, covers_table, statement));
        let may_have_snapshot = start != Start::Own;
        if may_have_snapshot {
            // The reads below begin the snapshot if there is none, so they must follow all waits.
            for rows in self.batches() {
                execute(batch::lock_mysql(self.begin_batch(rows))).await?;
            }
        }
        for rows in self.batches() {
            let rows = self.begin_batch(rows);
            let seen = match may_have_snapshot {
                true => {
                    Some(port.execute(batch::writers_mysql(rows, false)).await?.unwrap_or_default())
                }
                false => None,
            };
            execute(batch::write_mysql(rows, id, seen)).await?;
        }
        Ok(())
    }

    async fn write_sqlite(&mut self) -> Result<Receipt, Stop> {
        let port = self.port;
        let previous = port.query(sqlite::BUSY_TIMEOUT).await?;
        let previous = previous.parse().map_err(|_| Cause::NoResult)?;
        port.execute(sqlite::set_busy_timeout(sqlite::SLICE_MILLIS)).await?;
        let mut result = Ok(None);
        for rows in self.batches() {
            result = port.execute(batch::write_sqlite(self.begin_batch(rows))).await;
            if result.is_err() {
                break;
            }
        }
        port.execute(sqlite::set_busy_timeout(previous)).await?;
        result?;
        let changed_token = port.query(sqlite::CHANGES).await? != "0";
        if self.attempt.start != Start::Own {
            // A savepoint would begin a transaction by itself, so it can't detect autocommit.
            match port.execute(sqlite::BEGIN).await {
                Err(Cause::InTransaction) => {}
                Err(cause) => return Err(cause.into()),
                Ok(_) => {
                    port.execute(sqlite::ROLLBACK).await?;
                    return Err(Cause::NoTransaction.into());
                }
            }
        }
        port.execute(sql::savepoint(self.attempt)).await?;
        Ok(Receipt { changed_token, ..Receipt::default() })
    }

    async fn write_h2(&mut self) -> Result<Receipt, Stop> {
        let mut receipt = Receipt::default();
        for row in 0..self.attempt.rows.len() {
            self.rows = row..row + 1;
            receipt.transaction_id = h2::write(self.port, self.attempt, row, self.slice()).await?;
        }
        Ok(receipt)
    }

    async fn write_mongodb(&mut self) -> Result<(), Stop> {
        for (row, (name, token)) in self.attempt.rows.iter().enumerate() {
            self.rows = row..row + 1;
            if self.port.query(mongodb::write(name, *token)).await? != token.to_string() {
                return Err(Cause::Rejected.into());
            }
        }
        Ok(())
    }
}
