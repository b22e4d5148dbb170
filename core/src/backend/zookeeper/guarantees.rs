//! Reports the guarantees that the connected ensemble provides.

use std::time::Duration;

use super::ZooKeeperInner;
use super::error::RequestError;
use crate::diagnostics::describe::HumanDuration;
use crate::diagnostics::guarantees::{Guarantee, Safety};
use crate::error::Result;
use crate::options::LockOptions;

impl ZooKeeperInner {
    pub(super) async fn guarantees(&self) -> Result<Vec<Guarantee>> {
        let requested = LockOptions::default().ttl;
        let session = self.sessions.get(requested);
        let granted = session.heartbeat().await.map(|heartbeat| heartbeat.session.timeout());
        let granted =
            granted.map_err(|error: RequestError| self.ensemble.translate_error(&error))?;
        Ok(vec![
            check_session_timeout(requested, granted),
            check_outage_tolerance(self.ensemble.server_count),
            Guarantee::prompt_notice(),
        ])
    }
}

fn check_session_timeout(requested: Duration, granted: Duration) -> Guarantee {
    let new = |safety, text: String| Guarantee::new("sessions", safety, text);
    let (ttl, time) = (HumanDuration(requested), HumanDuration(granted));
    let set = |option| {
        let millis = requested.as_millis();
        format!("set {option}={millis} in each server's zoo.cfg, and restart them one at a time")
    };
    if granted < requested {
        let text = format!(
            "The ensemble expires sessions after {time}, not after the default ttl of {ttl}. A \
             holder that pauses for that long loses its locks."
        );
        new(Safety::Risk, text).with_remedy(set("maxSessionTimeout"))
    } else if granted > requested {
        let text = format!(
            "The ensemble keeps sessions for at least {time}, so if a holder crashes, others wait \
             for up to twice that long."
        );
        new(Safety::Safe, text).with_remedy(set("minSessionTimeout"))
    } else {
        new(Safety::Safe, format!("Sessions last as long as the default ttl of {ttl}."))
    }
}

fn check_outage_tolerance(servers: usize) -> Guarantee {
    let new = |text: String| Guarantee::new("outage", Safety::Safe, text);
    match servers {
        1 => new(
            "The URL lists only one server, so this client can't acquire locks while it is down."
                .into(),
        )
        .with_remedy("use an ensemble of three or more servers, and list them all in the URL"),
        _ => new(format!(
            "Locks keep working while {} of {servers} servers are down.",
            (servers - 1) / 2
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn short_sessions_are_a_risk_and_long_ones_only_delay() {
        let s = Duration::from_secs;
        let safety = |granted| check_session_timeout(s(30), granted).safety;
        assert_eq!([s(4), s(30), s(40)].map(safety), [Safety::Risk, Safety::Safe, Safety::Safe]);
        assert!(check_outage_tolerance(3).text.contains("while 1 of 3"));
        assert!(check_outage_tolerance(1).remedy.is_some());
    }
}
