//! Rejects a URL that is too large, or that has a slip which a driver would misread.

use percent_encoding::percent_decode_str;

use super::{BackendUrl, percent_decode};
use crate::config::settings::{BackendKind, Credentials};
use crate::config::slips::{self, has_stray_end, trim_blanks};
use crate::error::{Error, ErrorKind, Result};
use crate::limits::{self, check_count, check_size};
use crate::options::table::CLIENT;

/// Rejects a text that isn't one plain URL. Errors show no part of it, because of its password.
pub(super) fn reject_slips(url: &str) -> Result<()> {
    let lower = url.to_ascii_lowercase();
    let scheme = lower.split(':').next().unwrap_or_default();
    if scheme == "sentinel" {
        let message = "the scheme sentinel:// is Celery's own; write redis-sentinel://host:port,host:port/service, with Celery's master_name as the service";
        return Err(Error::new(ErrorKind::Unsupported, message));
    }
    let compact = lower.replace(' ', "");
    let fault = if slips::has_comment(url) {
        "is followed by a # comment; remove the comment, or write a # that you mean as %23"
    } else if has_stray_end(url.split('?').next().unwrap_or_default()) {
        "has a quote or whitespace at its start, or at the end of its path; remove it, or percent-encode it if it belongs to the path"
    } else if [';', ',']
        .iter()
        .any(|separator| compact.contains(&format!("{separator}{scheme}://")))
    {
        "is a list of several URLs; give one URL, with commas between the hosts of a cluster, a quorum, a replica set or the sentinels"
    } else {
        return percent_decode(url).map(drop);
    };
    Err(Error::invalid(format!("the URL {fault}")))
}

/// Rejects a password with a `/`, `?` or `#`. A parser would take its rest for a host, a path or an
/// option, and messages show those.
pub(super) fn reject_split_password(url: &str) -> Result<()> {
    let login = url.split_once("://").and_then(|(_, rest)| Some(rest.rsplit_once('@')?.0));
    let login = login.filter(|text| !text.starts_with('/'));
    if login.is_some_and(|text| text.contains(':') && text.contains(['/', '?', '#'])) {
        return Err(Error::invalid(
            "the URL has an @ after a /, ? or #; percent-encode these characters as %2F, %3F and \
             %23 in a password, and @ as %40 in a path or an option, or use the option password",
        ));
    }
    Ok(())
}

pub(super) fn reject_unprintable(url: &str) -> Result<()> {
    let Some(found) = url.chars().find(|c| slips::is_unprintable(*c)) else { return Ok(()) };
    Err(Error::invalid(format!(
        "the URL contains the control character or invisible mark {found:?}; remove it, or percent-encode it"
    )))
}

impl BackendUrl {
    pub(super) fn check_sizes(&self) -> Result<()> {
        let Credentials { user, password } = &self.written_login;
        for (what, text) in [("the URL's user", user), ("the URL's password", password)] {
            let size = percent_decode_str(text.as_deref().unwrap_or_default()).count();
            check_size(what, size, limits::MAX_CREDENTIAL_BYTES)?;
        }
        check_count("hosts in the URL", self.each_host().count(), limits::MAX_HOSTS)?;
        let check =
            |host: &str| check_size("a host in the URL", host.len(), limits::MAX_HOST_BYTES);
        self.each_host().try_for_each(check)
    }

    pub(super) fn check_hosts(&self) -> Result<()> {
        let is_socket = |host: &str| host.starts_with("%2F") || host.starts_with("%2f");
        let hosts = || self.each_host().filter(|host| !is_socket(host));
        // An encoded `@` makes the login a part of the host, and messages show hosts.
        let fault = if hosts().any(|host| host.contains("%40")) {
            "%40 in a host; the @ before the host must not be encoded"
        } else if hosts().any(|host| host.contains(char::is_whitespace)) {
            "whitespace in a host; remove it, or put a comma between two hosts"
        } else {
            return Ok(());
        };
        Err(Error::invalid(format!("the URL has {fault}")))
    }

    /// Rejects a client option whose `fl.` is missing or misspelled, and names the right spelling.
    pub(crate) fn reject_unprefixed_options(&self) -> Result<()> {
        let is_redis = matches!(self.backend_kind()?, BackendKind::Redis | BackendKind::Quorum);
        for (key, _) in self.options() {
            let lower = key.to_ascii_lowercase();
            let bare =
                trim_blanks(&lower).trim_start_matches("fl").trim_start_matches(['.', '_', '-']);
            let is_meant = |name: &String| name == bare || name.strip_suffix("_ms") == Some(bare);
            let Some(name) = CLIENT.names_in_urls().find(is_meant) else { continue };
            // Redis URLs have these two parameters too.
            if !(is_redis && matches!(&*lower, "username" | "password")) {
                return Err(Error::invalid(format!(
                    "the URL has the parameter {key:?}, but fencelock's options begin with fl.; write fl.{name}"
                )));
            }
        }
        Ok(())
    }
}
