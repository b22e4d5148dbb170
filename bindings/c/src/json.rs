//! Statistics and guarantees, as JSON.

use std::ffi::{CString, c_char};
use std::ptr;

use fencelock_shared::handles::HandleTarget;
use fencelock_shared::model::ToModel;
use fencelock_shared::operation::wait;

use crate::call::{call, free, value_or};
use crate::client::fencelock_client;
use crate::errors::{fencelock_code, fencelock_error};
use crate::pointer::{self, Opaque, OutPtr};
use crate::text;

/// A JSON string. Freed by the caller with fencelock_json_free().
pub struct fencelock_json {
    _private: (),
}

impl Opaque for fencelock_json {
    type Value = JsonText;
}

pub(crate) struct JsonText(CString);

impl HandleTarget for JsonText {
    const TYPE_NAME: &'static str = "json";
}

/// Returns the statistics of a client in this process since it connected: an array with an object
/// for each group of locks. No I/O.
///
/// An object has group, waiting, held, expired, revoked, renewal_failures, use_time, and wait_time
/// by outcome: acquired, timeout, cancelled, unavailable. Times are arrays of buckets with up_to_ms
/// (null = no bound), count and sum_ms. Two fields concern the whole client: paused_time_ms, and
/// unprotected, which has a boolean for failover, restart, notice and handover.
///
/// oldest_lease_age_ms is the age of the group's oldest lease, or 0 without one. It keeps rising if
/// a holder hangs.
///
/// @param client The client.
/// @param[out] json To be freed with fencelock_json_free(); NULL on failure.
/// @param[out] err See fencelock_error.
/// @return FENCELOCK_OK, FENCELOCK_INVALID_ARGUMENT, FENCELOCK_FORKED.
#[must_use]
#[unsafe(no_mangle)]
pub unsafe extern "C" fn fencelock_stats(
    client: *mut fencelock_client,
    json: *mut *mut fencelock_json,
    err: *mut *mut fencelock_error,
) -> fencelock_code {
    // SAFETY: see the header's preamble on output parameters.
    let (json, err) = unsafe { (OutPtr::new(json), OutPtr::new(err)) };
    call(err, || {
        let out = json.required("json", ptr::null_mut())?;
        let client = pointer::get(client.cast_const())?;
        out.write_object(JsonText(text::to_c_string(&client.stats().to_json())))
    })
}

/// Returns the deployment's guarantees, such as whether locks survive a restart, memory pressure or
/// a failover. The function queries the servers, some of which don't reveal all their settings.
///
/// The JSON is an array of objects with subject, safety ("safe", "unknown" or "risk"), text and
/// remedy. The call also acquires a lock fencelock-doctor-ID as a test.
///
/// @param client The client.
/// @param[out] json To be freed with fencelock_json_free(); NULL on failure.
/// @param[out] err See fencelock_error.
/// @return As fencelock_inspect().
#[must_use]
#[unsafe(no_mangle)]
pub unsafe extern "C" fn fencelock_guarantees(
    client: *mut fencelock_client,
    json: *mut *mut fencelock_json,
    err: *mut *mut fencelock_error,
) -> fencelock_code {
    // SAFETY: see the header's preamble on output parameters.
    let (json, err) = unsafe { (OutPtr::new(json), OutPtr::new(err)) };
    call(err, || {
        let out = json.required("json", ptr::null_mut())?;
        let client = pointer::get(client.cast_const())?;
        out.write_object(JsonText(text::to_c_string(&wait(client.guarantees())?.to_json())))
    })
}

/// Returns the string itself.
///
/// @return UTF-8, valid until the JSON is freed; "" for NULL or a freed JSON.
#[must_use]
#[unsafe(no_mangle)]
pub extern "C" fn fencelock_json_text(json: *const fencelock_json) -> *const c_char {
    value_or(c"".as_ptr(), || Ok(pointer::get(json)?.0.as_ptr()))
}

/// Frees a JSON string. NULL and a freed string have no effect.
#[unsafe(no_mangle)]
pub extern "C" fn fencelock_json_free(json: *mut fencelock_json) {
    free(json);
}
