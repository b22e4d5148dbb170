//! Functions for the tests of this binding. No header declares them.

use fencelock::{Error, ErrorKind};
use fencelock_shared::handles;

use crate::call::call;
use crate::errors::{fencelock_code, fencelock_error};
use crate::pointer::OutPtr;

/// Fails with the error kind of this number, from 0. Returns -1 if there is no such kind.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn fencelock_test_kind(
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
pub unsafe extern "C" fn fencelock_test_panic(err: *mut *mut fencelock_error) -> fencelock_code {
    // SAFETY: the tests follow the rules in the header's preamble.
    let err = unsafe { OutPtr::new(err) };
    call(err, || panic!("asked for by a test"))
}

/// Returns the number of open objects.
#[unsafe(no_mangle)]
pub extern "C" fn fencelock_test_open_count() -> usize {
    handles::open_count()
}
