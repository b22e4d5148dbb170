//! The results of operations. They become JavaScript values only on the thread of their
//! environment.

use fencelock_shared::Value;
use napi::bindgen_prelude::Either6;

use crate::bridge::Number;
use crate::client::Client;
use crate::errors::Failure;
use crate::lease::Lease;

/// The value or the error of a call that has ended, or the number of a call that has begun. `None`
/// = no value.
pub(crate) type Reply = Option<Either6<Number, bool, Client, Lease, String, Failure>>;

pub(crate) fn reply(value: Value) -> Reply {
    match value {
        Value::Nothing => None,
        Value::Flag(flag) => Some(Either6::B(flag)),
        Value::Client(client) => Some(Either6::C(Client(client))),
        Value::Lease(lease) => Some(Either6::D(Lease::new(lease))),
        Value::Json(json) => Some(Either6::E(json)),
    }
}
