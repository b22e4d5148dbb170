//! The URL and the settings of a client.

pub(crate) mod capabilities;
pub(crate) mod environment;
pub(crate) mod passwords;
pub(crate) mod pem;
pub(crate) mod reloaded;
pub(crate) mod replicas;
pub(crate) mod settings;
pub(crate) mod slips;
pub(crate) mod url;
