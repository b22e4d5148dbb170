//! The native methods of `NativeFence`.

use std::sync::{Arc, Mutex, PoisonError};

use fencelock::Result;
use fencelock::fence::{Action, DatabaseError, Dialect, Failure, Fence};
use fencelock_shared::arguments;
use fencelock_shared::handles::HandleTarget;
use fencelock_shared::model::ToModel;
use fencelock_shared::operation::{Lease, Lock};
use jni::Env;
use jni::sys::{jint, jlong};

use crate::bytes::{self, Text};
use crate::call::{free, get, handle};

struct SharedFence(Mutex<Fence>);

impl HandleTarget for SharedFence {
    const TYPE_NAME: &'static str = "transaction";
}

fn with_fence<T>(fence: jlong, work: impl FnOnce(&mut Fence) -> T) -> Result<T> {
    let fence = get::<SharedFence>(fence)?;
    Ok(work(&mut fence.0.lock().unwrap_or_else(PoisonError::into_inner)))
}

/// Sends an event, and returns the JSON of the next action.
fn next_action(fence: jlong, event: impl FnOnce(&mut Fence) -> Result<Action>) -> Result<String> {
    Ok(with_fence(fence, event)??.to_json())
}

fn dialect(env: &Env<'_>, database: &Text<'_>) -> Result<Dialect> {
    bytes::text(env, database, "database")?.parse()
}

immediate!(fenceTable, |env, database: Text<'l>| {
    Ok(dialect(env, &database)?.create_table().to_owned())
});

immediate!(fence, |_, owner: jlong, is_lease: bool, timeout: f64, evict_stale: bool| {
    let timeout = arguments::timeout(bytes::time(timeout))?;
    let fence = match is_lease {
        true => Fence::for_lease(&*get::<Lease>(owner)?, timeout, evict_stale)?,
        false => Fence::for_lock(&*get::<Lock>(owner)?, timeout, evict_stale)?,
    };
    handle(Arc::new(SharedFence(Mutex::new(fence))))
});

immediate!(fenceTimeLeft, |_, fence: jlong| {
    let left = with_fence(fence, |fence| fence.time_left())?;
    Ok(left.map_or(-1, |left| left.as_nanos().try_into().unwrap_or(jlong::MAX)))
});

immediate!(fenceNoTransaction, |_, fence: jlong, was_written: bool| {
    let failure = if was_written { Failure::Ended } else { Failure::Autocommit };
    with_fence(fence, |fence| fence.error(failure).to_json())
});

immediate!(fenceCheckJoin, |env, fence: jlong, database: Text<'l>| {
    next_action(fence, |fence| fence.check_join(dialect(env, &database)?))
});

immediate!(fenceWrite, |env, fence: jlong, lease: jlong, database: Text<'l>, start: Text<'l>| {
    let (lease, start) = (get::<Lease>(lease)?, bytes::text(env, &start, "start")?.parse()?);
    next_action(fence, |fence| fence.write(&lease, dialect(env, &database)?, start))
});

// JDBC doesn't tell if a transaction is open, so the connection never counts as idle.
immediate!(fenceVerify, |_, fence: jlong| next_action(fence, |fence| fence.verify(false)));

immediate!(fenceCommit, |_, fence: jlong| next_action(fence, Fence::commit));

immediate!(fenceExecuted, |env, fence: jlong, value: Text<'l>| {
    let value = bytes::maybe_text(env, &value)?;
    next_action(fence, |fence| fence.executed(value.as_deref()))
});

immediate!(fenceFailed, |env, fence: jlong, state: Text<'l>, code: jint, message: Text<'l>| {
    let error = DatabaseError {
        sqlstate: bytes::maybe_text(env, &state)?,
        // A driver without codes reports 0.
        code: (code != 0).then_some(code.into()),
        message: bytes::text(env, &message, "message")?,
    };
    next_action(fence, |fence| fence.failed(&error))
});

plain!(freeFence, |fence: jlong| { free::<SharedFence>(fence) });
