//! Reports the guarantees that the connected ensemble provides.

use std::time::Duration;

use super::ZooKeeperInner;
use crate::diagnostics::describe::HumanDuration;
use crate::diagnostics::guarantees::{Guarantee, Safety};
use crate::error::Result;
use crate::options::LockOptions;

impl ZooKeeperInner {
    pub(super) async fn guarantees(&self) -> Result<Vec<Guarantee>> {
        let requested = LockOptions::default().ttl;
        let session = self.sessions.get(requested);
        let heartbeat = session.heartbeat().await;
        let heartbeat = heartbeat.map_err(|error| self.ensemble.translate_error(&error))?;
        let config = heartbeat.session.read_config().await;
        let config = config.map_err(|error| self.ensemble.translate_error(&error))?;
        Ok(vec![
            check_session_timeout(requested, heartbeat.session.timeout()),
            check_outage_tolerance(self.ensemble.server_count, &config),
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

/// `listed` counts the URL's servers. `config` has lines like `server.1=a:2888:3888:observer;2181`.
fn check_outage_tolerance(listed: usize, config: &str) -> Guarantee {
    let new = |safety, text: &str| Guarantee::new("outage", safety, text);
    let remedy = "use one ensemble with three or more voting servers, and list them all in the URL";
    let lines = |key| config.lines().filter(move |line| line.starts_with(key));
    let all = lines("server.").count();
    let voters = lines("server.").filter(|line| line.contains(":participant")).count();
    if listed == 1 {
        let text =
            "The URL lists only one server, so this client can't acquire locks while it is down.";
        new(Safety::Safe, text).with_remedy(remedy)
    } else if voters == 0 {
        let text = "The URL lists several servers, but the connected one reports no ensemble. It \
                    is standalone, or this user may not read /zookeeper/config.";
        new(Safety::Unknown, text).with_remedy(remedy)
    } else if lines("group.").count() > 0 {
        new(Safety::Unknown, "The servers vote in groups, which fencelock doesn't evaluate.")
    } else if voters < 3 {
        let text = format!(
            "The failure of one server can stop all locks, because only {voters} of {all} can vote."
        );
        new(Safety::Safe, &text).with_remedy(remedy)
    } else {
        let spare = ((voters - 1) / 2).min(listed - 1);
        new(Safety::Safe, &format!("Locks keep working while {spare} of {all} servers are down."))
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
    }

    #[test]
    fn the_voters_and_the_url_decide_how_many_servers_may_be_down() {
        let config = |voters, observers| {
            "server.1=a:1:2:participant\n".repeat(voters)
                + &"server.2=b:1:2:observer;0.0.0.0:2181\n".repeat(observers)
        };
        for (listed, config, expected) in [
            (3, config(3, 0), "while 1 of 3"),
            (5, config(3, 2), "while 1 of 5"),
            (5, config(5, 0), "while 2 of 5"),
            (2, config(5, 0), "while 1 of 5"),
            (3, config(2, 1), "can stop all locks"),
            (3, config(3, 0) + "group.1=1:2:3\nweight.1=0", "in groups"),
            (3, config(0, 0), "no ensemble"),
        ] {
            let text = check_outage_tolerance(listed, &config).text;
            assert!(text.contains(expected), "{config}: {text}");
        }
        assert!(check_outage_tolerance(1, &config(3, 0)).remedy.is_some());
    }
}
