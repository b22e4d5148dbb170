//! Describes a URL in messages, without showing a password.

use super::{BackendUrl, decode_query_component, split_once, split_parameter};
use crate::config::passwords::Passwords;
use crate::config::settings::{BackendKind, Settings};
use crate::error::{Error, ErrorKind};

impl BackendUrl {
    /// Returns the passwords of the login and of the backend's options.
    pub(crate) fn passwords(&self) -> Passwords {
        let (login, written) = (self.login(), self.written_login.password.as_deref());
        let passwords = Passwords::default()
            .with_user(login.user.as_deref())
            .with(written.filter(|it| self.given_login.password.is_none() && !it.is_empty()))
            .with(login.password.as_deref());
        self.options().fold(passwords, |passwords, (name, value)| {
            passwords.with(is_secret(&name).then_some(&value))
        })
    }

    /// Names a query parameter for an error, as in `the parameter ssl_ciphers`.
    ///
    /// A password with an unencoded `&` or `?` looks like more parameters. So a parameter only gets
    /// its number if it follows a password, precedes an `@`, or doesn't look like `name=value`.
    pub(crate) fn describe_parameter(&self, name: &str) -> String {
        let pairs = &self.query;
        let key = |pair: &str| decode_query_component(split_parameter(pair).0).unwrap_or_default();
        let Some(at) = pairs.iter().position(|pair| key(pair) == name) else {
            return "a parameter".to_owned();
        };
        let is_name_char = |c: char| c.is_ascii_alphanumeric() || "_-.".contains(c);
        let is_safe = pairs[at].contains('=')
            && (1..=64).contains(&name.len())
            && name.chars().all(is_name_char)
            && !pairs[..at].iter().any(|pair| is_secret(&key(pair)))
            && !pairs[at..].iter().any(|pair| pair.contains('@'));
        if is_safe {
            return format!("the parameter {name}");
        }
        format!("parameter number {} (its name could be part of a password)", at + 1)
    }

    /// Replaces an error that may quote a host, a path or an option with a password in it.
    pub(crate) fn without_secrets(&self, error: Error) -> Error {
        if !self.is_ambiguous() || error.kind() != ErrorKind::InvalidArgument {
            return error;
        }
        Error::invalid(
            "the URL is invalid, and has a second ? or a stray =; separate its options with &, and \
             percent-encode any other ? as %3F and = as %3D",
        )
    }

    /// Describes where the locks are, without the login and without options that don't move them.
    /// Of an ambiguous URL, it only shows the scheme.
    pub(crate) fn location(&self, settings: &Settings) -> String {
        // An `@` behind the hosts may be the end of a password that has a `/` or a `?`.
        let has_late_at = self.server().contains('@') || self.backend_query().contains('@');
        if self.is_ambiguous() || (has_late_at && !self.hosts().is_empty()) {
            return format!("{}:***", self.scheme);
        }
        let server = format!("{}:{}", self.scheme, split_once(&self.server(), '#').0);
        match settings.backend_kind {
            BackendKind::Memory | BackendKind::File => server,
            BackendKind::Redis | BackendKind::Quorum => {
                let is_database =
                    |name: &str| matches!(&*name.to_ascii_lowercase(), "db" | "database");
                let database = self.options().filter(|(name, _)| is_database(name)).last();
                let database =
                    database.map(|(_, number)| format!("?db={number}")).unwrap_or_default();
                format!("{server}{database}, with the prefix {:?}", settings.prefix)
            }
            BackendKind::MongoDb => {
                format!(
                    "{}://{}, in the collection {:?}",
                    self.scheme,
                    self.hosts(),
                    settings.collection
                )
            }
            BackendKind::ZooKeeper => format!("{server}, below the root {:?}", settings.root),
        }
    }

    /// Returns true if a server's URL has a second `?`, or an `=` in a part that says where the
    /// locks are. A separator may then be mistyped, so that a password can be in any part.
    fn is_ambiguous(&self) -> bool {
        let options = self.query.iter().map(|it| split_parameter(it));
        let places = options.filter(|it| matches!(it.0, "fl.prefix" | "fl.collection" | "fl.root"));
        let mut shown = places.map(|it| it.1).chain(self.host_list.as_deref()).chain([&*self.path]);
        !matches!(&*self.scheme, "memory" | "file")
            && (self.query.iter().any(|it| it.contains('?')) || shown.any(|it| it.contains('=')))
    }
}

/// Returns true if the query parameter with this name holds a secret.
fn is_secret(name: &str) -> bool {
    // MongoDB's `authMechanismProperties` can contain a session token.
    let name = name.to_ascii_lowercase();
    name.contains("pass") || name == "authmechanismproperties"
}
