//! Snapshots of locks, as the backend knows them.

use std::ffi::{CString, c_char};
use std::ptr;
use std::sync::Arc;
use std::time::Duration;

use fencelock::{Error, ErrorKind, HolderInfo, LockInfo, LockState, Result};
use fencelock_shared::duration;
use fencelock_shared::handles::Handled;
use fencelock_shared::operation::wait;

use crate::call::{call, catch, free, value};
use crate::client::fencelock_client;
use crate::errors::{fencelock_code, fencelock_error};
use crate::place::{self, Opaque, Place};
use crate::text::{self, Text, borrowed};

/// The state of a lock: one of the FENCELOCK_STATE_ constants. Later versions may add states.
pub type fencelock_state = i32;

/// The lock is free.
pub const FENCELOCK_STATE_FREE: i32 = 0;
/// A lease of fencelock holds the lock, in any language.
pub const FENCELOCK_STATE_HELD: i32 = 1;
/// Another kind of client holds the lock.
pub const FENCELOCK_STATE_FOREIGN: i32 = 2;
/// The last lease was released, but the name stays taken until its min_hold is over.
pub const FENCELOCK_STATE_COOLDOWN: i32 = 3;

/// A snapshot of one lock, as the backend knew it at one instant. It never changes. Show it to
/// people and tools, but never base a decision on it. Freed by the caller with
/// fencelock_info_free().
pub struct fencelock_info {
    _private: (),
}

/// The result of fencelock_list(). Freed by the caller with fencelock_info_list_free().
pub struct fencelock_info_list {
    _private: (),
}

impl Opaque for fencelock_info {
    type Value = Shared;
}

impl Opaque for fencelock_info_list {
    type Value = List;
}

pub(crate) struct Shared(pub(crate) Arc<Info>);

pub(crate) struct List(Vec<Arc<Info>>);

impl Handled for Shared {
    const WHAT: &'static str = "info";
}

impl Handled for List {
    const WHAT: &'static str = "info list";
}

pub(crate) struct Info {
    info: LockInfo,
    name: CString,
    owner: Option<CString>,
    metadata: Option<CString>,
    holders: Vec<Holder>,
    queue: Vec<Waiter>,
}

struct Holder {
    owner: CString,
    metadata: Option<CString>,
    task_id: Option<CString>,
    trace: Option<CString>,
}

struct Waiter {
    owner: CString,
    waiting: Duration,
    metadata: Option<CString>,
    task_id: Option<CString>,
    trace: Option<CString>,
}

impl Info {
    pub(crate) fn new(info: LockInfo) -> Arc<Self> {
        let optional = |text: &Option<String>| text.as_deref().map(text::owned);
        let holders = info.holders.iter().map(|holder| Holder {
            owner: text::owned(&holder.owner),
            metadata: optional(&holder.metadata),
            task_id: optional(&holder.task_id),
            trace: optional(&holder.trace),
        });
        let queue = info.queue.iter().map(|waiter| Waiter {
            owner: text::owned(&waiter.owner),
            waiting: waiter.waiting,
            metadata: optional(&waiter.metadata),
            task_id: optional(&waiter.task_id),
            trace: optional(&waiter.trace),
        });
        Arc::new(Info {
            name: text::owned(&info.name),
            owner: optional(&info.owner),
            metadata: optional(&info.metadata),
            holders: holders.collect(),
            queue: queue.collect(),
            info,
        })
    }
}

/// Reads the state of one name from the backend.
///
/// @param client The client.
/// @param name UTF-8: the name of a lock.
/// @param[out] info To be freed with fencelock_info_free(); NULL on failure.
/// @param[out] err See fencelock_error.
/// @return FENCELOCK_OK; FENCELOCK_UNAVAILABLE, FENCELOCK_AUTH_FAILED, FENCELOCK_CONFLICT,
/// FENCELOCK_UNSUPPORTED, FENCELOCK_CLOSED, FENCELOCK_FORKED, FENCELOCK_INVALID_ARGUMENT.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn fencelock_inspect(
    client: *mut fencelock_client,
    name: *const c_char,
    info: *mut *mut fencelock_info,
    err: *mut *mut fencelock_error,
) -> fencelock_code {
    // SAFETY: see the header's preamble on texts and on places for results.
    let (name, info, err) = unsafe { (Text::new(name), Place::new(info), Place::new(err)) };
    call(err, || {
        let info = info.required("info", ptr::null_mut())?;
        let client = place::get(client.cast_const())?;
        let found = wait(client.inspect(name.required("name")?.to_owned()))?;
        info.give(Shared(Info::new(found)))
    })
}

/// Lists the locks in use that have this client's backend and prefix. It reads all keys, so use it
/// only in tools for people.
///
/// @param client The client.
/// @param[out] list To be freed with fencelock_info_list_free(); NULL on failure.
/// @param[out] err See fencelock_error.
/// @return As fencelock_inspect().
#[unsafe(no_mangle)]
pub unsafe extern "C" fn fencelock_list(
    client: *mut fencelock_client,
    list: *mut *mut fencelock_info_list,
    err: *mut *mut fencelock_error,
) -> fencelock_code {
    // SAFETY: see the header's preamble on places for results.
    let (list, err) = unsafe { (Place::new(list), Place::new(err)) };
    call(err, || {
        let list = list.required("list", ptr::null_mut())?;
        let client = place::get(client.cast_const())?;
        let found = wait(client.list())?;
        list.give(List(found.into_iter().map(Info::new).collect()))
    })
}

/// Ends all leases that hold a name now, and hands the lock to the next waiter. A former holder
/// finds out at its next renewal at the latest. Until then, two programs may believe that they hold
/// the lock. Use this function only in emergencies.
///
/// @param client The client.
/// @param name UTF-8: the name of a lock.
/// @param[out] ended True if the lock was held. You may pass NULL.
/// @param[out] err See fencelock_error.
/// @return As fencelock_inspect().
#[unsafe(no_mangle)]
pub unsafe extern "C" fn fencelock_force_release(
    client: *mut fencelock_client,
    name: *const c_char,
    ended: *mut bool,
    err: *mut *mut fencelock_error,
) -> fencelock_code {
    // SAFETY: see the header's preamble on texts and on places for results.
    let (name, ended, err) = unsafe { (Text::new(name), Place::new(ended), Place::new(err)) };
    call(err, || {
        ended.put(false);
        let client = place::get(client.cast_const())?;
        ended.put(wait(client.force_release(name.required("name")?.to_owned()))?);
        Ok(())
    })
}

/// Returns the number of locks in a list.
#[unsafe(no_mangle)]
pub extern "C" fn fencelock_info_list_len(list: *const fencelock_info_list) -> usize {
    value(0, || Ok(place::get(list)?.0.len()))
}

/// Returns one lock of a list, as a separate object that outlives the list.
///
/// @param list The list.
/// @param index From 0.
/// @return To be freed with fencelock_info_free(); NULL if the index is too high.
#[unsafe(no_mangle)]
pub extern "C" fn fencelock_info_list_get(
    list: *const fencelock_info_list,
    index: usize,
) -> *mut fencelock_info {
    value(ptr::null_mut(), || {
        let list = place::get(list)?;
        let info = list.0.get(index).ok_or_else(none)?;
        place::give(Shared(info.clone()))
    })
}

/// Frees a list. NULL and a freed list have no effect.
#[unsafe(no_mangle)]
pub extern "C" fn fencelock_info_list_free(list: *mut fencelock_info_list) {
    free(list);
}

/// Returns the name of the lock.
///
/// @return UTF-8, valid until the info is freed; NULL for no info.
#[unsafe(no_mangle)]
pub extern "C" fn fencelock_info_name(info: *const fencelock_info) -> *const c_char {
    of(info, ptr::null(), |info| info.name.as_ptr())
}

/// Returns the state of the lock. If there are several leases, this function and the next ones
/// describe the first lease.
#[unsafe(no_mangle)]
pub extern "C" fn fencelock_info_state(info: *const fencelock_info) -> fencelock_state {
    of(info, FENCELOCK_STATE_FREE, |info| state(info.info.state))
}

fn state(state: LockState) -> fencelock_state {
    match state {
        LockState::Free => FENCELOCK_STATE_FREE,
        LockState::Held => FENCELOCK_STATE_HELD,
        LockState::Cooldown => FENCELOCK_STATE_COOLDOWN,
        // A state that this table doesn't know yet is not free.
        _ => FENCELOCK_STATE_FOREIGN,
    }
}

/// Returns the owner id of the holder, 32 hexadecimal digits; for a foreign holder, its value.
///
/// @return UTF-8, valid until the info is freed; NULL if the lock is free.
#[unsafe(no_mangle)]
pub extern "C" fn fencelock_info_owner(info: *const fencelock_info) -> *const c_char {
    of(info, ptr::null(), |info| borrowed(info.owner.as_ref()))
}

/// Returns the fencing token of the lease.
///
/// @return 0 if there is none, as for a foreign holder.
#[unsafe(no_mangle)]
pub extern "C" fn fencelock_info_token(info: *const fencelock_info) -> u64 {
    of(info, 0, |info| info.info.token.map_or(0, |token| token.get()))
}

/// Returns how long the lock has been held.
///
/// @return Milliseconds; -1 if the lock is free or the backend does not know (ZooKeeper).
#[unsafe(no_mangle)]
pub extern "C" fn fencelock_info_held_ms(info: *const fencelock_info) -> i64 {
    of(info, -1, |info| info.info.held.map_or(-1, duration::to_millis))
}

/// Returns the time that the holder has left.
///
/// @return Milliseconds; -1 if it has no limit, the lock is free, or the backend does not know
/// (ZooKeeper).
#[unsafe(no_mangle)]
pub extern "C" fn fencelock_info_ttl_left_ms(info: *const fencelock_info) -> i64 {
    of(info, -1, |info| info.info.ttl_left.map_or(-1, duration::to_millis))
}

/// Returns the metadata of the holder.
///
/// @return UTF-8, valid until the info is freed; NULL if there is none.
#[unsafe(no_mangle)]
pub extern "C" fn fencelock_info_metadata(info: *const fencelock_info) -> *const c_char {
    of(info, ptr::null(), |info| borrowed(info.metadata.as_ref()))
}

/// Returns the number of leases of the name.
#[unsafe(no_mangle)]
pub extern "C" fn fencelock_info_holders_len(info: *const fencelock_info) -> usize {
    of(info, 0, |info| info.holders.len())
}

/// Returns the state of one lease.
///
/// @param info The info.
/// @param index From 0, the oldest first. The next functions use the same index.
/// @return FENCELOCK_STATE_FREE if there is no such lease.
#[unsafe(no_mangle)]
pub extern "C" fn fencelock_info_holder_state(
    info: *const fencelock_info,
    index: usize,
) -> fencelock_state {
    holder(info, index, FENCELOCK_STATE_FREE, |holder| state(holder.state))
}

/// Returns the owner id of one lease, 32 hexadecimal digits; for a foreign holder, its value.
///
/// @return UTF-8, valid until the info is freed; NULL if there is no such lease.
#[unsafe(no_mangle)]
pub extern "C" fn fencelock_info_holder_owner(
    info: *const fencelock_info,
    index: usize,
) -> *const c_char {
    of(info, ptr::null(), |info| borrowed(info.holders.get(index).map(|holder| &holder.owner)))
}

/// Returns the fencing token of one lease.
///
/// @return 0 if there is none, as for a foreign holder.
#[unsafe(no_mangle)]
pub extern "C" fn fencelock_info_holder_token(info: *const fencelock_info, index: usize) -> u64 {
    holder(info, index, 0, |holder| holder.token.map_or(0, |token| token.get()))
}

/// Returns the time since one lease was granted.
///
/// @return Milliseconds; -1 if there is no such lease or the backend does not know (ZooKeeper).
#[unsafe(no_mangle)]
pub extern "C" fn fencelock_info_holder_held_ms(info: *const fencelock_info, index: usize) -> i64 {
    holder(info, index, -1, |holder| holder.held.map_or(-1, duration::to_millis))
}

/// Returns the time that one lease has left.
///
/// @return Milliseconds; -1 if it has no limit, there is no such lease, or the backend does not know
/// (ZooKeeper).
#[unsafe(no_mangle)]
pub extern "C" fn fencelock_info_holder_ttl_left_ms(
    info: *const fencelock_info,
    index: usize,
) -> i64 {
    holder(info, index, -1, |holder| holder.ttl_left.map_or(-1, duration::to_millis))
}

/// Returns the limit of one lease: the number of leases that may exist at the same time.
///
/// @return 0 if the lease is shared, or there is no such lease.
#[unsafe(no_mangle)]
pub extern "C" fn fencelock_info_holder_limit(info: *const fencelock_info, index: usize) -> u32 {
    holder(info, index, 0, |holder| holder.limit.unwrap_or(0))
}

/// Returns the metadata of one lease.
///
/// @return UTF-8, valid until the info is freed; NULL if there is none or no such lease.
#[unsafe(no_mangle)]
pub extern "C" fn fencelock_info_holder_metadata(
    info: *const fencelock_info,
    index: usize,
) -> *const c_char {
    of(info, ptr::null(), |info| {
        borrowed(info.holders.get(index).and_then(|holder| holder.metadata.as_ref()))
    })
}

/// Returns the id of the thread or task that acquired one lease.
///
/// @return UTF-8, valid until the info is freed; NULL if there is none or no such lease.
#[unsafe(no_mangle)]
pub extern "C" fn fencelock_info_holder_task_id(
    info: *const fencelock_info,
    index: usize,
) -> *const c_char {
    of(info, ptr::null(), |info| {
        borrowed(info.holders.get(index).and_then(|holder| holder.task_id.as_ref()))
    })
}

/// Returns the trace in which one lease was acquired, in the format of the header traceparent.
///
/// @return UTF-8, valid until the info is freed; NULL if there is none or no such lease.
#[unsafe(no_mangle)]
pub extern "C" fn fencelock_info_holder_trace(
    info: *const fencelock_info,
    index: usize,
) -> *const c_char {
    of(info, ptr::null(), |info| {
        borrowed(info.holders.get(index).and_then(|holder| holder.trace.as_ref()))
    })
}

/// Returns the number of waiters for the lock.
#[unsafe(no_mangle)]
pub extern "C" fn fencelock_info_queue_len(info: *const fencelock_info) -> usize {
    of(info, 0, |info| info.queue.len())
}

/// Returns the owner id of a waiter, 32 hexadecimal digits.
///
/// @param info The info.
/// @param index From 0, in the order of service.
/// @return Valid until the info is freed; NULL if there is no such waiter.
#[unsafe(no_mangle)]
pub extern "C" fn fencelock_info_waiter_owner(
    info: *const fencelock_info,
    index: usize,
) -> *const c_char {
    of(info, ptr::null(), |info| borrowed(info.queue.get(index).map(|waiter| &waiter.owner)))
}

/// Returns how long a waiter has been waiting.
///
/// @param info The info.
/// @param index From 0, in the order of service.
/// @return Milliseconds; -1 if there is no such waiter.
#[unsafe(no_mangle)]
pub extern "C" fn fencelock_info_waiter_waiting_ms(
    info: *const fencelock_info,
    index: usize,
) -> i64 {
    of(info, -1, |info| {
        info.queue.get(index).map_or(-1, |waiter| duration::to_millis(waiter.waiting))
    })
}

/// Returns the metadata of a waiter.
///
/// @param info The info.
/// @param index From 0, in the order of service.
/// @return UTF-8, valid until the info is freed; NULL if there is none or no such waiter.
#[unsafe(no_mangle)]
pub extern "C" fn fencelock_info_waiter_metadata(
    info: *const fencelock_info,
    index: usize,
) -> *const c_char {
    of(info, ptr::null(), |info| {
        borrowed(info.queue.get(index).and_then(|waiter| waiter.metadata.as_ref()))
    })
}

/// Returns the id of the thread or task that waits.
///
/// @return UTF-8, valid until the info is freed; NULL if there is none or no such waiter.
#[unsafe(no_mangle)]
pub extern "C" fn fencelock_info_waiter_task_id(
    info: *const fencelock_info,
    index: usize,
) -> *const c_char {
    of(info, ptr::null(), |info| {
        borrowed(info.queue.get(index).and_then(|waiter| waiter.task_id.as_ref()))
    })
}

/// Returns the trace in which a waiter waits, in the format of the header traceparent.
///
/// @return UTF-8, valid until the info is freed; NULL if there is none or no such waiter.
#[unsafe(no_mangle)]
pub extern "C" fn fencelock_info_waiter_trace(
    info: *const fencelock_info,
    index: usize,
) -> *const c_char {
    of(info, ptr::null(), |info| {
        borrowed(info.queue.get(index).and_then(|waiter| waiter.trace.as_ref()))
    })
}

/// Frees an info. NULL and a freed info have no effect.
#[unsafe(no_mangle)]
pub extern "C" fn fencelock_info_free(info: *mut fencelock_info) {
    free(info);
}

fn holder<T>(
    info: *const fencelock_info,
    index: usize,
    otherwise: T,
    get: impl FnOnce(&HolderInfo) -> T,
) -> T {
    let found: Result<_> = catch(|| place::get(info));
    match found.as_ref().ok().and_then(|info| info.0.info.holders.get(index)) {
        Some(holder) => get(holder),
        None => otherwise,
    }
}

fn of<T>(info: *const fencelock_info, otherwise: T, get: impl FnOnce(&Info) -> T) -> T {
    let found: Result<_> = catch(|| place::get(info));
    match found {
        Ok(info) => get(&info.0),
        Err(_) => otherwise,
    }
}

fn none() -> Error {
    Error::new(ErrorKind::InvalidArgument, "there is none of this index")
}
