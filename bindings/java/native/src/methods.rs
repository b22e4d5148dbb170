//! Macros that define the methods of Java's class `Native`, each from a name and a closure.
//!
//! The closure's parameters with a type are those of the method, in their order.

/// Defines a method that takes and returns only numbers.
macro_rules! plain {
    ($name:ident, |$($arg:ident: $type:ty),*| $(-> $result:ty)? $body:block) => {
        export!($name, |_env, $($arg: $type),*| $(-> $result)? $body);
    };
}

/// Defines a method that returns an `Option` of a text, as UTF-8 or null.
macro_rules! text {
    ($name:ident, |$arg:ident: $type:ty| $body:expr) => {
        export!($name, |mut env, $arg: $type| -> jni::objects::JByteArray<'l> {
            $crate::call::return_text(&mut env, || $body)
        });
    };
}

/// Defines a method for `Call.now`, whose last parameter is `out`; see [`run_sync`](crate::call::run_sync).
macro_rules! immediate {
    ($name:ident, |$env:pat_param, $($arg:ident: $type:ty),*| $body:expr) => {
        export!($name, |mut env, $($arg: $type,)* out: jni::objects::JLongArray<'l>|
            -> jni::objects::JByteArray<'l> {
            $crate::call::run_sync(&mut env, &out, |$env| $body)
        });
    };
}

/// Defines a method that may wait, whose parameters begin with the call's id and end with `out`;
/// see [`begin`](crate::call::begin).
macro_rules! operation {
    ($name:ident, |$env:pat_param, $cancelled:pat_param, $($arg:ident: $type:ty),*| $body:expr) => {
        export!($name, |mut env, id: jni::sys::jlong, $($arg: $type,)* out: jni::objects::JLongArray<'l>|
            -> jni::objects::JByteArray<'l> {
            $crate::call::begin(&mut env, &out, id, |$env, $cancelled| $body)
        });
    };
}

/// Defines any method. Its first parameter is JNI's environment, which has the lifetime `'l`.
macro_rules! export {
    ($name:ident, |$env:pat_param $(, $arg:ident: $type:ty)*| $(-> $result:ty)? $body:block) => {
        const _: () = {
            #[unsafe(export_name = concat!("Java_dev_fencelock_Native_", stringify!($name)))]
            extern "system" fn method<'l>(
                $env: jni::EnvUnowned<'l>,
                _: jni::objects::JClass<'l>,
                $($arg: $type),*
            ) $(-> $result)? $body
        };
    };
}
