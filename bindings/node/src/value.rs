//! The results of operations. They become JavaScript values only on the thread of their
//! environment.

use fencelock_shared::Value;
use napi::bindgen_prelude::Either6;

use crate::bridge::CallId;
use crate::client::Client;
use crate::errors::ErrorData;
use crate::lease::Lease;

/// The value or the error of a call that has ended, or the id of a call that has begun. `None`
/// = no value.
pub(crate) type CallResult = Option<Either6<CallId, bool, Client, Lease, String, ErrorData>>;

pub(crate) fn to_js(value: Value) -> CallResult {
    match value {
        Value::Nothing => None,
        Value::Flag(flag) => Some(Either6::B(flag)),
        Value::Client(client) => Some(Either6::C(Client(client))),
        Value::Lease(lease) => Some(Either6::D(Lease::new(lease))),
        Value::Json(json) => Some(Either6::E(json)),
    }
}
