//! Reports the guarantees that the connected replica set or standalone server provides.

use std::time::Duration;

use mongodb::bson::{Bson, Document, rawdoc};

use super::MongoDbInner;
use crate::diagnostics::describe::HumanDuration;
use crate::diagnostics::guarantees::{Guarantee, SYNCHRONIZE_CLOCKS, Safety};
use crate::error::Result;
use crate::runtime::clock::unix_micros;

/// A clock skew of this much or more is reported as a risk. It is 1% of the default ttl.
const MAX_CLOCK_SKEW: Duration = Duration::from_millis(300);
const THREE_MEMBERS: &str =
    "use a replica set with three data-bearing members that vote and can become primary";

impl MongoDbInner {
    /// Reads the set's configuration, because `hello` shows neither votes nor hidden members.
    async fn outage_guarantee(&self, hello: &Document) -> Result<Guarantee> {
        if !hello.contains_key("setName") {
            let text = "This is a standalone server, so no lock can be acquired while it is down.";
            return Ok(Guarantee::new("outage", Safety::Safe, text).with_remedy(THREE_MEMBERS));
        }
        let reply = self.store.login.run(|database| async move {
            let admin = database.client().database("admin");
            admin.run_raw_command(rawdoc! { "replSetGetConfig": 1 }).await
        });
        let reply = match reply.await.map_err(|error| self.store.translate_error(&error)) {
            Err(error) if error.is_transient() => return Err(error),
            reply => reply.unwrap_or_default(),
        };
        let members = reply.get_document("config").and_then(|config| config.get_array("members"));
        let members = members.map_or(&[][..], Vec::as_slice);
        Ok(check_outage_tolerance(members, self.store.deployment.is_direct))
    }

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
        let outage = self.outage_guarantee(&hello).await?;
        Ok([Some(restart), Some(outage), clock, Some(notice)].into_iter().flatten().collect())
    }
}

fn check_outage_tolerance(members: &[Bson], is_direct: bool) -> Guarantee {
    let new = |safety, text: &str| Guarantee::new("outage", safety, text);
    if members.is_empty() {
        return new(Safety::Unknown, "The server doesn't report which members vote.")
            .with_remedy("give the user the action replSetGetConfig on the cluster");
    }
    let has = |member: &Document, field| match member.get(field) {
        None | Some(Bson::Boolean(false) | Bson::Int32(0) | Bson::Int64(0)) => false,
        Some(value) => value.as_f64() != Some(0.0),
    };
    let voters = || members.iter().filter_map(Bson::as_document).filter(|it| has(it, "votes"));
    // An arbiter acknowledges no write, and a delayed member too late. MongoDB 4 has `slaveDelay`.
    let obstacles = ["arbiterOnly", "secondaryDelaySecs", "slaveDelay"];
    let writers = || voters().filter(|it| !obstacles.iter().any(|field| has(it, field)));
    let electable = writers().filter(|it| has(it, "priority")).count();
    let (all, majority, writers) = (members.len(), voters().count() / 2 + 1, writers().count());
    match writers.saturating_sub(majority).min(electable.saturating_sub(1)) {
        0 => {
            let text = format!(
                "The failure of one member can stop all locks. The replica set has {all}, of which \
                 {writers} can vote and acknowledge writes in time, and {electable} can become primary."
            );
            new(Safety::Safe, &text).with_remedy(THREE_MEMBERS)
        }
        _ if is_direct => new(
            Safety::Unknown,
            "With directConnection, locks only survive a failover if the address follows the primary.",
        ),
        spare => new(
            Safety::Safe,
            &format!("Locks keep working while {spare} of {all} members are down."),
        ),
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
    use mongodb::bson::bson;

    #[test]
    fn the_members_of_a_set_decide_how_many_may_be_down() {
        let full =
            bson!({ "votes": 1, "priority": 0.5, "arbiterOnly": false, "slaveDelay": 0_i64 });
        let hidden = bson!({ "votes": 1, "priority": 0.0, "hidden": true });
        let reader = bson!({ "votes": 0, "priority": 0.0 });
        let arbiter = bson!({ "votes": 1, "priority": 0.0, "arbiterOnly": true });
        let delayed = bson!({ "votes": 1, "priority": 0.0, "secondaryDelaySecs": 3600_i64 });
        for (members, expected) in [
            (&[][..], "doesn't report"),
            (&[&full], "can stop all locks"),
            (&[&full, &full, &arbiter], "can stop all locks"),
            (&[&full, &full, &reader], "can stop all locks"),
            (&[&full, &full, &delayed], "can stop all locks"),
            (&[&full, &hidden, &hidden], "can stop all locks"),
            (&[&full, &full, &full, &arbiter], "can stop all locks"),
            (&[&full, &full, &full], "while 1 of 3 members are down"),
            (&[&full, &full, &hidden], "while 1 of 3 members are down"),
            (&[&full, &full, &full, &reader, &reader], "while 1 of 5 members are down"),
            (&[&full, &full, &full, &full, &arbiter], "while 1 of 5 members are down"),
            (&[&full, &full, &full, &full, &hidden], "while 2 of 5 members are down"),
        ] {
            let members = Vec::from_iter(members.iter().copied().cloned());
            let text = check_outage_tolerance(&members, false).text;
            assert!(text.contains(expected), "{members:?}: {text}");
        }
        assert_eq!(check_clock_skew(Duration::from_millis(299)).safety, Safety::Safe);
        assert_eq!(check_clock_skew(Duration::from_millis(300)).safety, Safety::Risk);
    }
}
