//! The native methods of `NativeFence`.

use std::sync::{Arc, Mutex, PoisonError};

use fencelock::Result;
use fencelock::fence::{Action, DatabaseError, Dialect, Failure, Fence, Options, Start};
use fencelock_shared::duration::TIMEOUT_RANGE;
use fencelock_shared::handles::HandleTarget;
use fencelock_shared::model::ToModel;
use fencelock_shared::operation::{Lease, Lock};
use jni::objects::{JByteArray, JClass, JLongArray};
use jni::sys::{jint, jlong};
use jni::{Env, EnvUnowned};

use crate::bytes;
use crate::call::{get, handle, run_sync, run_sync_text};

/// The values of `Fence.Start`, by their ordinal.
const STARTS: [Start; 3] = [Start::Own, Start::Unverified, Start::Joined];

struct SharedFence(Mutex<Fence>);

impl HandleTarget for SharedFence {
    const TYPE_NAME: &'static str = "transaction";
}

fn with_fence<T>(fence: jlong, work: impl FnOnce(&mut Fence) -> T) -> Result<T> {
    let fence = get::<SharedFence>(fence)?;
    Ok(work(&mut fence.0.lock().unwrap_or_else(PoisonError::into_inner)))
}

/// Sends an event, and returns the kind and the fields of the next action. NUL separates them,
/// because no name can contain it.
fn next_action(fence: jlong, event: impl FnOnce(&mut Fence) -> Result<Action>) -> Result<String> {
    Ok(match with_fence(fence, event)?? {
        Action::Execute(statement) => {
            let values = statement.values().iter().map(String::as_str);
            ["execute", statement.sql()].into_iter().chain(values).collect::<Vec<_>>().join("\0")
        }
        Action::Done => "done".into(),
        Action::Retry { delay, release } => format!("retry\0{}\0{release}", delay.as_nanos()),
        Action::Rethrow => "rethrow".into(),
    })
}

fn dialect(env: &Env<'_>, database: &JByteArray<'_>) -> Result<Dialect> {
    bytes::text(env, database, "database")?.parse()
}

#[unsafe(no_mangle)]
extern "system" fn Java_dev_fencelock_Native_fenceTable<'l>(
    mut env: EnvUnowned<'l>,
    _: JClass<'l>,
    database: JByteArray<'l>,
    out: JLongArray<'l>,
) -> JByteArray<'l> {
    run_sync_text(&mut env, &out, |env| Ok(dialect(env, &database)?.create_table().to_owned()))
}

#[unsafe(no_mangle)]
extern "system" fn Java_dev_fencelock_Native_fence<'l>(
    mut env: EnvUnowned<'l>,
    _: JClass<'l>,
    owner: jlong,
    is_lease: bool,
    seconds: jlong,
    nanos: jint,
    evict_stale: bool,
    out: JLongArray<'l>,
) -> JByteArray<'l> {
    run_sync(&mut env, &out, |_| {
        let timeout = bytes::time(seconds, nanos, "timeout", TIMEOUT_RANGE)?;
        let options = Options { timeout, evict_stale };
        let fence = match is_lease {
            true => Fence::for_lease(&*get::<Lease>(owner)?, options)?,
            false => Fence::for_lock(&*get::<Lock>(owner)?, options)?,
        };
        handle(Arc::new(SharedFence(Mutex::new(fence))))
    })
}

#[unsafe(no_mangle)]
extern "system" fn Java_dev_fencelock_Native_fenceTimeLeft<'l>(
    mut env: EnvUnowned<'l>,
    _: JClass<'l>,
    fence: jlong,
    out: JLongArray<'l>,
) -> JByteArray<'l> {
    run_sync(&mut env, &out, |_| {
        let left = with_fence(fence, |fence| fence.time_left())?;
        Ok(left.map_or(-1, |left| left.as_nanos().try_into().unwrap_or(jlong::MAX)))
    })
}

#[unsafe(no_mangle)]
extern "system" fn Java_dev_fencelock_Native_fenceNoTransaction<'l>(
    mut env: EnvUnowned<'l>,
    _: JClass<'l>,
    fence: jlong,
    was_written: bool,
    out: JLongArray<'l>,
) -> JByteArray<'l> {
    let failure = if was_written { Failure::Ended } else { Failure::Autocommit };
    run_sync_text(&mut env, &out, |_| with_fence(fence, |fence| fence.error(failure).to_json()))
}

#[unsafe(no_mangle)]
extern "system" fn Java_dev_fencelock_Native_fenceCheckJoin<'l>(
    mut env: EnvUnowned<'l>,
    _: JClass<'l>,
    fence: jlong,
    database: JByteArray<'l>,
    out: JLongArray<'l>,
) -> JByteArray<'l> {
    run_sync_text(&mut env, &out, |env| {
        next_action(fence, |fence| fence.check_join(dialect(env, &database)?))
    })
}

#[unsafe(no_mangle)]
extern "system" fn Java_dev_fencelock_Native_fenceWrite<'l>(
    mut env: EnvUnowned<'l>,
    _: JClass<'l>,
    fence: jlong,
    lease: jlong,
    database: JByteArray<'l>,
    start: jint,
    out: JLongArray<'l>,
) -> JByteArray<'l> {
    run_sync_text(&mut env, &out, |env| {
        let (lease, dialect) = (get::<Lease>(lease)?, dialect(env, &database)?);
        next_action(fence, |fence| fence.write(&lease, dialect, STARTS[start as usize]))
    })
}

/// JDBC doesn't tell if a transaction is open, so the connection never counts as idle.
#[unsafe(no_mangle)]
extern "system" fn Java_dev_fencelock_Native_fenceVerify<'l>(
    mut env: EnvUnowned<'l>,
    _: JClass<'l>,
    fence: jlong,
    out: JLongArray<'l>,
) -> JByteArray<'l> {
    run_sync_text(&mut env, &out, |_| next_action(fence, |fence| fence.verify(false)))
}

#[unsafe(no_mangle)]
extern "system" fn Java_dev_fencelock_Native_fenceExecuted<'l>(
    mut env: EnvUnowned<'l>,
    _: JClass<'l>,
    fence: jlong,
    value: JByteArray<'l>,
    out: JLongArray<'l>,
) -> JByteArray<'l> {
    run_sync_text(&mut env, &out, |env| {
        let value = bytes::maybe_text(env, &value)?;
        next_action(fence, |fence| fence.executed(value.as_deref()))
    })
}

/// A `code` of 0 means that the driver has none.
#[unsafe(no_mangle)]
extern "system" fn Java_dev_fencelock_Native_fenceFailed<'l>(
    mut env: EnvUnowned<'l>,
    _: JClass<'l>,
    fence: jlong,
    state: JByteArray<'l>,
    code: jint,
    message: JByteArray<'l>,
    out: JLongArray<'l>,
) -> JByteArray<'l> {
    run_sync_text(&mut env, &out, |env| {
        let error = DatabaseError {
            sqlstate: bytes::maybe_text(env, &state)?,
            code: (code != 0).then_some(code.into()),
            message: bytes::text(env, &message, "message")?,
        };
        next_action(fence, |fence| fence.failed(&error))
    })
}

#[unsafe(no_mangle)]
extern "system" fn Java_dev_fencelock_Native_freeFence(
    _: EnvUnowned<'_>,
    _: JClass<'_>,
    fence: jlong,
) {
    crate::lease::free::<SharedFence>(fence);
}
