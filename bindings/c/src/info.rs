//! Snapshots of locks, as the backend knows them.

use std::collections::BTreeMap;
use std::ffi::{CString, c_char};
use std::ptr;
use std::sync::Arc;

use fencelock::{Error, ErrorKind};
use fencelock_shared::handles::HandleTarget;
use fencelock_shared::model::{LockInfo, LockState, ToModel};
use fencelock_shared::operation::wait;
use serde_json::Value;

use crate::call::{call, free, value_or};
use crate::client::fencelock_client;
use crate::errors::{fencelock_code, fencelock_error};
use crate::pointer::{self, Opaque, OutPtr};
use crate::text::{self, StrArg, as_ptr_or_null};

/// The state of a lock: one of the FENCELOCK_STATE_ constants. Later versions may add states.
pub type fencelock_state = i32;

/// The lock is free.
pub const FENCELOCK_STATE_FREE: i32 = 0;
/// A fencelock client, in any language, holds the lock.
pub const FENCELOCK_STATE_HELD: i32 = 1;
/// Another kind of client holds the lock.
pub const FENCELOCK_STATE_FOREIGN: i32 = 2;
/// The last lease was released, but the lock stays taken until its min_hold has elapsed.
pub const FENCELOCK_STATE_COOLDOWN: i32 = 3;

/// An immutable snapshot of a lock's state in the backend. Use it for diagnostics, and never base a
/// decision on it. Freed by the caller with fencelock_info_free().
pub struct fencelock_info {
    _private: (),
}

/// The result of fencelock_list(). Freed by the caller with fencelock_info_list_free().
pub struct fencelock_info_list {
    _private: (),
}

impl Opaque for fencelock_info {
    type Value = InfoHandle;
}

impl Opaque for fencelock_info_list {
    type Value = InfoList;
}

pub(crate) struct InfoHandle(pub(crate) Arc<Snapshot>);

pub(crate) struct InfoList(Vec<Arc<Snapshot>>);

impl HandleTarget for InfoHandle {
    const TYPE_NAME: &'static str = "info";
}

impl HandleTarget for InfoList {
    const TYPE_NAME: &'static str = "info list";
}

/// The state of one lock. A list, an error and several `fencelock_info` objects can share it.
pub(crate) struct Snapshot {
    lock: LockInfo,
    /// A NUL-terminated copy of each string in `lock`. The getters return pointers to the copies.
    c_strings: BTreeMap<String, CString>,
}

impl Snapshot {
    pub(crate) fn new(info: &fencelock::LockInfo) -> Arc<Self> {
        let lock = info.to_model();
        let mut c_strings = BTreeMap::new();
        let mut unvisited = vec![serde_json::to_value(&lock).unwrap_or_default()];
        while let Some(value) = unvisited.pop() {
            match value {
                Value::Object(fields) => unvisited.extend(fields.into_values()),
                Value::Array(items) => unvisited.extend(items),
                Value::String(string) => {
                    let copy = text::to_c_string(&string);
                    c_strings.insert(string, copy);
                }
                _ => {}
            }
        }
        Arc::new(Snapshot { lock, c_strings })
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
#[must_use]
#[unsafe(no_mangle)]
pub unsafe extern "C" fn fencelock_inspect(
    client: *mut fencelock_client,
    name: *const c_char,
    info: *mut *mut fencelock_info,
    err: *mut *mut fencelock_error,
) -> fencelock_code {
    // SAFETY: see the header's preamble on strings and on output parameters.
    let (name, info, err) = unsafe { (StrArg::new(name), OutPtr::new(info), OutPtr::new(err)) };
    call(err, || {
        let info = info.required("info", ptr::null_mut())?;
        let client = pointer::get(client.cast_const())?;
        let found = wait(client.inspect(name.required("name")?.to_owned()))?;
        info.write_object(InfoHandle(Snapshot::new(&found)))
    })
}

/// Lists the locks in use that have this client's backend and prefix. This scans all keys, so use
/// it only for administration.
///
/// @param client The client.
/// @param[out] list To be freed with fencelock_info_list_free(); NULL on failure.
/// @param[out] err See fencelock_error.
/// @return As fencelock_inspect().
#[must_use]
#[unsafe(no_mangle)]
pub unsafe extern "C" fn fencelock_list(
    client: *mut fencelock_client,
    list: *mut *mut fencelock_info_list,
    err: *mut *mut fencelock_error,
) -> fencelock_code {
    // SAFETY: see the header's preamble on output parameters.
    let (list, err) = unsafe { (OutPtr::new(list), OutPtr::new(err)) };
    call(err, || {
        let list = list.required("list", ptr::null_mut())?;
        let client = pointer::get(client.cast_const())?;
        let found = wait(client.list())?;
        list.write_object(InfoList(found.iter().map(Snapshot::new).collect()))
    })
}

/// Revokes all leases of a name, and hands the lock to the next waiter. Use this function only in
/// emergencies, because the former holder keeps working alongside the next holder until it has
/// found out and stopped. This client's own leases of this name are lost at once, even if the call
/// fails.
///
/// @param client The client.
/// @param name UTF-8: the name of a lock.
/// @param[out] ended True if the lock was held. You may pass NULL.
/// @param[out] err See fencelock_error.
/// @return As fencelock_inspect().
#[must_use]
#[unsafe(no_mangle)]
pub unsafe extern "C" fn fencelock_force_release(
    client: *mut fencelock_client,
    name: *const c_char,
    ended: *mut bool,
    err: *mut *mut fencelock_error,
) -> fencelock_code {
    // SAFETY: see the header's preamble on strings and on output parameters.
    let (name, ended, err) = unsafe { (StrArg::new(name), OutPtr::new(ended), OutPtr::new(err)) };
    call(err, || {
        ended.write(false);
        let client = pointer::get(client.cast_const())?;
        ended.write(wait(client.force_release(name.required("name")?.to_owned()))?);
        Ok(())
    })
}

/// Ends only the lease that fencelock_inspect() shows with this token: one permit, one reader, or
/// the exclusive holder. If that lease has already ended, the call changes nothing, so it spares a
/// successor and a cooldown. Otherwise it works like fencelock_force_release().
///
/// @param client The client.
/// @param name UTF-8: the name of a lock.
/// @param token From fencelock_info_holder_token(). The 0 of a foreign holder is an invalid
///        argument.
/// @param[out] ended False if the lease had already ended. You may pass NULL.
/// @param[out] err See fencelock_error.
/// @return As fencelock_inspect().
#[must_use]
#[unsafe(no_mangle)]
pub unsafe extern "C" fn fencelock_force_release_lease(
    client: *mut fencelock_client,
    name: *const c_char,
    token: u64,
    ended: *mut bool,
    err: *mut *mut fencelock_error,
) -> fencelock_code {
    // SAFETY: see the header's preamble on strings and on output parameters.
    let (name, ended, err) = unsafe { (StrArg::new(name), OutPtr::new(ended), OutPtr::new(err)) };
    call(err, || {
        ended.write(false);
        let client = pointer::get(client.cast_const())?;
        ended.write(wait(client.force_release_lease(name.required("name")?.to_owned(), token))?);
        Ok(())
    })
}

/// Returns the number of locks in a list.
#[must_use]
#[unsafe(no_mangle)]
pub extern "C" fn fencelock_info_list_len(list: *const fencelock_info_list) -> usize {
    value_or(0, || Ok(pointer::get(list)?.0.len()))
}

/// Returns one lock of a list, as a separate object that outlives the list.
///
/// @param list The list.
/// @param index The zero-based index.
/// @return To be freed with fencelock_info_free(); NULL if the index is too high.
#[must_use]
#[unsafe(no_mangle)]
pub extern "C" fn fencelock_info_list_get(
    list: *const fencelock_info_list,
    index: usize,
) -> *mut fencelock_info {
    value_or(ptr::null_mut(), || {
        let list = pointer::get(list)?;
        let info = list.0.get(index).ok_or_else(out_of_range)?;
        pointer::new(InfoHandle(info.clone()))
    })
}

/// Frees a list. NULL and a freed list have no effect.
#[unsafe(no_mangle)]
pub extern "C" fn fencelock_info_list_free(list: *mut fencelock_info_list) {
    free(list);
}

/// Returns the name of the lock.
///
/// @return UTF-8, valid until the info is freed; NULL for an invalid info.
#[must_use]
#[unsafe(no_mangle)]
pub extern "C" fn fencelock_info_name(info: *const fencelock_info) -> *const c_char {
    string_field(info, |lock| Some(&lock.name))
}

/// Returns the state of the lock. If there are several leases, this function and the next ones
/// describe the first lease.
#[must_use]
#[unsafe(no_mangle)]
pub extern "C" fn fencelock_info_state(info: *const fencelock_info) -> fencelock_state {
    field(info, |lock| Some(lock.state)).map_or(FENCELOCK_STATE_FREE, state)
}

fn state(state: LockState) -> fencelock_state {
    match state {
        LockState::Free => FENCELOCK_STATE_FREE,
        LockState::Held => FENCELOCK_STATE_HELD,
        LockState::Cooldown => FENCELOCK_STATE_COOLDOWN,
        LockState::Foreign => FENCELOCK_STATE_FOREIGN,
    }
}

/// Returns the owner id of the holder, 32 hexadecimal digits; for a foreign holder, its value.
///
/// @return UTF-8, valid until the info is freed; NULL if the lock is free.
#[must_use]
#[unsafe(no_mangle)]
pub extern "C" fn fencelock_info_owner(info: *const fencelock_info) -> *const c_char {
    string_field(info, |lock| lock.owner.as_deref())
}

/// Returns the fencing token of the lease.
///
/// @return 0 if there is none, as for a foreign holder.
#[must_use]
#[unsafe(no_mangle)]
pub extern "C" fn fencelock_info_token(info: *const fencelock_info) -> u64 {
    field(info, |lock| lock.token).unwrap_or(0)
}

/// Returns how long the lock has been held. On ZooKeeper, this includes the holder's wait.
///
/// @return Milliseconds; -1 if the lock is free or the backend does not know.
#[must_use]
#[unsafe(no_mangle)]
pub extern "C" fn fencelock_info_held_ms(info: *const fencelock_info) -> i64 {
    field(info, |lock| lock.held_ms).unwrap_or(-1)
}

/// Returns the time that the holder has left.
///
/// @return Milliseconds; -1 if it has no limit, the lock is free, or the backend does not know
/// (ZooKeeper).
#[must_use]
#[unsafe(no_mangle)]
pub extern "C" fn fencelock_info_ttl_left_ms(info: *const fencelock_info) -> i64 {
    field(info, |lock| lock.ttl_left_ms).unwrap_or(-1)
}

/// Returns the metadata of the holder.
///
/// @return UTF-8, valid until the info is freed; NULL if there is none.
#[must_use]
#[unsafe(no_mangle)]
pub extern "C" fn fencelock_info_metadata(info: *const fencelock_info) -> *const c_char {
    string_field(info, |lock| lock.metadata.as_deref())
}

/// Returns the number of leases of the name.
#[must_use]
#[unsafe(no_mangle)]
pub extern "C" fn fencelock_info_holders_len(info: *const fencelock_info) -> usize {
    field(info, |lock| Some(lock.holders.len())).unwrap_or(0)
}

/// Returns the state of one lease.
///
/// @param info The info.
/// @param index Zero-based, oldest first. The next functions use the same index.
/// @return FENCELOCK_STATE_FREE if there is no such lease.
#[must_use]
#[unsafe(no_mangle)]
pub extern "C" fn fencelock_info_holder_state(
    info: *const fencelock_info,
    index: usize,
) -> fencelock_state {
    field(info, |lock| Some(lock.holders.get(index)?.state)).map_or(FENCELOCK_STATE_FREE, state)
}

/// Returns the owner id of one lease, 32 hexadecimal digits; for a foreign holder, its value.
///
/// @return UTF-8, valid until the info is freed; NULL if there is no such lease.
#[must_use]
#[unsafe(no_mangle)]
pub extern "C" fn fencelock_info_holder_owner(
    info: *const fencelock_info,
    index: usize,
) -> *const c_char {
    string_field(info, |lock| Some(&lock.holders.get(index)?.owner))
}

/// Returns the fencing token of one lease.
///
/// @return 0 if there is none, as for a foreign holder.
#[must_use]
#[unsafe(no_mangle)]
pub extern "C" fn fencelock_info_holder_token(info: *const fencelock_info, index: usize) -> u64 {
    field(info, |lock| lock.holders.get(index)?.token).unwrap_or(0)
}

/// Returns the time since one lease was granted. On ZooKeeper, this includes the holder's wait.
///
/// @return Milliseconds; -1 if there is no such lease or the backend does not know.
#[must_use]
#[unsafe(no_mangle)]
pub extern "C" fn fencelock_info_holder_held_ms(info: *const fencelock_info, index: usize) -> i64 {
    field(info, |lock| lock.holders.get(index)?.held_ms).unwrap_or(-1)
}

/// Returns the time that one lease has left.
///
/// @return Milliseconds; -1 if it has no limit, there is no such lease, or the backend does not
/// know (ZooKeeper).
#[must_use]
#[unsafe(no_mangle)]
pub extern "C" fn fencelock_info_holder_ttl_left_ms(
    info: *const fencelock_info,
    index: usize,
) -> i64 {
    field(info, |lock| lock.holders.get(index)?.ttl_left_ms).unwrap_or(-1)
}

/// Returns the limit of one lease: the number of leases that may exist at the same time.
///
/// @return 0 if the lease is shared, or there is no such lease.
#[must_use]
#[unsafe(no_mangle)]
pub extern "C" fn fencelock_info_holder_limit(info: *const fencelock_info, index: usize) -> u32 {
    field(info, |lock| lock.holders.get(index)?.limit).unwrap_or(0)
}

/// Returns the metadata of one lease.
///
/// @return UTF-8, valid until the info is freed; NULL if there is none or no such lease.
#[must_use]
#[unsafe(no_mangle)]
pub extern "C" fn fencelock_info_holder_metadata(
    info: *const fencelock_info,
    index: usize,
) -> *const c_char {
    string_field(info, |lock| lock.holders.get(index)?.metadata.as_deref())
}

/// Returns the trace context in which one lease was acquired, as a traceparent header.
///
/// @return UTF-8, valid until the info is freed; NULL if there is none or no such lease.
#[must_use]
#[unsafe(no_mangle)]
pub extern "C" fn fencelock_info_holder_trace(
    info: *const fencelock_info,
    index: usize,
) -> *const c_char {
    string_field(info, |lock| lock.holders.get(index)?.trace.as_deref())
}

/// Returns the number of the server's waiters and of this client's local waiters.
#[must_use]
#[unsafe(no_mangle)]
pub extern "C" fn fencelock_info_queue_len(info: *const fencelock_info) -> usize {
    field(info, |lock| Some(lock.queue.len())).unwrap_or(0)
}

/// Returns the owner id of a waiter, 32 hexadecimal digits.
///
/// @param info The info.
/// @param index The zero-based position in the queue.
/// @return Valid until the info is freed; NULL if there is no such waiter.
#[must_use]
#[unsafe(no_mangle)]
pub extern "C" fn fencelock_info_waiter_owner(
    info: *const fencelock_info,
    index: usize,
) -> *const c_char {
    string_field(info, |lock| Some(&lock.queue.get(index)?.owner))
}

/// Returns how long a waiter has been waiting.
///
/// @param info The info.
/// @param index The zero-based position in the queue.
/// @return Milliseconds; -1 if there is no such waiter.
#[must_use]
#[unsafe(no_mangle)]
pub extern "C" fn fencelock_info_waiter_waiting_ms(
    info: *const fencelock_info,
    index: usize,
) -> i64 {
    field(info, |lock| Some(lock.queue.get(index)?.waiting_ms)).unwrap_or(-1)
}

/// Returns the metadata of a waiter.
///
/// @param info The info.
/// @param index The zero-based position in the queue.
/// @return UTF-8, valid until the info is freed; NULL if there is none or no such waiter.
#[must_use]
#[unsafe(no_mangle)]
pub extern "C" fn fencelock_info_waiter_metadata(
    info: *const fencelock_info,
    index: usize,
) -> *const c_char {
    string_field(info, |lock| lock.queue.get(index)?.metadata.as_deref())
}

/// Returns the trace context of a waiter, as a traceparent header.
///
/// @return UTF-8, valid until the info is freed; NULL if there is none or no such waiter.
#[must_use]
#[unsafe(no_mangle)]
pub extern "C" fn fencelock_info_waiter_trace(
    info: *const fencelock_info,
    index: usize,
) -> *const c_char {
    string_field(info, |lock| lock.queue.get(index)?.trace.as_deref())
}

/// Frees an info. NULL and a freed info have no effect.
#[unsafe(no_mangle)]
pub extern "C" fn fencelock_info_free(info: *mut fencelock_info) {
    free(info);
}

/// Returns a field of an info, or `None` if the pointer is invalid or the field has no value.
fn field<T>(info: *const fencelock_info, get: impl FnOnce(&LockInfo) -> Option<T>) -> Option<T> {
    value_or(None, || Ok(get(&pointer::get(info)?.0.lock)))
}

/// Returns a string field like [`field`], with NULL for `None`.
fn string_field(
    info: *const fencelock_info,
    get: impl FnOnce(&LockInfo) -> Option<&str>,
) -> *const c_char {
    value_or(ptr::null(), || {
        let info = &pointer::get(info)?.0;
        Ok(as_ptr_or_null(get(&info.lock).and_then(|string| info.c_strings.get(string))))
    })
}

fn out_of_range() -> Error {
    Error::new(ErrorKind::InvalidArgument, "the index is out of range")
}
