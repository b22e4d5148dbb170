//! Functions for the tests of this binding. Optimised builds lack them, and so does the header.

use fencelock::{Error, ErrorKind};
use fencelock_shared::handles;

use crate::call::call;
use crate::errors::{fencelock_code, fencelock_error};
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
