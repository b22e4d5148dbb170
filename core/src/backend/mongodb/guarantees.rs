//! Reports the guarantees that the connected replica set or standalone server provides.

use std::time::Duration;

use mongodb::bson::{Document, rawdoc};

use super::MongoDbInner;
use crate::diagnostics::describe::HumanDuration;
use crate::diagnostics::guarantees::{Guarantee, SYNCHRONIZE_CLOCKS, Safety};
use crate::error::Result;
use crate::runtime::clock::unix_micros;

/// A clock skew of this much or more is reported as a risk. It is 1% of the default ttl.
const MAX_CLOCK_SKEW: Duration = Duration::from_millis(300);

impl MongoDbInner {
    pub(super) async fn guarantees(&self) -> Result<Vec<Guarantee>> {
        let hello = self.store.run_command(rawdoc! { "hello": 1 }).await;
        let hello = hello.map_err(|error| self.store.translate_error(&error))?;
        let time = hello.get_datetime("localTime").map(|time| time.timestamp_millis());
        let skew = time.map(|time| time.abs_diff((unix_micros() / 1000) as i64));
        let clock = skew.ok().map(|skew| check_clock_skew(Duration::from_millis(skew)));
        let restart = Guarantee::new(
            "restart",
            Safety::Safe,
            "A restart keeps all locks, because each write waits for the journal.",
        );
        let text = "If the server drops a lease, as at a forced release, its holder finds out within about a second.";
        let notice = Guarantee::new("notice", Safety::Safe, text);
        let outage = check_outage_tolerance(&hello);
        Ok([Some(restart), Some(outage), clock, Some(notice)].into_iter().flatten().collect())
    }
}

fn check_outage_tolerance(hello: &Document) -> Guarantee {
    let count = |field: &str| hello.get_array(field).map_or(0, Vec::len);
    let (data, arbiters) = (count("hosts") + count("passives"), count("arbiters"));
    let new = |text: String| Guarantee::new("outage", Safety::Safe, text);
    let three = "use a replica set with three data-bearing members and no arbiter";
    match (data, arbiters) {
        (0, _) => {
            new("This is a standalone server, so no lock can be acquired while it is down.".into())
                .with_remedy(three)
        }
        (1, _) => new(
            "The replica set has one data-bearing member, so no lock can be acquired while it is \
             down."
                .into(),
        )
        .with_remedy(three),
        (2, _) => {
            new("The replica set has two data-bearing members, so no lock can be acquired while \
                 either is down."
                .into())
            .with_remedy(three)
        }
        (data, arbiters) => {
            // Arbiters count toward the size of a majority, but can't acknowledge writes.
            let majority = (data + arbiters) / 2 + 1;
            let spare = data.saturating_sub(majority);
            new(format!("Locks keep working while {spare} of {data} members are down."))
        }
    }
}

fn check_clock_skew(skew: Duration) -> Guarantee {
    if skew < MAX_CLOCK_SKEW {
        return Guarantee::new(
            "clock",
            Safety::Safe,
            "The primary's clock agrees with this machine's.",
        );
    }
    let text = format!(
        "The primary's clock differs from this machine's by {}. If the members differ by that much, a failover can end locks early.",
        HumanDuration(skew)
    );
    Guarantee::new("clock", Safety::Risk, text).with_remedy(SYNCHRONIZE_CLOCKS)
}

#[cfg(test)]
mod tests {
    use super::*;
    use mongodb::bson::doc;

    #[test]
    fn the_members_of_a_set_decide_how_many_may_be_down() {
        for (hello, expected) in [
            (doc! {}, "standalone server"),
            (doc! { "hosts": ["a"] }, "one data-bearing member"),
            (doc! { "hosts": ["a", "b"], "arbiters": ["c"] }, "two data-bearing members"),
            (doc! { "hosts": ["a", "b", "c"] }, "while 1 of 3 members are down"),
            (
                doc! { "hosts": ["a", "b", "c", "d"], "passives": ["e"] },
                "while 2 of 5 members are down",
            ),
        ] {
            let text = check_outage_tolerance(&hello).text;
            assert!(text.contains(expected), "{text}");
        }
        assert_eq!(check_clock_skew(Duration::from_millis(299)).safety, Safety::Safe);
        assert_eq!(check_clock_skew(Duration::from_millis(300)).safety, Safety::Risk);
    }
}
