//! Finds the server for a request: from the URL, a cluster's slots, or the sentinels.

pub(super) mod cluster;
pub(super) mod deployment;
pub(super) mod endpoint;
pub(super) mod sentinel;
mod sentinel_member;
mod sentinel_view;
pub(super) mod slots;
