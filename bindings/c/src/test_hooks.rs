//! Functions for the tests of this binding. Optimised builds lack them, and so does the header.

use std::hash::{DefaultHasher, Hash, Hasher};

use fencelock::{Error, ErrorKind};
use fencelock_shared::handles;

use crate::call::call;
use crate::errors::{fencelock_code, fencelock_error};
use crate::options::{self, fencelock_client_options, fencelock_lock_options};
use crate::pointer::OutPtr;

/// Fails with the error kind of this number, from 0. Returns -1 if there is no such kind.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn fencelock_kind_for_test(
    number: usize,
    err: *mut *mut fencelock_error,
) -> fencelock_code {
    // SAFETY: the tests follow the rules in the header's preamble.
    let err = unsafe { OutPtr::new(err) };
    match ErrorKind::ALL.get(number) {
        Some(kind) => call(err, || Err(Error::new(*kind, kind.code()))),
        None => -1,
    }
}

/// Panics inside a call.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn fencelock_panic_for_test(
    err: *mut *mut fencelock_error,
) -> fencelock_code {
    // SAFETY: the tests follow the rules in the header's preamble.
    let err = unsafe { OutPtr::new(err) };
    call(err, || panic!("asked for by a test"))
}

/// Returns the number of open objects.
#[unsafe(no_mangle)]
pub extern "C" fn fencelock_open_count_for_test() -> usize {
    handles::open_count()
}

/// Returns a hash of the options that core would get, without the values of credentials.
#[unsafe(no_mangle)]
pub extern "C" fn fencelock_hash_options_for_test(
    client: *const fencelock_client_options,
    lock: *const fencelock_lock_options,
) -> u64 {
    let client = options::of_client(client);
    let lock = options::of_lock(lock);
    let mut hasher = DefaultHasher::new();
    format!("{client:?} {lock:?}").hash(&mut hasher);
    hasher.finish()
}
