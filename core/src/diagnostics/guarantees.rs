//! The guarantees of a deployment, as reported by its servers.

use std::fmt;

/// The remedy for clocks that differ.
pub(crate) const SYNCHRONIZE_CLOCKS: &str =
    "keep the clocks of all servers and this machine synchronized, for example with chrony";

/// One risk to a deployment, such as a restart, and its effect on locks. See
/// [`Client::guarantees`](crate::Client::guarantees).
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Guarantee {
    /// The kind of risk: `restart`, `memory`, `failover`, `outage`, `clock`, `sessions`,
    /// `notice`, `reach` or `tls`.
    pub subject: &'static str,
    /// Indicates whether locks are safe from this risk.
    pub safety: Safety,
    /// A sentence that explains how this risk affects locks.
    pub text: String,
    /// The command or setting that reduces the risk, if there is one.
    pub remedy: Option<String>,
}

/// The rating of a [`Guarantee`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum Safety {
    /// Locks are safe from this risk.
    Safe,
    /// The server didn't disclose the settings that determine this risk.
    Unknown,
    /// A lock can be lost early, so two holders may have it for a while, or no lock can be
    /// acquired. A quorum also reports this if one of its servers isn't voting.
    Risk,
}

impl Safety {
    /// Returns `"safe"`, `"unknown"` or `"risk"`.
    pub const fn as_str(self) -> &'static str {
        match self {
            Safety::Safe => "safe",
            Safety::Unknown => "unknown",
            Safety::Risk => "risk",
        }
    }
}

impl fmt::Display for Safety {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.as_str())
    }
}

impl Guarantee {
    pub(crate) fn new(subject: &'static str, safety: Safety, text: impl Into<String>) -> Self {
        Guarantee { subject, safety, text: text.into(), remedy: None }
    }

    pub(crate) fn with_remedy(mut self, remedy: impl Into<String>) -> Self {
        self.remedy = Some(remedy.into());
        self
    }

    /// Returns the risk of `ssl_cert_reqs=none`.
    pub(crate) fn unchecked_tls() -> Self {
        let text = "The server's certificate is not checked, so an attacker on the network can read the password and break locks.";
        Guarantee::new("tls", Safety::Risk, text)
            .with_remedy("replace ssl_cert_reqs=none with fl.tls_ca=FILE")
    }

    /// Returns the guarantee of a server that reports dropped leases.
    pub(crate) fn prompt_notice() -> Self {
        let text = "If the server drops a lease that is at least 0.25 s old, as at a forced release, its holder finds out at once.";
        Guarantee::new("notice", Safety::Safe, text)
    }

    /// Returns the guarantee of a server that doesn't report dropped leases, for this reason.
    pub(crate) fn late_notice(reason: &str) -> Self {
        let text = format!(
            "If the server drops a lease, as at a forced release, its holder only finds out at its next renewal, because {reason}."
        );
        Guarantee::new("notice", Safety::Safe, text)
    }

    /// Merges the guarantees of several servers, keeping the worst one per subject.
    pub(crate) fn worst_per_subject(all: Vec<Guarantee>) -> Vec<Guarantee> {
        let mut worst: Vec<Guarantee> = Vec::new();
        for guarantee in all {
            match worst.iter_mut().find(|known| known.subject == guarantee.subject) {
                Some(known) if known.safety < guarantee.safety => *known = guarantee,
                Some(_) => {}
                None => worst.push(guarantee),
            }
        }
        worst
    }
}
