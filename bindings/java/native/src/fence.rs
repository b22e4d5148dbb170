//! Provides the SQL of `fencelock::fence` for transactions in Java.

use fencelock::fence::{CONSTRAINT_NAME, Dialect};
use fencelock_shared::duration::TIMEOUT_RANGE;
use jni::EnvUnowned;
use jni::errors::ThrowRuntimeExAndDefault;
use jni::objects::{JByteArray, JClass, JLongArray};
use jni::sys::{jint, jlong};

use crate::bytes;
use crate::call::run_sync_text;

#[unsafe(no_mangle)]
extern "system" fn Java_dev_fencelock_Native_fenceConstraint<'l>(
    mut env: EnvUnowned<'l>,
    _: JClass<'l>,
) -> JByteArray<'l> {
    env.with_env(|env| env.byte_array_from_slice(CONSTRAINT_NAME.as_bytes()))
        .resolve::<ThrowRuntimeExAndDefault>()
}

#[unsafe(no_mangle)]
extern "system" fn Java_dev_fencelock_Native_fenceTable<'l>(
    mut env: EnvUnowned<'l>,
    _: JClass<'l>,
    database: JByteArray<'l>,
    out: JLongArray<'l>,
) -> JByteArray<'l> {
    run_sync_text(&mut env, &out, |env| {
        let database = bytes::text(env, &database, "database")?.parse::<Dialect>()?;
        Ok(database.create_table().to_owned())
    })
}

#[unsafe(no_mangle)]
extern "system" fn Java_dev_fencelock_Native_fenceSql<'l>(
    mut env: EnvUnowned<'l>,
    _: JClass<'l>,
    database: JByteArray<'l>,
    seconds: jlong,
    nanos: jint,
    out: JLongArray<'l>,
) -> JByteArray<'l> {
    run_sync_text(&mut env, &out, |env| {
        let database = bytes::text(env, &database, "database")?.parse::<Dialect>()?;
        Ok(database.fence_sql(bytes::time(seconds, nanos, "timeout", TIMEOUT_RANGE)?))
    })
}
