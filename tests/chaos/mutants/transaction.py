"""Mutants of the fence's protocol. Each is a name, then file, old text, new text, and so on."""

FOLDER = "core/src/fence/machine/"
ERRORS = FOLDER + "errors.rs"
MACHINE = FOLDER + "mod.rs"
WRITE = FOLDER + "write.rs"
SQL = FOLDER + "sql.rs"
VERIFY = FOLDER + "verify.rs"

MUTANTS = [
    # The start of a transaction.
    ("transaction: a semaphore is fenced", MACHINE, "if limit != 1 {", "if limit == 0 {"),
    ("transaction: a joined transaction begins again", MACHINE,
           "self != Start::Joined", "true"),
    ("transaction: the user's lease is replaced", WRITE,
           "if !self.entry.owns_lease || !self.attempt", "if !self.attempt"),
    ("transaction: a rejected lease is kept", WRITE,
           "self.entry.retry(self.attempt.id, now, true)", "self.entry.retry(self.attempt.id, now, false)"),
    ("transaction: a conflict is retried forever", WRITE,
           "None => since.until(now) < RETRY_BUDGET,", "None => since <= now,"),
    ("transaction: a later name hides a rejection on PostgreSQL", WRITE,
           "id, self.slice())).await;\n            if result.is_err() {", "id, self.slice())).await;\n            if false {"),
    ("transaction: a later name hides a rejection on SQLite", WRITE,
           "*token)).await;\n            if result.is_err() {", "*token)).await;\n            if false {"),
    ("transaction: MongoDB's higher token is ignored", WRITE,
           ".await? != token.to_string() {", ".await?.is_empty() {"),
    ("transaction: a savepoint passes for a transaction", WRITE,
           "if level != postgresql::TOP_LEVEL {", "if level.is_empty() {"),
    ("transaction: autocommit passes on PostgreSQL", WRITE,
           ".await? != postgresql::OPEN {", ".await?.is_empty() {"),
    ("transaction: autocommit passes on MySQL", WRITE,
           "if start == Start::Unverified {\n            // In autocommit", "if false {\n            // In autocommit"),
    ("transaction: autocommit passes on SQLite", WRITE,
           "if self.attempt.start != Start::Own {\n            // A savepoint", "if false {\n            // A savepoint"),
    ("transaction: MySQL's snapshot isn't compared", WRITE,
           "let may_have_snapshot = start != Start::Own",
           "let may_have_snapshot = start == Start::Joined"),
    ("transaction: MySQL's snapshot begins before the wait", WRITE,
           "if may_have_snapshot {", "if false {"),
    ("transaction: a replica gives no UNFENCED", ERRORS,
           "Cause::ReadOnly => self.error(Failure::ReadOnly),", "Cause::ReadOnly => return Ok(Action::Done),"),
    ("transaction: an unknown failure counts as success", ERRORS,
           "_ => return Ok(Action::Rethrow),", "_ => return Ok(Action::Done),"),

    # The wait at the row.
    ("transaction: a slice can be zero, which is no limit", WRITE,
           ".clamp(MIN_SLICE, SLICE)", ".min(SLICE)"),
    ("transaction: MySQL's setting isn't restored", WRITE,
           "port.execute(mysql::RESTORE_WAIT).await?;", ""),
    ("transaction: the lookup rolls back a joined transaction", WRITE,
           "Dialect::Mariadb => self.attempt.start.can_restart(),", "Dialect::Mariadb => true,"),
    ("transaction: a rollback by a timeout goes unnoticed", WRITE,
           "Ok(()) | Err(Cause::Busy)", "Ok(())"),
    ("transaction: a lease waits for itself forever", WRITE, "|| waited >= RETRY_BUDGET", ""),
    ("transaction: an unknown session is awaited forever", WRITE,
           "self.waited(now) < UNKNOWN_BLOCKER_BUDGET", "self.waited(now) < Duration::MAX"),
    ("transaction: eviction without the option", WRITE,
           "if self.entry.options.evict_stale\n                    && is_held", "if is_held"),
    ("transaction: a lost lease evicts", WRITE, "&& is_held\n", "\n"),
    ("transaction: a newer holder is evicted", WRITE, "&& token < own_token", "&& token != own_token"),
    ("transaction: a lease evicts itself", WRITE, "&& token < own_token", "&& token <= own_token"),
    ("transaction: eviction without a wait", WRITE, "&& waited >= SLICE", ""),
    ("transaction: a session is evicted after its commit", WRITE,
           "dirty.filter(|dirty| Some(dirty) != clean.as_ref())", "dirty.or(clean)"),
    ("transaction: a statement by hand keeps an earlier session", SQL,
           "transaction_id = UUID()", "transaction_id = transaction_id"),

    # The checks before a join and before the commit.
    ("transaction: a snapshot is joined", VERIFY,
           'Ok(level.to_ascii_lowercase().ends_with("committed"))', "Ok(!level.is_empty())"),
    ("transaction: an earlier fence counts after a failed one", MACHINE,
           "fn write(&mut self, attempt: Attempt, moment: Moment) -> Result<Action> {\n"
           "        self.entry.written = None;",
           "fn write(&mut self, attempt: Attempt, moment: Moment) -> Result<Action> {"),
    ("transaction: an aborted transaction commits", VERIFY,
           "Ok(true) => Ok(Action::Done),\n        Ok(false) | Err",
           "Ok(true) | Err(Cause::Aborted) => Ok(Action::Done),\n        Ok(false) | Err"),
    ("transaction: work after a commit passes on PostgreSQL", VERIFY,
           "is_idle && status == postgresql::COMMITTED", "status == postgresql::COMMITTED"),
    ("transaction: work after a commit passes on SQLite", VERIFY,
           "is_idle && receipt.changed_token", "receipt.changed_token"),
    ("transaction: a rollback passes on PostgreSQL", VERIFY,
           "is_idle && status == postgresql::COMMITTED", "is_idle && !status.is_empty()"),
    ("transaction: a rollback passes on SQLite", VERIFY, "is_idle && receipt.changed_token", "is_idle"),
    ("transaction: another holder after a commit goes unnoticed", VERIFY,
           "may_be_safe && was_last_writer(port, attempt).await?", "may_be_safe"),
    ("transaction: only the first name is checked after a commit", VERIFY,
           "for (name, token) in &attempt.rows {", "for (name, token) in &attempt.rows[..1] {"),
]
