//! Splits a URL into the backend's own part and the client options that begin with `fl.`.

use percent_encoding::percent_decode_str;

use crate::config::settings::BackendKind;
use crate::error::{Error, ErrorKind, Result};
use crate::options::ClientOptions;

/// The supported URLs, for error messages.
pub(crate) const SUPPORTED_SCHEMES: &str = "memory:, memory:NAME, file:///dir, redis://, redis+unix://, redis-cluster://, redis-sentinel:// and redis-quorum:// (rediss with TLS), mongodb://, mongodb+srv:// and zookeeper://";

/// The URL of a backend, without the client options. Its `Debug` output shows no password.
#[derive(Clone)]
pub(crate) struct BackendUrl {
    /// The scheme in lower case, without the colon.
    pub(crate) scheme: String,
    /// The whole URL, except the options that begin with `fl.`.
    pub(crate) url: String,
}

impl BackendUrl {
    pub(crate) fn parse(url: &str) -> Result<(BackendUrl, ClientOptions)> {
        let Some((scheme, _)) = url.split_once(':') else {
            return Err(Error::invalid(format!(
                "the URL has no scheme; expected {SUPPORTED_SCHEMES}"
            )));
        };
        let mut options = ClientOptions::new();
        let url = match url.split_once('?') {
            None => url.to_owned(),
            Some((base, query)) => {
                let mut rest = Vec::new();
                for pair in query.split('&') {
                    let (key, value) = pair.split_once('=').unwrap_or((pair, ""));
                    let key = decode_query_component(key);
                    match key.strip_prefix("fl.") {
                        Some(name) => {
                            options = options.set(name, &decode_query_component(value))?
                        }
                        None => rest.push(pair),
                    }
                }
                if rest.is_empty() { base.to_owned() } else { format!("{base}?{}", rest.join("&")) }
            }
        };
        Ok((BackendUrl { scheme: scheme.to_ascii_lowercase(), url }, options))
    }

    /// Returns the kind of backend for this scheme.
    pub(crate) fn backend_kind(&self) -> Result<BackendKind> {
        match self.scheme.as_str() {
            "memory" => Ok(BackendKind::Memory),
            "file" => Ok(BackendKind::File),
            "redis" | "rediss" | "redis+unix" | "redis-cluster" | "rediss-cluster"
            | "redis-sentinel" | "rediss-sentinel" => Ok(BackendKind::Redis),
            "redis-quorum" | "rediss-quorum" => Ok(BackendKind::Quorum),
            "mongodb" | "mongodb+srv" => Ok(BackendKind::MongoDb),
            "zookeeper" => Ok(BackendKind::ZooKeeper),
            scheme => Err(Error::new(
                ErrorKind::Unsupported,
                format!("unknown URL scheme {scheme:?}; expected {SUPPORTED_SCHEMES}"),
            )),
        }
    }

    /// Returns the query parameters that belong to the backend, as names and values.
    pub(crate) fn options(&self) -> impl Iterator<Item = (String, String)> {
        let query = self.url.split_once('?').map_or("", |(_, query)| query);
        let query = query.split('#').next().unwrap_or_default();
        query.split('&').filter(|pair| !pair.is_empty()).map(|pair| {
            let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
            (decode_query_component(name), decode_query_component(value))
        })
    }

    /// Returns the rest of the URL after the scheme and its colon.
    pub(crate) fn without_scheme(&self) -> &str {
        self.url.split_once(':').map_or("", |(_, rest)| rest)
    }
}

impl std::fmt::Debug for BackendUrl {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}:…", self.scheme)
    }
}

/// Percent-decodes a query key or value, and turns `+` into a space.
fn decode_query_component(text: &str) -> String {
    percent_decode_str(&text.replace('+', " ")).decode_utf8_lossy().into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    #[test]
    fn g10_client_options_are_split_off_and_driver_options_stay() {
        let (parsed, options) = BackendUrl::parse(
            "redis://u:p@h:1/2?fl.prefix=a%3A&protocol=resp3&fl.request_timeout_ms=50",
        )
        .unwrap();
        assert_eq!(parsed.url, "redis://u:p@h:1/2?protocol=resp3");
        assert_eq!(parsed.scheme, "redis");
        assert_eq!(options.prefix.as_deref(), Some("a:"));
        assert_eq!(options.request_timeout, Some(Duration::from_millis(50)));
        assert!(!format!("{parsed:?}").contains('p'));
        for (query, prefix) in [
            ("fl.prefix=", ""),
            ("fl.prefix", ""),
            ("fl%2Eprefix=a+b%2Bc=%C3%A9", "a b+c=é"),
            ("fl.prefix=50%&fl.request_timeout_ms=50", "50%"),
        ] {
            let (parsed, options) = BackendUrl::parse(&format!("memory:?{query}")).unwrap();
            assert_eq!((parsed.url.as_str(), options.prefix.as_deref()), ("memory:", Some(prefix)));
        }
    }

    #[test]
    fn g10_unknown_and_malformed_options_are_rejected() {
        for url in ["", "localhost", "memory:?fl.ttl=3", "memory:?fl.request_timeout_ms=1.5"] {
            assert_eq!(
                BackendUrl::parse(url).unwrap_err().kind().code(),
                "INVALID_ARGUMENT",
                "{url}"
            );
        }
    }
}
