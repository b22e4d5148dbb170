//! Adapters that connect `Lock::transaction` to a database driver. Copy the one that you need.

#[cfg(feature = "postgresql")]
pub mod postgresql;
pub mod sqlite;
