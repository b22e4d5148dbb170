//! Clients.

use std::ffi::c_char;
use std::ptr;

use fencelock_shared::OpenClient;
use fencelock_shared::operation::wait;

use crate::call::{call, free, value_or, wait_on_runtime};
use crate::errors::{fencelock_code, fencelock_error};
use crate::exit;
use crate::options::{self, fencelock_client_options};
use crate::pointer::{self, Opaque, OutPtr};
use crate::text::StrArg;

/// The connections to one backend, with one watchdog for all locks. Created by fencelock_connect(),
/// freed by the caller with fencelock_client_free(). All threads may use it at the same time.
pub struct fencelock_client {
    _private: (),
}

impl Opaque for fencelock_client {
    type Value = OpenClient;
}

/// Connects to a backend. It performs one handshake, so that a wrong setting fails fast.
///
/// @param url UTF-8: "redis://host/", "mongodb://...", "zookeeper://...", "file:///dir" (the
/// processes of one machine), "memory:" (this process only) and their variants; NULL = the URL in
/// the environment variable FENCELOCK_URL.
/// @param[out] client The new client, to be freed with fencelock_client_free(); NULL on failure.
/// @param[out] err See fencelock_error.
/// @return FENCELOCK_OK; FENCELOCK_INVALID_ARGUMENT, FENCELOCK_UNSUPPORTED, FENCELOCK_AUTH_FAILED;
/// FENCELOCK_UNAVAILABLE within the connect timeout; FENCELOCK_CLOSED when the process is exiting.
#[must_use]
#[unsafe(no_mangle)]
pub unsafe extern "C" fn fencelock_connect(
    url: *const c_char,
    client: *mut *mut fencelock_client,
    err: *mut *mut fencelock_error,
) -> fencelock_code {
    // SAFETY: the caller promises the same to this function.
    unsafe { fencelock_connect_with(url, ptr::null(), client, err) }
}

/// Connects like fencelock_connect(), with options that take precedence over those in the URL.
///
/// @param url As in fencelock_connect().
/// @param options NULL = the defaults. You still own them.
/// @param[out] client As in fencelock_connect().
/// @param[out] err See fencelock_error.
/// @return As fencelock_connect().
#[must_use]
#[unsafe(no_mangle)]
pub unsafe extern "C" fn fencelock_connect_with(
    url: *const c_char,
    options: *const fencelock_client_options,
    client: *mut *mut fencelock_client,
    err: *mut *mut fencelock_error,
) -> fencelock_code {
    // SAFETY: see the header's preamble on strings and on output parameters.
    let (url, client, err) = unsafe { (StrArg::new(url), OutPtr::new(client), OutPtr::new(err)) };
    call(err, || {
        exit::release_at_exit();
        let client = client.required("client", ptr::null_mut())?;
        let url = url.optional("url")?.map(str::to_owned);
        let options = options::of_client(options)?;
        let open = match OpenClient::new_if_lazy(url.as_deref(), &options)? {
            Some(lazy) => lazy,
            // Not on the caller's thread, where a broken connection could raise SIGPIPE.
            None => wait_on_runtime(OpenClient::connect(url, options))?,
        };
        client.write(pointer::from_arc(open)?);
        Ok(())
    })
}

/// Ends all waits and rejects new requests with FENCELOCK_CLOSED. The connections close after the
/// last lease has ended. Closing again is harmless, and you still have to free the client.
///
/// Held leases work as before, so running work keeps its lock. The call logs one warning that names
/// such locks, but doesn't wait for them, so it returns within 500 ms.
///
/// @param client Any client, also while other threads are using it.
/// @param[out] err See fencelock_error.
/// @return FENCELOCK_OK, FENCELOCK_INVALID_ARGUMENT, FENCELOCK_FORKED.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn fencelock_client_close(
    client: *mut fencelock_client,
    err: *mut *mut fencelock_error,
) -> fencelock_code {
    // SAFETY: see the header's preamble on output parameters.
    let err = unsafe { OutPtr::new(err) };
    call(err, || close(&pointer::get(client.cast_const())?, false))
}

/// Closes the client like fencelock_client_close(), and releases all its leases, even if their work
/// is still running. It also works after fencelock_client_close(), and returns within 500 ms.
///
/// The holders see their leases as lost, but another holder can enter before they stop, so use it
/// only where no work can be left, such as at the end of a test.
///
/// @param client Any client, also while other threads are using it.
/// @param[out] err See fencelock_error.
/// @return As fencelock_client_close().
#[unsafe(no_mangle)]
pub unsafe extern "C" fn fencelock_client_force_close(
    client: *mut fencelock_client,
    err: *mut *mut fencelock_error,
) -> fencelock_code {
    // SAFETY: see the header's preamble on output parameters.
    let err = unsafe { OutPtr::new(err) };
    call(err, || close(&pointer::get(client.cast_const())?, true))
}

fn close(client: &std::sync::Arc<OpenClient>, force: bool) -> fencelock::Result<()> {
    if client.close_if_unused() { Ok(()) } else { wait(client.close(force)) }
}

/// Returns true after fencelock_client_close() or fencelock_client_force_close().
///
/// @return Also true for NULL, for a freed client, and for a client of the parent in a forked
/// child.
#[must_use]
#[unsafe(no_mangle)]
pub extern "C" fn fencelock_client_is_closed(client: *const fencelock_client) -> bool {
    value_or(true, || Ok(pointer::get(client)?.is_closed()))
}

/// Frees a client. Its locks and leases stay usable, and keep its connections until you free them
/// too. NULL and a freed client have no effect.
///
/// @param client A client, or NULL. Other threads may still be using it.
#[unsafe(no_mangle)]
pub extern "C" fn fencelock_client_free(client: *mut fencelock_client) {
    free(client);
}
