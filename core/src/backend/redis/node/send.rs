//! Sends calls to a node, by the rules for its [run](super::run) and its [replicas](super::proof).
//!
//! Each call that concerns a lock takes this path, and one call is a batch of one. A call is only
//! repeated if the server has rejected it before the script wrote anything: the server lacks the
//! script, isn't the one that the client knows, or has become a replica.

use std::collections::BTreeSet;
use std::sync::Arc;

use redis::{Cmd, Pipeline, Value};

use super::Node;
use super::primary::Primary;
use super::proof::{Inquiry, Proof};
use super::session::Session;
use crate::backend::redis::error::RequestError;
use crate::backend::redis::script::{Call, WriteKind};
use crate::protocol::runs::Run;
use crate::runtime::clock::Instant;

/// The most retries of a call. A shard may lack both forms of its script, and refuse it in between.
const MAX_RETRIES: usize = 4;
/// The most retries after READONLY, each of which costs a connection.
const MAX_RECONNECTS: usize = 2;

/// The way in which a batch of calls travels.
#[derive(Clone, Copy, Default)]
pub(crate) struct Delivery<'a> {
    pub(crate) proof: Proof<'a>,
    /// Further calls that share the pipeline and the proof of a single call, and are never repeated alone.
    pub(crate) followers: &'a [Call],
    /// True if a renewal among the calls [is urgent](crate::protocol::messages::Renewal::is_urgent).
    pub(crate) is_urgent: bool,
    /// True if ASKING must come before a single call, whose slot is moving to this node.
    pub(crate) is_asking: bool,
}

/// The reply to one call.
#[derive(Clone)]
pub(crate) struct Reply {
    pub(crate) value: Value,
    /// The replies to the followers, up to the first one that the server has rejected.
    pub(crate) followers: Vec<Value>,
    /// The result of the proof.
    pub(crate) acknowledged: Result<(), RequestError>,
    /// The run that has replied, if the script needs to know it.
    pub(crate) run: Run,
}

pub(crate) type Outcome = Result<Reply, RequestError>;

/// The work that must come before a retry.
#[derive(Default)]
struct Repair {
    /// The ids of the servers that have refused a call.
    refusing_ids: BTreeSet<String>,
    /// Says for each call whether it carries the script's source.
    sources: Vec<Source>,
}

enum Source {
    Omitted,
    Included,
    /// Included, unless another call has sent it on this connection since then.
    MissingSince(Instant),
}

impl Node {
    /// Runs calls of one script in one pipeline. Each call has its own result.
    pub(crate) async fn send(
        self: &Arc<Self>,
        calls: &[&Call],
        delivery: Delivery<'_>,
    ) -> Vec<Outcome> {
        let sent = Instant::now();
        let results = self.attempt(calls, delivery, &Repair::default()).await;
        let mut results = results.unwrap_or_else(|error| vec![Err(error); calls.len()]);
        if results.iter().any(|result| result.as_ref().is_err_and(RequestError::is_retryable)) {
            // Rare paths are boxed, so that the future of a plain call stays small.
            Box::pin(self.retry(calls, delivery, sent, &mut results)).await;
        }
        results
    }

    /// Repeats the rejected calls, and replaces their results.
    async fn retry(
        self: &Arc<Self>,
        calls: &[&Call],
        delivery: Delivery<'_>,
        mut sent: Instant,
        results: &mut [Outcome],
    ) {
        let mut has_sent_source = false;
        for retry in 1..=MAX_RETRIES {
            let (mut indexes, mut rejected, mut repair) =
                (Vec::new(), Vec::new(), Repair::default());
            // In a batch, only the first call carries the source, because the server then caches it.
            // If that wasn't enough, all calls do, because a proxy may send each to another shard.
            let all_need_source = has_sent_source;
            for (index, result) in results.iter().enumerate() {
                let Err(error) = result else { continue };
                if !error.is_retryable() || error.is_rejected_by_replica() && retry > MAX_RECONNECTS
                {
                    continue;
                }
                repair.sources.push(match calls {
                    // The last retry doesn't rely on the source that another call has sent.
                    [_] if retry == MAX_RETRIES => Source::Included,
                    _ if !error.is_missing_script() => Source::Omitted,
                    [_] => Source::MissingSince(sent),
                    _ if std::mem::replace(&mut has_sent_source, true) && !all_need_source => {
                        Source::Omitted
                    }
                    _ => Source::Included,
                });
                repair.refusing_ids.extend(error.refusing_id().map(str::to_owned));
                indexes.push(index);
                rejected.push(calls[index]);
            }
            if rejected.is_empty() {
                return;
            }
            sent = Instant::now();
            let again = self.attempt(&rejected, delivery, &repair).await;
            let again = again.unwrap_or_else(|error| vec![Err(error); rejected.len()]);
            indexes.into_iter().zip(again).for_each(|(index, result)| results[index] = result);
        }
    }

    /// Sends the calls once.
    async fn attempt(
        self: &Arc<Self>,
        calls: &[&Call],
        Delivery { proof, followers, is_urgent, is_asking }: Delivery<'_>,
        repair: &Repair,
    ) -> Result<Vec<Outcome>, RequestError> {
        let Some(&first) = calls.first() else { return Ok(Vec::new()) };
        let (needs, lane) = (first.script.needs, proof.lane());
        let session =
            match needs.write.and_then(|_| self.unconfirmed_session(lane, needs.any_connection)) {
                Some(session) => session,
                None => self.session_for(lane).await?,
            };
        if needs.watch {
            self.watch(&session, first.first_key());
        }
        let primary = match session.primary() {
            _ if !needs.run => Arc::default(),
            Some(primary) if repair.refusing_ids.is_empty() => primary,
            _ => match Box::pin(self.find_primary(&session, first, is_asking, repair)).await {
                // The other calls may have other slots, so each needs its own redirection.
                Err(error) if calls.len() > 1 && error.redirection().is_some() => {
                    Primary::unknown()
                }
                primary => primary?,
            },
        };

        let is_in_grace = primary.is_in_grace();
        let checks_policy = needs.view && primary.is_policy_check_due();
        let followers = if is_in_grace { &[] } else { followers };
        let mut commands = Pipeline::with_capacity(calls.len() + followers.len() + 2);
        if is_asking {
            commands.cmd("ASKING");
        }
        for (index, call) in calls.iter().copied().chain(followers).enumerate() {
            let with_source = match repair.sources.get(index) {
                _ if index == 0 && is_in_grace && needs.source_in_grace => true,
                Some(Source::MissingSince(sent)) => session.claim_source(call.script, *sent),
                source => matches!(source, Some(Source::Included)),
            };
            let view = || primary.view(is_in_grace, checks_policy && index == 0, usize::MAX);
            commands.add_command(self.encode(call, &primary, with_source, needs.view.then(view)));
        }
        let inquiry = Inquiry::begin(proof, self, &session, &primary, first, &mut commands);

        let is_renewal = needs.write == Some(WriteKind::Renewal) && !is_asking;
        let mut replies = match is_renewal.then(|| self.tracked_twin(&session)).flatten() {
            Some(tracked) => {
                Box::pin(tracked.renew(self, lane, &session, &commands, is_urgent)).await?
            }
            None => self.send_and_confirm(lane, &session, &commands).await?,
        };
        replies.drain(..usize::from(is_asking).min(replies.len()));
        let mut rest = replies.split_off(calls.len().min(replies.len())).into_iter();
        let (mut followed, mut acknowledged) = (Vec::new(), Ok(()));
        if let Some(value) = replies.iter().flatten().next() {
            followed = self.read_followers(rest.by_ref().take(followers.len()))?;
            if let Some(inquiry) = inquiry {
                acknowledged = Box::pin(inquiry.finish(value, rest)).await;
            }
        }
        if checks_policy && matches!(replies.first(), Some(Ok(_))) {
            primary.postpone_policy_check();
        }
        let mut reply = |value| Reply {
            value,
            followers: std::mem::take(&mut followed),
            acknowledged: acknowledged.clone(),
            run: primary.run,
        };
        Ok(replies.into_iter().map(|result| result.map(&mut reply)).collect())
    }

    /// Asks for the run, because the connection is new or a server has refused a call.
    async fn find_primary(
        self: &Arc<Self>,
        session: &Arc<Session>,
        call: &Call,
        is_asking: bool,
        repair: &Repair,
    ) -> Result<Arc<Primary>, RequestError> {
        let mut found = None;
        for id in &repair.refusing_ids {
            found = Some(self.find_run_of(id, session, call.first_key(), is_asking).await?);
        }
        match found {
            Some(primary) => Ok(primary),
            None => self.find_run(session, call.first_key(), is_asking).await,
        }
    }

    /// Returns the command of a call, with the facts about this primary that its script needs.
    fn encode(
        &self,
        call: &Call,
        primary: &Primary,
        with_source: bool,
        view: Option<String>,
    ) -> Cmd {
        let deadlines = || self.context.prefix.deadlines_key(call.slot());
        let mut command = call.encode(with_source, primary.needs_deadlines().then(deadlines));
        if call.script.needs.run_start {
            command.arg(primary.run.number()).arg(primary.answer.as_ref().map_or(0, |it| it.start));
        }
        command.arg(view);
        command
    }

    /// Returns the replies to the followers, up to the first one that the server has rejected.
    fn read_followers(
        &self,
        replies: impl Iterator<Item = Result<Value, RequestError>>,
    ) -> Result<Vec<Value>, RequestError> {
        let replies = Vec::from_iter(replies);
        // A proxy's error doesn't say if Redis has run that call, and so has granted the next ones.
        let is_unclear = |error: &&RequestError| {
            !error.is_retryable() && self.context.server.translate_error(error).is_transient()
        };
        if let Some(error) = replies.iter().filter_map(|it| it.as_ref().err()).find(is_unclear) {
            return Err(RequestError::Unconfirmed(Box::new(error.clone())));
        }
        Ok(replies.into_iter().map_while(Result::ok).collect())
    }
}
