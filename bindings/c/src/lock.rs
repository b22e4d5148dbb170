//! Locks, and waiting for them.

use std::ffi::{CString, c_char};
use std::ptr;
use std::sync::OnceLock;

use fencelock::{CallTimeout, Error, ErrorKind, Result};
use fencelock_shared::handles::HandleTarget;
use fencelock_shared::operation::wait;
use fencelock_shared::{CancelToken, operation};

use crate::call::{call, free, timeout_from_ms, value_or};
use crate::client::fencelock_client;
use crate::errors::{fencelock_code, fencelock_error};
use crate::lease::{Lease, fencelock_lease};
use crate::options::{self, fencelock_lock_options};
use crate::pointer::{self, Opaque, OutPtr};
use crate::text::{self, StrArg};

/// A distributed lock. Creating a lock object does not acquire anything. All threads may share it,
/// and each acquire is a separate waiter. Created by fencelock_lock_new(), freed by the caller with
/// fencelock_lock_free().
pub struct fencelock_lock {
    _private: (),
}

impl Opaque for fencelock_lock {
    type Value = Lock;
}

pub(crate) struct Lock {
    pub(crate) lock: operation::Lock,
    name: OnceLock<CString>,
}

impl HandleTarget for Lock {
    const TYPE_NAME: &'static str = "lock";
}

/// Creates a lock object. No I/O.
///
/// @param client The client; it may be freed before the lock.
/// @param name UTF-8, copied: 1 to 1024 bytes, not beginning with "~fl".
/// @param options NULL = the defaults. You still own them.
/// @param[out] lock The new lock, to be freed with fencelock_lock_free(); NULL on failure.
/// @param[out] err See fencelock_error.
/// @return FENCELOCK_OK; FENCELOCK_INVALID_ARGUMENT, with the allowed values in the message;
/// FENCELOCK_FORKED.
#[must_use]
#[unsafe(no_mangle)]
pub unsafe extern "C" fn fencelock_lock_new(
    client: *mut fencelock_client,
    name: *const c_char,
    options: *const fencelock_lock_options,
    lock: *mut *mut fencelock_lock,
    err: *mut *mut fencelock_error,
) -> fencelock_code {
    // SAFETY: see the header's preamble on strings and on output parameters.
    let (name, lock, err) = unsafe { (StrArg::new(name), OutPtr::new(lock), OutPtr::new(err)) };
    call(err, || {
        let out = lock.required("lock", ptr::null_mut())?;
        let client = pointer::get(client.cast_const())?;
        let name = name.required("name")?;
        let lock = client.lock([name], options::of_lock(options)?)?;
        out.write_object(Lock { lock, name: OnceLock::new() })
    })
}

/// Creates a lock over several names, which are acquired together or not at all. No I/O.
///
/// All clients acquire the names in sorted order, so two such locks never wait for each other. If
/// you lose one name, the others stay locked until your release or their deadline.
/// fencelock_lease_token_of() returns the token of each name.
///
/// @param client The client; it may be freed before the lock.
/// @param names UTF-8, copied.
/// @param names_len The number of names, at least 1.
/// @param options NULL = the defaults. They apply to each name. You still own them.
/// @param[out] lock As in fencelock_lock_new().
/// @param[out] err See fencelock_error.
/// @return As fencelock_lock_new().
#[must_use]
#[unsafe(no_mangle)]
pub unsafe extern "C" fn fencelock_lock_all_new(
    client: *mut fencelock_client,
    names: *const *const c_char,
    names_len: usize,
    options: *const fencelock_lock_options,
    lock: *mut *mut fencelock_lock,
    err: *mut *mut fencelock_error,
) -> fencelock_code {
    // SAFETY: see the header's preamble on output parameters.
    let (lock, err) = unsafe { (OutPtr::new(lock), OutPtr::new(err)) };
    call(err, || {
        let out = lock.required("lock", ptr::null_mut())?;
        let client = pointer::get(client.cast_const())?;
        // SAFETY: the caller promises that the array has `names_len` strings.
        let names = unsafe { text::array(names, names_len, "names")? };
        let lock = client.lock(names, options::of_lock(options)?)?;
        out.write_object(Lock { lock, name: OnceLock::new() })
    })
}

/// Returns the name of a lock. For several names, returns the first in the order of their bytes.
///
/// @return UTF-8, valid until the lock is freed; NULL for an invalid lock.
#[must_use]
#[unsafe(no_mangle)]
pub extern "C" fn fencelock_lock_name(lock: *const fencelock_lock) -> *const c_char {
    value_or(ptr::null(), || {
        let lock = pointer::get(lock)?;
        Ok(text::cached(&lock.name, lock.lock.name()))
    })
}

/// Frees a lock object. This releases nothing: leases stay held, and waits continue. NULL and a
/// freed lock have no effect.
#[unsafe(no_mangle)]
pub extern "C" fn fencelock_lock_free(lock: *mut fencelock_lock) {
    free(lock);
}

/// Makes an acquire use the lock's own timeout; see fencelock_lock_options_set_timeout_ms().
pub const FENCELOCK_DEFAULT_TIMEOUT: i64 = i64::MIN;

/// Converts the `timeout_ms` of an acquire.
pub(crate) fn call_timeout(millis: i64) -> Result<CallTimeout> {
    if millis == FENCELOCK_DEFAULT_TIMEOUT {
        return Ok(CallTimeout::NotGiven);
    }
    Ok(timeout_from_ms(millis)?.map_or(CallTimeout::Forever, CallTimeout::After))
}

/// Blocks the calling thread until it gets the lock. Signals are handled meanwhile, but do not end
/// the wait. To end it from another thread, use fencelock_acquire_async() or
/// fencelock_client_close().
///
/// @param lock The lock.
/// @param timeout_ms Milliseconds, up to 10 years; -1 to wait forever, or FENCELOCK_DEFAULT_TIMEOUT
/// for the lock's own. 0 makes one attempt, which neither queues nor overtakes a waiter. A burst of
/// calls or a slow server can delay the end of the wait, within the bounds in core/docs/api.md.
/// @param[out] lease The lease, to be freed with fencelock_lease_free(), which also releases it;
/// NULL on failure.
/// @param[out] err See fencelock_error.
/// @return FENCELOCK_OK if the lock is held. FENCELOCK_TIMEOUT if it was not acquired in time.
/// FENCELOCK_UNAVAILABLE if an outage lasts until the timeout, or for 30 s without one, or if the
/// client has more calls than the server answers in time.
/// FENCELOCK_AUTH_FAILED, FENCELOCK_CONFLICT or FENCELOCK_UNSUPPORTED if the backend rejects the
/// request. FENCELOCK_CLOSED, FENCELOCK_FORKED, FENCELOCK_INVALID_ARGUMENT.
#[must_use]
#[unsafe(no_mangle)]
pub unsafe extern "C" fn fencelock_acquire(
    lock: *mut fencelock_lock,
    timeout_ms: i64,
    lease: *mut *mut fencelock_lease,
    err: *mut *mut fencelock_error,
) -> fencelock_code {
    // SAFETY: see the header's preamble on output parameters.
    let (lease, err) = unsafe { (OutPtr::new(lease), OutPtr::new(err)) };
    call(err, || {
        let lease = lease.required("lease", ptr::null_mut())?;
        let lock = pointer::get(lock.cast_const())?;
        let timeout = call_timeout(timeout_ms)?;
        lease.write_object(Lease::new(wait(lock.lock.acquire(
            None,
            timeout,
            CancelToken::default().cancelled(),
        ))?))
    })
}

/// Acquires the lock if it is free and has no waiters. It never queues, and takes as long as
/// fencelock_acquire() with a timeout of 0.
///
/// @param lock The lock.
/// @param[out] lease As in fencelock_acquire(); NULL on failure.
/// @param[out] err See fencelock_error.
/// @return FENCELOCK_OK if the lock is held. FENCELOCK_TIMEOUT if it is taken, which counts as a
/// failure so that a caller that only checks for FENCELOCK_OK never works without the lock. All
/// other codes as in fencelock_acquire().
#[must_use]
#[unsafe(no_mangle)]
pub unsafe extern "C" fn fencelock_try_acquire(
    lock: *mut fencelock_lock,
    lease: *mut *mut fencelock_lease,
    err: *mut *mut fencelock_error,
) -> fencelock_code {
    // SAFETY: see the header's preamble on output parameters.
    let (lease, err) = unsafe { (OutPtr::new(lease), OutPtr::new(err)) };
    call(err, || {
        let lease = lease.required("lease", ptr::null_mut())?;
        let lock = pointer::get(lock.cast_const())?;
        match wait(lock.lock.try_acquire(None))? {
            Some(held) => lease.write_object(Lease::new(held)),
            None => {
                let name = lock.lock.name();
                Err(Error::new(ErrorKind::Timeout, format!("lock {name:?}: not free")))
            }
        }
    })
}
