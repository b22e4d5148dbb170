//! A database that replies like a healthy one, unless a test has scripted another reply.

use super::super::Dialect::{H2, Mariadb, Mongodb, Mysql, Postgresql, Sqlite};
use super::super::*;

pub(super) const DIALECTS: [Dialect; 5] = [Postgresql, Mysql, Mariadb, Sqlite, Mongodb];
pub(super) const STARTS: [Start; 3] = [Start::Own, Start::Unverified, Start::Joined];

/// The token of each name of the lease under test.
pub(super) const TOKEN: u64 = 50;
/// The id of each attempt. Its jitter is the whole backoff.
pub(super) const ID: OwnerId = OwnerId::from_bits(u32::MAX as u128);

// Texts that identify a statement.
pub(super) const UPSERT: &str = "INSERT INTO fencelock_fence";
pub(super) const PG_LIMIT: &str = "SELECT set_config('fencelock.saved'";
pub(super) const PG_STATUS: &str = "txid_status";
pub(super) const PG_BLOCKER: &str = "concat(token, ' ', pid)";
pub(super) const PG_FIRST_HELD: &str = "SELECT classid FROM label";
pub(super) const PG_ANY_LARGE: &str = "SELECT 'large'";
pub(super) const PG_HELD_BY_LARGE: &str = "f.xmax";
pub(super) const PG_EVICT: &str = "pg_terminate_backend";
pub(super) const MYSQL_WRITER: &str = "CONCAT_WS(' ', token, transaction_id) AS fencelock";
pub(super) const MYSQL_WRITERS: &str = "GROUP_CONCAT";
pub(super) const MYSQL_IN_TRANSACTION: &str = "@@transaction_read_only";

/// Returns sorted names.
pub(super) fn names(count: usize) -> &'static [&'static str] {
    (0..count).map(|number| &*format!("{number:06}").leak()).collect::<Vec<_>>().leak()
}

/// Returns the number of rows that fit into one statement.
pub(super) fn batch_size(dialect: Dialect) -> usize {
    match dialect {
        Postgresql => 4096,
        Mysql | Mariadb => 512,
        Sqlite => 256,
        H2 | Mongodb => 1,
    }
}

/// Returns names that need two statements, with one name in the second.
pub(super) fn two_batches(dialect: Dialect) -> &'static [&'static str] {
    names(batch_size(dialect) + 1)
}

pub(super) fn value(text: &str) -> Reply {
    Ok(Some(text.to_owned()))
}

pub(super) fn state(sqlstate: &str) -> Reply {
    Err(DatabaseError { sqlstate: Some(sqlstate.to_owned()), ..DatabaseError::default() })
}

pub(super) fn code(code: i64) -> Reply {
    Err(DatabaseError { code: Some(code), ..DatabaseError::default() })
}

pub(super) fn message(text: &str) -> Reply {
    Err(DatabaseError { message: text.to_owned(), ..DatabaseError::default() })
}

pub(super) fn retry(millis: u64, release: bool) -> Action {
    Action::Retry { delay: Duration::from_millis(millis), release }
}

pub(super) fn timeout(millis: u64) -> Options {
    Options { timeout: Some(Duration::from_millis(millis)), evict_stale: false }
}

/// Checks the kind of an error, and a part of its message.
#[track_caller]
pub(super) fn assert_fails(result: Result<Action>, kind: ErrorKind, text: &str) {
    let error = result.unwrap_err();
    assert!(error.kind() == kind && error.to_string().contains(text), "{error:?}");
}

/// One call of `transaction`, with its database and its clock.
pub(super) struct Script {
    pub(super) machine: Machine,
    pub(super) names: &'static [&'static str],
    pub(super) now: u64,
    pub(super) is_held: bool,
    /// All statements so far.
    pub(super) log: Vec<Statement>,
    dialect: Dialect,
    /// Each entry answers the next statement that contains its text, after its delay.
    replies: Vec<(&'static str, u64, Reply)>,
}

impl Script {
    pub(super) fn new(dialect: Dialect) -> Self {
        Self::for_lock(dialect, Options::default())
    }

    pub(super) fn for_lock(dialect: Dialect, options: Options) -> Self {
        Self::create(dialect, options, true)
    }

    pub(super) fn for_lease(dialect: Dialect, options: Options) -> Self {
        Self::create(dialect, options, false)
    }

    fn create(dialect: Dialect, options: Options, owns_lease: bool) -> Self {
        let name = Name::new("x").unwrap();
        let machine = Machine::new(name, 1, options, owns_lease, Instant::default()).unwrap();
        let (log, replies) = (Vec::new(), Vec::new());
        Script { machine, names: &["x"], now: 0, is_held: true, log, dialect, replies }
    }

    /// Scripts the reply to the next statement that contains `text`.
    pub(super) fn on(&mut self, text: &'static str, reply: Reply) -> &mut Self {
        self.after(0, text, reply)
    }

    pub(super) fn after(&mut self, millis: u64, text: &'static str, reply: Reply) -> &mut Self {
        self.replies.push((text, millis, reply));
        self
    }

    /// Scripts the reply to the next write of a row.
    pub(super) fn on_write(&mut self, millis: u64, reply: Reply) -> &mut Self {
        self.after(millis, if self.dialect == Mongodb { "findAndModify" } else { UPSERT }, reply)
    }

    /// Lets the next write find the token of a newer holder.
    pub(super) fn reject(&mut self) -> &mut Self {
        let reply = if self.dialect == Mongodb { value("60") } else { message(CONSTRAINT_NAME) };
        self.on_write(0, reply)
    }

    /// Lets the next write fail after `millis`, because another transaction holds the row.
    pub(super) fn block(&mut self, millis: u64) -> &mut Self {
        let reply = match self.dialect {
            Postgresql => state("55P03"),
            Mysql | Mariadb => code(1205),
            Sqlite => message("database is locked"),
            H2 => code(50200),
            Mongodb => code(112),
        };
        self.on_write(millis, reply)
    }

    pub(super) fn write(&mut self, start: Start) -> Result<Action> {
        let row = |name: &&str| (Name::new(name).unwrap(), Token::new_clamped(TOKEN));
        let rows = self.names.iter().map(row).collect();
        let attempt = Attempt { rows, dialect: self.dialect, start, id: ID };
        let action = self.machine.write(attempt, self.moment());
        self.run(action)
    }

    /// Writes the fence, and follows each retry that comes without a delay.
    pub(super) fn enter(&mut self, start: Start) -> Result<Action> {
        loop {
            match self.write(start)? {
                Action::Retry { delay: Duration::ZERO, .. } => {}
                action => return Ok(action),
            }
        }
    }

    pub(super) fn check_join(&mut self) -> Result<Action> {
        let action = self.machine.check_join(self.dialect, self.moment());
        self.run(action)
    }

    pub(super) fn verify(&mut self, is_idle: bool) -> Result<Action> {
        let action = self.machine.verify(is_idle, self.moment());
        self.run(action)
    }

    pub(super) fn commit(&mut self) -> Result<Action> {
        let action = self.machine.commit(self.moment());
        self.run(action)
    }

    /// Returns the statements so far that contain `text`.
    pub(super) fn ran(&self, text: &str) -> Vec<&Statement> {
        self.log.iter().filter(|statement| statement.sql().contains(text)).collect()
    }

    pub(super) fn moment(&self) -> Moment {
        Moment { now: Instant::from_nanos(self.now * 1_000_000), is_held: self.is_held }
    }

    fn run(&mut self, mut action: Result<Action>) -> Result<Action> {
        while let Ok(Action::Execute(statement)) = action {
            let sql = statement.sql();
            if self.dialect != Mongodb {
                assert!(!sql.contains(['%', ':']), "{sql}");
                assert_eq!(sql.matches('?').count(), statement.values().len(), "{sql}");
            }
            let reply = match self.replies.iter().position(|(text, ..)| sql.contains(text)) {
                Some(index) => {
                    let (_, millis, reply) = self.replies.remove(index);
                    self.now += millis;
                    reply
                }
                None => self.healthy_reply(sql),
            };
            self.log.push(statement);
            assert!(self.log.len() < 10_000, "the procedure doesn't end");
            action = self.machine.reply(reply, self.moment());
        }
        action
    }

    /// Returns the reply inside an open transaction, while no other holder is there.
    fn healthy_reply(&self, sql: &str) -> Reply {
        match self.dialect {
            Postgresql if sql.contains(UPSERT) => value("700 top"),
            Postgresql if sql.starts_with(PG_LIMIT) => value("77s"),
            Postgresql if sql.contains(PG_STATUS) => value("open"),
            Mysql | Mariadb if sql.contains("count(*)") => {
                value(&sql.matches("UNHEX").count().to_string())
            }
            Mysql | Mariadb if sql.ends_with("NOWAIT") => value(&ID.to_string()),
            Mysql | Mariadb if sql.contains(MYSQL_IN_TRANSACTION) => code(1568),
            Sqlite if sql == "PRAGMA busy_timeout" => value("5000"),
            Sqlite if sql.contains("changes()") => value("1"),
            Sqlite if sql == "BEGIN" => message("cannot start a transaction within a transaction"),
            Mongodb => value(&TOKEN.to_string()),
            _ => Ok(None),
        }
    }
}
