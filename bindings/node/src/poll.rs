//! Lets Node's event loop read the replies to its own calls, through libuv.

use std::ffi::{c_int, c_void};
use std::os::fd::{AsRawFd, BorrowedFd};
use std::ptr::{null, null_mut};

use napi::bindgen_prelude::{FunctionRef, JsObjectValue, Unknown};
use napi::{Env, JsValue, sys};

/// `UV_POLL` in `uv_handle_type`.
const POLL: c_int = 8;
/// `UV_READABLE` in `uv_poll_event`.
const READABLE: c_int = 1;

// Node exports these functions of libuv to its modules.
unsafe extern "C" {
    fn uv_handle_size(kind: c_int) -> usize;
    fn uv_handle_set_data(handle: *mut c_void, data: *mut c_void);
    fn uv_handle_get_data(handle: *const c_void) -> *mut c_void;
    fn uv_poll_init(event_loop: *mut sys::uv_loop_s, handle: *mut c_void, fd: c_int) -> c_int;
    fn uv_poll_start(
        handle: *mut c_void,
        events: c_int,
        callback: unsafe extern "C" fn(*mut c_void, c_int, c_int),
    ) -> c_int;
    fn uv_unref(handle: *mut c_void);
    fn uv_close(handle: *mut c_void, closed: unsafe extern "C" fn(*mut c_void));
}

/// A descriptor that the event loop watches, and the work for the moments when it is readable.
struct PollHandle {
    /// The memory of the libuv handle.
    handle: Box<[u64]>,
    turn: Box<dyn Fn()>,
}

/// Makes the event loop call `turn` when the descriptor is readable, until the environment ends.
///
/// This doesn't keep the event loop alive. Returns false if the event loop can't do it.
pub(crate) fn watch(env: &Env, descriptor: BorrowedFd<'_>, turn: impl Fn() + 'static) -> bool {
    // Bun exports the functions of libuv, but they abort the process.
    if is_bun(env).unwrap_or(true) {
        return false;
    }
    // SAFETY: this is the thread of `env` and of its event loop. The handle has the size that libuv
    // asks for. It keeps its address until `closed`, because a box doesn't move its content.
    unsafe {
        let mut event_loop = null_mut();
        if sys::napi_get_uv_event_loop(env.raw(), &mut event_loop) != sys::Status::napi_ok {
            return false;
        }
        let size = uv_handle_size(POLL).div_ceil(size_of::<u64>());
        let mut poll_handle =
            Box::new(PollHandle { handle: vec![0; size].into_boxed_slice(), turn: Box::new(turn) });
        let handle: *mut c_void = poll_handle.handle.as_mut_ptr().cast();
        if uv_poll_init(event_loop, handle, descriptor.as_raw_fd()) != 0 {
            return false;
        }
        uv_handle_set_data(handle, Box::into_raw(poll_handle).cast());
        uv_unref(handle);
        // A worker can't end while its event loop has an open handle.
        let close = |handle: usize| uv_close(handle as *mut c_void, closed);
        env.add_env_cleanup_hook(handle as usize, close).is_ok()
            && uv_poll_start(handle, READABLE, readable) == 0
    }
}

fn is_bun(env: &Env) -> napi::Result<bool> {
    env.get_global()?.has_named_property("Bun")
}

unsafe extern "C" fn readable(handle: *mut c_void, _: c_int, _: c_int) {
    // SAFETY: the data of the handle is a `PollHandle` until `closed`.
    let poll_handle = unsafe { &*uv_handle_get_data(handle).cast::<PollHandle>() };
    (poll_handle.turn)();
}

unsafe extern "C" fn closed(handle: *mut c_void) {
    // SAFETY: libuv calls this once, and doesn't use the handle afterwards.
    drop(unsafe { Box::from_raw(uv_handle_get_data(handle).cast::<PollHandle>()) });
}

/// Calls a function of JavaScript from the event loop, outside any other function.
///
/// The microtasks that it causes run before this returns. If it throws, the process ends, unless
/// the program handles that.
pub(crate) fn invoke_callback(env: &Env, function: &FunctionRef<(), Unknown<'static>>) {
    // SAFETY: this is the thread of `env`, which is alive because its event loop runs.
    unsafe {
        let (mut scope, mut this, mut result) = (null_mut(), null_mut(), null_mut());
        if sys::napi_open_handle_scope(env.raw(), &mut scope) != sys::Status::napi_ok {
            return;
        }
        if let Ok(function) = function.borrow_back(env) {
            let (env, arguments) = (env.raw(), null());
            sys::napi_get_global(env, &mut this);
            let function = function.raw();
            let status =
                sys::napi_make_callback(env, null_mut(), this, function, 0, arguments, &mut result);
            if status == sys::Status::napi_pending_exception {
                let mut exception = null_mut();
                sys::napi_get_and_clear_last_exception(env, &mut exception);
                sys::napi_fatal_exception(env, exception);
            }
        }
        sys::napi_close_handle_scope(env.raw(), scope);
    }
}
