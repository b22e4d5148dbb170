//! The core's protocol of a fenced transaction. `lib/fence/` carries out its actions.

use fencelock::Result;
use fencelock::fence::{self, DatabaseError, Options};
use fencelock_shared::javascript::{self, millis};
use napi_derive::napi;

use crate::errors::{NativeError, to_native_error};
use crate::lease::Lease;

/// The next thing to do, as data.
#[napi(object, object_from_js = false)]
#[derive(Default)]
pub struct Action {
    /// `execute`, `done`, `retry` or `rethrow`.
    pub kind: &'static str,
    /// The statement to execute, with `?` for each value.
    pub sql: Option<String>,
    /// The values of the statement.
    pub values: Option<Vec<String>>,
    /// The column whose value the statement reports.
    pub column: Option<&'static str>,
    /// The milliseconds to sleep before a retry.
    pub delay: Option<f64>,
    /// True if the retry needs a new lease.
    pub release: Option<bool>,
}

/// The state of one fenced transaction, with its retries.
#[napi]
pub struct Fence(fence::Fence);

impl Fence {
    /// Converts the options of a call, and passes them to one of the core's constructors.
    pub(crate) fn new(
        timeout: Option<f64>,
        evict_stale: bool,
        make: impl FnOnce(Options) -> Result<fence::Fence>,
    ) -> Result<Self, NativeError> {
        let fence =
            javascript::timeout(timeout).and_then(|timeout| make(Options { timeout, evict_stale }));
        fence.map(Fence).map_err(|e| to_native_error(&e))
    }
}

#[napi]
impl Fence {
    /// Returns the remaining timeout in milliseconds, if there is one.
    #[napi(catch_unwind)]
    pub fn time_left(&self) -> Option<f64> {
        self.0.time_left().map(millis)
    }

    /// Returns the milliseconds for getting a connection, if there is a limit.
    #[napi(catch_unwind)]
    pub fn pool_timeout(&self) -> Option<f64> {
        self.0.pool_timeout().map(millis)
    }

    /// Throws the error for `poolTimeout`, `autocommit`, `snapshot` or `ended`.
    #[napi(catch_unwind)]
    pub fn throw_error(&self, failure: String) -> Result<(), NativeError> {
        let error = javascript::failure(&failure).map(|failure| self.0.error(failure));
        Err(to_native_error(&error.unwrap_or_else(|unknown| unknown)))
    }

    /// Starts to check if the fence can join an open transaction.
    #[napi(catch_unwind)]
    pub fn check_join(&mut self, dialect: String) -> Result<Action, NativeError> {
        to_js(dialect.parse().and_then(|dialect| self.0.check_join(dialect)))
    }

    /// Starts to write the fence. `start` is `own`, `unverified` or `joined`.
    #[napi(catch_unwind)]
    pub fn write(
        &mut self,
        lease: &Lease,
        dialect: String,
        start: String,
    ) -> Result<Action, NativeError> {
        let start = javascript::start(&start).map_err(|e| to_native_error(&e))?;
        to_js(dialect.parse().and_then(|dialect| self.0.write(lease.core(), dialect, start)))
    }

    /// Starts the check before the commit. No driver of Node reports an idle connection.
    #[napi(catch_unwind)]
    pub fn verify(&mut self) -> Result<Action, NativeError> {
        to_js(self.0.verify(false))
    }

    /// Reports that the transaction has ended, so that its lease can be detached.
    #[napi(catch_unwind)]
    pub fn finish(&mut self) {
        self.0.finish();
    }

    /// Reports that a statement has succeeded, with the value of its column.
    #[napi(catch_unwind)]
    pub fn executed(&mut self, value: Option<String>) -> Result<Action, NativeError> {
        to_js(self.0.executed(value.as_deref()))
    }

    /// Reports that a statement has failed, or that the transaction couldn't begin.
    #[napi(catch_unwind)]
    pub fn failed(
        &mut self,
        sqlstate: Option<String>,
        code: Option<i64>,
        message: String,
    ) -> Result<Action, NativeError> {
        to_js(self.0.failed(&DatabaseError { sqlstate, code, message }))
    }
}

fn to_js(action: Result<fence::Action>) -> Result<Action, NativeError> {
    Ok(match action.map_err(|e| to_native_error(&e))? {
        fence::Action::Execute(statement) => Action {
            kind: "execute",
            sql: Some(statement.sql().to_owned()),
            values: Some(statement.values().to_vec()),
            column: statement.column(),
            ..Action::default()
        },
        fence::Action::Retry { delay, release } => Action {
            kind: "retry",
            delay: Some(millis(delay)),
            release: Some(release),
            ..Action::default()
        },
        fence::Action::Done => Action { kind: "done", ..Action::default() },
        fence::Action::Rethrow => Action { kind: "rethrow", ..Action::default() },
    })
}
