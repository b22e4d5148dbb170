//! The native library of the Java package. It translates types, errors and cancellation between
//! Java and the core, and makes no decisions. The public classes are written in Java (`../fencelock`).
//!
//! It looks up no class and calls no method of Java, because class loaders in fat jars are
//! unpredictable. None of its threads is ever attached to the JVM, because an attached thread would
//! keep the JVM from exiting. Only numbers and bytes cross the border, and texts are UTF-8.
//!
//! Native code waits for a millisecond at most. Longer waits are in Java, where `interrupt` works. The
//! result of a call is allocated before the call starts, or an `OutOfMemoryError` could leave a lock
//! held. The library is never unloaded, because its threads would lose their code.

mod bytes;
mod call;
mod client;
mod completions;
mod fence;
mod lease;
mod lock;

use std::sync::Once;

use fencelock::ErrorKind;
use fencelock_shared::{exit, log, panic};
use jni::EnvUnowned;
use jni::errors::ThrowRuntimeExAndDefault;
use jni::objects::{JByteArray, JClass, JLongArray};
use jni::sys::jlong;

use crate::call::begin;

#[unsafe(no_mangle)]
extern "system" fn Java_dev_fencelock_Native_prepare(_: EnvUnowned<'_>, _: JClass<'_>) {
    static ONCE: Once = Once::new();
    ONCE.call_once(|| {
        log::install(completions::log);
        panic::log_panics();
        exit::release_at_exit();
    });
}

#[unsafe(no_mangle)]
extern "system" fn Java_dev_fencelock_Native_version<'l>(
    mut env: EnvUnowned<'l>,
    _: JClass<'l>,
) -> JByteArray<'l> {
    env.with_env(|env| env.byte_array_from_slice(env!("CARGO_PKG_VERSION").as_bytes()))
        .resolve::<ThrowRuntimeExAndDefault>()
}

/// Returns the codes of all kinds of errors, so that a test can compare them with the classes.
#[unsafe(no_mangle)]
extern "system" fn Java_dev_fencelock_Native_errorCodes<'l>(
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
extern "system" fn Java_dev_fencelock_Native_openHandles(
    _: EnvUnowned<'_>,
    _: JClass<'_>,
) -> jlong {
    fencelock_shared::handles::open_count() as jlong
}

/// Panics, at once or later, so that a test can check that Java gets an error.
#[unsafe(no_mangle)]
extern "system" fn Java_dev_fencelock_Native_panicForTest<'l>(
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
