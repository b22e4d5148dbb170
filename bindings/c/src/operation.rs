//! Acquiring a lock without blocking a thread.

use std::ffi::c_void;
use std::ptr;

use fencelock::Result;
use fencelock_shared::handles::HandleTarget;
use fencelock_shared::operation::start;
use fencelock_shared::runtime::check_not_exiting;
use fencelock_shared::{CancelToken, Runtime, codes, operation};

use crate::call::{call, catch, free, null_argument};
use crate::errors::{self, FENCELOCK_OK, fencelock_code, fencelock_error};
use crate::lease::{Lease, fencelock_lease};
use crate::lock::{call_timeout, fencelock_lock};
use crate::pointer::{self, Opaque, OutPtr};

/// An acquire in the background. Created by fencelock_acquire_async(), freed by the caller with
/// fencelock_op_free(), before or after its end.
pub struct fencelock_op {
    _private: (),
}

impl Opaque for fencelock_op {
    type Value = AsyncAcquire;
}

pub(crate) struct AsyncAcquire(CancelToken);

impl HandleTarget for AsyncAcquire {
    const TYPE_NAME: &'static str = "operation";
}

/// Receives the result of fencelock_acquire_async(). It runs exactly once, on a thread of the
/// library, with all signals of the host blocked, and possibly before fencelock_acquire_async() has
/// returned. It may call the library, and may block without delaying other callbacks, but must
/// neither throw nor longjmp out.
///
/// @param code FENCELOCK_OK, or an error code as from fencelock_acquire(); FENCELOCK_CANCELLED
/// after fencelock_op_cancel().
/// @param lease The lease, which is now yours: free it with fencelock_lease_free(); NULL on
/// failure.
/// @param err The error, which is now yours: free it with fencelock_error_free(); NULL on success.
/// @param user_data The pointer that you passed to fencelock_acquire_async().
pub type fencelock_acquire_callback = Option<
    unsafe extern "C" fn(
        code: fencelock_code,
        lease: *mut fencelock_lease,
        err: *mut fencelock_error,
        user_data: *mut c_void,
    ),
>;

/// A function of the host and its `user_data`.
struct Callback {
    function: unsafe extern "C" fn(
        fencelock_code,
        *mut fencelock_lease,
        *mut fencelock_error,
        *mut c_void,
    ),
    user_data: *mut c_void,
}

// SAFETY: the header says that the function runs on another thread and gets this pointer there.
// This library never dereferences the pointer.
unsafe impl Send for Callback {}

impl Callback {
    fn run(self, outcome: Result<operation::Lease>) {
        let lease_object = outcome.and_then(|lease| pointer::new(Lease::new(lease)));
        let (code, lease, err) = match lease_object {
            Ok(lease) => (FENCELOCK_OK, lease, ptr::null_mut()),
            Err(error) => (codes::number(error.kind()), ptr::null_mut(), errors::new_object(error)),
        };
        // SAFETY: the caller of `fencelock_acquire_async` passed a function of this type, which
        // does not unwind.
        unsafe { (self.function)(code, lease, err, self.user_data) }
    }
}

/// Starts waiting for the lock, and passes the result to your function. Never blocks.
///
/// @param lock The lock; it may be freed before the end.
/// @param timeout_ms As in fencelock_acquire().
/// @param callback The function; see fencelock_acquire_callback. It runs exactly once if this call
/// returns FENCELOCK_OK, and never otherwise. If the process ends first, it may not run at all.
/// @param user_data Passed to the function unchanged.
/// @param[out] op The operation, to be freed with fencelock_op_free(); NULL on failure. You may
/// pass NULL if you will not cancel.
/// @param[out] err See fencelock_error.
/// @return FENCELOCK_OK if the wait has started. FENCELOCK_INVALID_ARGUMENT, FENCELOCK_FORKED;
/// FENCELOCK_CLOSED when the process is exiting.
#[must_use]
#[unsafe(no_mangle)]
pub unsafe extern "C" fn fencelock_acquire_async(
    lock: *mut fencelock_lock,
    timeout_ms: i64,
    callback: fencelock_acquire_callback,
    user_data: *mut c_void,
    op: *mut *mut fencelock_op,
    err: *mut *mut fencelock_error,
) -> fencelock_code {
    // SAFETY: see the header's preamble on output parameters.
    let (op, err) = unsafe { (OutPtr::new(op), OutPtr::new(err)) };
    call(err, || {
        op.write(ptr::null_mut());
        let lock = pointer::get(lock.cast_const())?;
        let timeout = call_timeout(timeout_ms)?;
        let function = callback.ok_or_else(|| null_argument("callback"))?;
        let callback = Callback { function, user_data };
        let runtime = Runtime::current()?;
        check_not_exiting()?;
        let cancel = CancelToken::default();
        if !op.is_null() {
            op.write_object(AsyncAcquire(cancel.clone()))?;
        }
        let acquire = lock.lock.acquire(None, timeout, cancel.cancelled());
        // The exit of the process cancels the wait. This guard makes it wait for the callback.
        let call_guard = runtime.enter();
        start(async move { runtime.until_exit(acquire).await? }, move |outcome| {
            // The engine's thread does all I/O and renews leases, so it must not run the callback.
            runtime.call_host(move || {
                callback.run(outcome);
                drop(call_guard);
            });
        })?;
        Ok(())
    })
}

/// Cancels an acquire in the background, so that the waiter leaves the queue. The callback still
/// runs, with FENCELOCK_CANCELLED or with a lease that was acquired just before, so check the code.
/// Never blocks. A second call, or a call after the end, has no effect.
///
/// @param op The operation.
/// @return FENCELOCK_OK; FENCELOCK_INVALID_ARGUMENT if the operation was freed; FENCELOCK_FORKED.
#[unsafe(no_mangle)]
pub extern "C" fn fencelock_op_cancel(op: *mut fencelock_op) -> fencelock_code {
    let cancelled = catch(|| {
        pointer::get(op.cast_const())?.0.cancel();
        Ok(())
    });
    cancelled.map_or_else(|error| codes::number(error.kind()), |()| FENCELOCK_OK)
}

/// Frees an operation. The acquire continues and still calls its callback. NULL and a freed
/// operation have no effect.
#[unsafe(no_mangle)]
pub extern "C" fn fencelock_op_free(op: *mut fencelock_op) {
    free(op);
}
