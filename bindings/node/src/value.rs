//! The results of operations. They become JavaScript values only on the thread of their
//! environment.

use fencelock_shared::Output;
use napi::bindgen_prelude::Either6;

use crate::bridge::CallId;
use crate::client::Client;
use crate::errors::ErrorData;
use crate::lease::Lease;

/// The value or the error of a call that has ended, or the id of a call that has begun. `None`
/// = no value.
pub(crate) type CallResult = Option<Either6<CallId, bool, Client, Lease, String, ErrorData>>;

pub(crate) fn to_js(value: Output) -> CallResult {
    match value {
        Output::Unit => None,
        Output::Bool(flag) => Some(Either6::B(flag)),
        Output::Client(client) => Some(Either6::C(Client(client))),
        Output::Lease(lease) => Some(Either6::D(Lease::new(lease))),
        Output::Json(json) => Some(Either6::E(json)),
    }
}
