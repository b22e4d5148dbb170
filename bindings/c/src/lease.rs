//! Leases.

use std::ffi::{CString, c_char};
use std::future::pending;
use std::ptr;
use std::sync::OnceLock;

use fencelock_shared::handles::HandleTarget;
use fencelock_shared::model::to_millis;
use fencelock_shared::operation::{self, wait, wait_for_loss};

use crate::call::{call, free, timeout_from_ms, value_or};
use crate::client::fencelock_client;
use crate::errors::{fencelock_code, fencelock_error};
use crate::pointer::{self, Opaque, OutPtr};
use crate::text::{self, StrArg};

/// A held lock. Any thread may release it. Created by fencelock_acquire() and similar functions,
/// freed by the caller with fencelock_lease_free().
///
/// If Redis forgets the lease in a restart or failover, fencelock keeps others out until you release
/// or free it. You may never release, so that protection ends within a ttl once any function or
/// fencelock_lease_lost_fd() has shown the loss. After a flush, the lock is free at once.
pub struct fencelock_lease {
    _private: (),
}

impl Opaque for fencelock_lease {
    type Value = Lease;
}

pub(crate) struct Lease {
    lease: operation::Lease,
    name: OnceLock<CString>,
    owner: OnceLock<CString>,
    detached: OnceLock<CString>,
    #[cfg(unix)]
    loss_fd: crate::loss_pipe::LossFd,
}

impl HandleTarget for Lease {
    const TYPE_NAME: &'static str = "lease";
}

impl Lease {
    pub(crate) fn new(lease: operation::Lease) -> Self {
        let (name, owner) = (OnceLock::new(), OnceLock::new());
        Lease {
            lease: lease.delivered(),
            name,
            owner,
            detached: OnceLock::new(),
            #[cfg(unix)]
            loss_fd: Default::default(),
        }
    }
}

/// Returns the fencing token of a lease, which is greater than every earlier token of its lock,
/// with the rare exceptions of guarantee G3. Pass the token to your database, which must reject
/// tokens lower than the highest it has seen. Do that only with exclusive locks, because readers
/// and holders of a semaphore run concurrently.
///
/// @return 0 for an invalid lease; a token is never 0.
#[must_use]
#[unsafe(no_mangle)]
pub extern "C" fn fencelock_lease_token(lease: *const fencelock_lease) -> u64 {
    value_or(0, || Ok(pointer::get(lease)?.lease.token().get()))
}

/// Returns the fencing token of one name, for a lock over several names.
///
/// @return 0 if the lease does not have this name.
#[must_use]
#[unsafe(no_mangle)]
pub unsafe extern "C" fn fencelock_lease_token_of(
    lease: *const fencelock_lease,
    name: *const c_char,
) -> u64 {
    // SAFETY: see the header's preamble on strings.
    let name = unsafe { StrArg::new(name) };
    value_or(0, || {
        let name = name.required("name")?;
        let lease = pointer::get(lease)?;
        Ok(lease.lease.token_of(name).map_or(0, fencelock::Token::get))
    })
}

/// Returns the name of the lock.
///
/// @return UTF-8, valid until the lease is freed; NULL for an invalid lease.
#[must_use]
#[unsafe(no_mangle)]
pub extern "C" fn fencelock_lease_name(lease: *const fencelock_lease) -> *const c_char {
    value_or(ptr::null(), || {
        let lease = pointer::get(lease)?;
        Ok(text::cached(&lease.name, lease.lease.name()))
    })
}

/// Returns the owner id, as fencelock_inspect() shows it.
///
/// @return 32 hexadecimal digits, valid until the lease is freed; NULL for an invalid lease.
#[must_use]
#[unsafe(no_mangle)]
pub extern "C" fn fencelock_lease_owner(lease: *const fencelock_lease) -> *const c_char {
    value_or(ptr::null(), || {
        let lease = pointer::get(lease)?;
        Ok(text::cached(&lease.owner, &lease.lease.owner()))
    })
}

/// Returns how long the lock is guaranteed to stay yours, even if renewals fail. No I/O.
///
/// @return Milliseconds, rounded down; 0 when you don't hold the lock.
#[must_use]
#[unsafe(no_mangle)]
pub extern "C" fn fencelock_lease_remaining_ms(lease: *const fencelock_lease) -> i64 {
    value_or(0, || Ok(to_millis(pointer::get(lease)?.lease.remaining())))
}

/// Returns true if you hold the lock now. The result comes from the clock, without I/O, and is
/// correct even right after the process was stopped and continued.
///
/// @return false also after a release, for an invalid lease, and for a lease of the parent in a
/// forked child.
#[must_use]
#[unsafe(no_mangle)]
pub extern "C" fn fencelock_lease_is_held(lease: *const fencelock_lease) -> bool {
    value_or(false, || Ok(pointer::get(lease)?.lease.report_held()))
}

/// Returns true if the lease was lost. No I/O.
///
/// @return false after a release, for an invalid lease, and for a lease of the parent in a forked
/// child.
#[must_use]
#[unsafe(no_mangle)]
pub extern "C" fn fencelock_lease_is_lost(lease: *const fencelock_lease) -> bool {
    value_or(false, || Ok(pointer::get(lease)?.lease.report_lost()))
}

/// Fails if you don't hold the lock now. Call this function between two steps of the work. No I/O.
/// If the server forgets the lock, this check can still pass for a while.
///
/// @param lease The lease.
/// @param[out] err See fencelock_error.
/// @return FENCELOCK_OK; FENCELOCK_LOST when the lease was lost or released; FENCELOCK_FORKED;
/// FENCELOCK_INVALID_ARGUMENT.
#[must_use]
#[unsafe(no_mangle)]
pub unsafe extern "C" fn fencelock_lease_check(
    lease: *const fencelock_lease,
    err: *mut *mut fencelock_error,
) -> fencelock_code {
    // SAFETY: see the header's preamble on output parameters.
    let err = unsafe { OutPtr::new(err) };
    call(err, || pointer::get(lease)?.lease.check())
}

/// Extends the lease to a full ttl from now, but never beyond max_hold. Unlike
/// fencelock_lease_check(), this function asks the server, so call it before an irreversible step.
///
/// @param lease The lease.
/// @param[out] err See fencelock_error.
/// @return FENCELOCK_OK; FENCELOCK_LOST when the lock is no longer yours; FENCELOCK_UNAVAILABLE
/// after an outage of 30 s, and the lease continues until its deadline;
/// FENCELOCK_CLOSED, FENCELOCK_FORKED, FENCELOCK_INVALID_ARGUMENT.
#[must_use]
#[unsafe(no_mangle)]
pub unsafe extern "C" fn fencelock_lease_renew(
    lease: *mut fencelock_lease,
    err: *mut *mut fencelock_error,
) -> fencelock_code {
    // SAFETY: see the header's preamble on output parameters.
    let err = unsafe { OutPtr::new(err) };
    call(err, || {
        let lease = pointer::get(lease.cast_const())?;
        wait(lease.lease.renew(None))
    })
}

/// Waits until the lease is lost or released, or until the timeout. A loss ends the wait by the
/// lease's deadline, even if the server does not reply. The wait does not keep the lease alive: if
/// another thread frees the lease meanwhile, the wait ends as after a release.
///
/// @param lease The lease.
/// @param timeout_ms Milliseconds, up to 10 years; -1 = no limit.
/// @param[out] lost True if the lease was lost. You may pass NULL.
/// @param[out] err See fencelock_error.
/// @return FENCELOCK_OK, lost or not; FENCELOCK_CLOSED when the process is exiting;
/// FENCELOCK_FORKED, FENCELOCK_INVALID_ARGUMENT.
#[must_use]
#[unsafe(no_mangle)]
pub unsafe extern "C" fn fencelock_lease_wait_lost(
    lease: *const fencelock_lease,
    timeout_ms: i64,
    lost: *mut bool,
    err: *mut *mut fencelock_error,
) -> fencelock_code {
    // SAFETY: see the header's preamble on output parameters.
    let (lost, err) = unsafe { (OutPtr::new(lost), OutPtr::new(err)) };
    call(err, || {
        lost.write(false);
        let timeout = timeout_from_ms(timeout_ms)?;
        let watch = pointer::get(lease)?.lease.watch();
        lost.write(wait(wait_for_loss(watch, timeout))?);
        Ok(())
    })
}

/// Returns a file descriptor that becomes readable when the lease is lost, but not when it is
/// released, for use with poll(), epoll and event loops. Each call returns the same borrowed
/// descriptor, so do not read, write or close it. It is valid until the lease is freed, even after
/// a loss.
///
/// @param lease The lease.
/// @return The descriptor; -1 for an invalid lease and in a forked child, when the process is
/// exiting, and when no descriptors are left. Always -1 on Windows; use
/// fencelock_lease_wait_lost() there.
#[must_use]
#[unsafe(no_mangle)]
pub extern "C" fn fencelock_lease_lost_fd(lease: *const fencelock_lease) -> i32 {
    value_or(-1, || {
        #[cfg(unix)]
        return pointer::get(lease).and_then(|lease| lease.loss_fd.get(&lease.lease));
        #[cfg(windows)]
        return pointer::get(lease).map(|_| -1);
    })
}

/// Releases the lock and hands it to the next waiter. fencelock_lease_is_held() returns false as
/// soon as you call it, but you still have to free the lease. A second call does nothing after a
/// success; after an error, it retries and returns the true result.
///
/// @param lease The lease.
/// @param[out] err See fencelock_error.
/// @return FENCELOCK_OK if the lock was yours to the end. FENCELOCK_LOST when the lease had already
/// ended; if this process knows that, the call returns at once, without I/O. FENCELOCK_UNAVAILABLE
/// when an outage outlasts the lease, or lasts for 30 s; the release then continues in the
/// background until the deadline. FENCELOCK_FORKED, FENCELOCK_INVALID_ARGUMENT.
#[must_use]
#[unsafe(no_mangle)]
pub unsafe extern "C" fn fencelock_release(
    lease: *mut fencelock_lease,
    err: *mut *mut fencelock_error,
) -> fencelock_code {
    // SAFETY: see the header's preamble on output parameters.
    let err = unsafe { OutPtr::new(err) };
    call(err, || {
        let lease = pointer::get(lease.cast_const())?;
        lease.lease.check_process()?;
        wait(lease.lease.release(false))
    })
}

/// Stops the renewals, and returns a string for fencelock_resume() in any process. The lock stays
/// held for a full ttl from now. The lease then behaves like a released one, so releasing or
/// freeing it leaves the lock alone. A call that fails does not end the lease.
///
/// @param lease The lease.
/// @param[out] detached ASCII letters, digits, dots and underscores, without credentials. It is
/// valid until the lease is freed; NULL on failure.
/// @param[out] err See fencelock_error.
/// @return FENCELOCK_OK; FENCELOCK_UNSUPPORTED unless this is an exclusive lease of one name, on
/// Redis (no quorum), MongoDB or memory. All other codes as in fencelock_lease_renew().
#[must_use]
#[unsafe(no_mangle)]
pub unsafe extern "C" fn fencelock_lease_detach(
    lease: *mut fencelock_lease,
    detached: *mut *const c_char,
    err: *mut *mut fencelock_error,
) -> fencelock_code {
    // SAFETY: see the header's preamble on output parameters.
    let (detached, err) = unsafe { (OutPtr::new(detached), OutPtr::new(err)) };
    call(err, || {
        let detached = detached.required("detached", ptr::null())?;
        let lease = pointer::get(lease.cast_const())?;
        detached.write(text::cached(&lease.detached, &wait(lease.lease.detach())?));
        Ok(())
    })
}

/// Takes over a detached lease. Only one resume of a string succeeds. The new lease has a full ttl
/// and a higher token, and its max_hold starts again. The call tolerates an outage of 30 s.
///
/// @param client The client.
/// @param detached The string from fencelock_lease_detach(), or from detach in another language.
/// @param[out] lease The lease, to be freed with fencelock_lease_free(); NULL on failure.
/// @param[out] err See fencelock_error.
/// @return FENCELOCK_OK if the lock is held. FENCELOCK_LOST when the lease was already resumed or
/// has ended. FENCELOCK_INVALID_ARGUMENT when the string is damaged, or comes from another kind of
/// backend, prefix or collection. All other codes as in fencelock_acquire().
#[must_use]
#[unsafe(no_mangle)]
pub unsafe extern "C" fn fencelock_resume(
    client: *mut fencelock_client,
    detached: *const c_char,
    lease: *mut *mut fencelock_lease,
    err: *mut *mut fencelock_error,
) -> fencelock_code {
    // SAFETY: see the header's preamble on strings and output parameters.
    let (detached, lease, err) =
        unsafe { (StrArg::new(detached), OutPtr::new(lease), OutPtr::new(err)) };
    call(err, || {
        let lease = lease.required("lease", ptr::null_mut())?;
        let client = pointer::get(client.cast_const())?;
        let detached = detached.required("detached")?.to_owned();
        lease.write_object(Lease::new(wait(client.resume(detached, None, pending()))?))
    })
}

/// Frees a lease. If you still hold the lock, the library releases it in the background and does
/// not report the result. NULL and a freed lease have no effect. In a forked child, nothing is
/// released.
#[unsafe(no_mangle)]
pub extern "C" fn fencelock_lease_free(lease: *mut fencelock_lease) {
    free(lease);
}
