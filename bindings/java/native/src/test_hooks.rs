//! The native methods of the tests' class `TestHooks`. An optimised build doesn't have them.

use fencelock::ErrorKind;
use jni::EnvUnowned;
use jni::errors::ThrowRuntimeExAndDefault;
use jni::objects::{JByteArray, JClass, JLongArray};
use jni::sys::jlong;

use crate::call::begin;

/// Returns the codes of all kinds of errors, so that a test can compare them with the classes.
#[unsafe(no_mangle)]
extern "system" fn Java_dev_fencelock_TestHooks_errorCodesForTest<'l>(
    mut env: EnvUnowned<'l>,
    _: JClass<'l>,
) -> JByteArray<'l> {
    env.with_env(|env| {
        let codes: Vec<_> = ErrorKind::ALL.iter().map(|kind| kind.code()).collect();
        env.byte_array_from_slice(codes.join(" ").as_bytes())
    })
    .resolve::<ThrowRuntimeExAndDefault>()
}

/// Returns the number of open handles, for tests that look for leaks.
#[unsafe(no_mangle)]
extern "system" fn Java_dev_fencelock_TestHooks_openHandlesForTest(
    _: EnvUnowned<'_>,
    _: JClass<'_>,
) -> jlong {
    fencelock_shared::handles::open_count() as jlong
}

/// Panics, at once or later, so that a test can check that Java gets an error.
#[unsafe(no_mangle)]
extern "system" fn Java_dev_fencelock_TestHooks_panicForTest<'l>(
    mut env: EnvUnowned<'l>,
    _: JClass<'l>,
    call_id: jlong,
    later: bool,
    out: JLongArray<'l>,
) -> JByteArray<'l> {
    begin::<_, _, ()>(&mut env, &out, call_id, |_, cancelled| {
        if !later {
            panic!("asked for by a test");
        }
        Ok(async move {
            cancelled.await;
            panic!("asked for by a test")
        })
    })
}
