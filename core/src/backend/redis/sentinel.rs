//! Redis Sentinel: finds the primary of a service.

use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use redis::aio::MultiplexedConnection;
use redis::{AsyncConnectionConfig, ConnectionAddr, from_redis_value};
use tokio::time::timeout;

use super::dial::Dialer;
use super::fault::Fault;

/// The time limit for the answer of one sentinel.
const ANSWER: Duration = Duration::from_millis(500);

/// The sentinels of one service. fencelock asks them only when it connects, because a connection
/// ends when its server stops being the primary. Sentinel disconnects the clients of a demoted
/// server, and a dead primary loses its connections anyway.
pub(super) struct Sentinels {
    service: String,
    addresses: Vec<ConnectionAddr>,
    dialer: Dialer,
}

impl Sentinels {
    pub(super) fn new(service: String, addresses: Vec<ConnectionAddr>, dialer: Dialer) -> Self {
        Sentinels { service, addresses, dialer }
    }

    /// Returns the address that more than half of the sentinels name. Without such a majority, it
    /// returns the most frequent answer within the time limit. A sentinel that is cut off may still
    /// name a primary that the others have replaced.
    pub(super) async fn primary(&self) -> Result<ConnectionAddr, Fault> {
        let limit = ANSWER.min(self.dialer.limit() / 2);
        let mut answers: FuturesUnordered<_> =
            self.addresses.iter().map(|sentinel| timeout(limit, self.ask(sentinel))).collect();
        let mut votes: Vec<(ConnectionAddr, usize)> = Vec::new();
        let (mut trouble, mut is_late) = (None, false);
        while let Some(answer) = answers.next().await {
            let address = match answer {
                Ok(Ok(address)) => address,
                Ok(Err(fault)) => {
                    trouble = Some(fault);
                    continue;
                }
                Err(_) => {
                    is_late = true;
                    continue;
                }
            };
            let contender = votes.iter().position(|(known, _)| *known == address);
            let contender = contender.unwrap_or_else(|| {
                votes.push((address, 0));
                votes.len() - 1
            });
            votes[contender].1 += 1;
            if votes[contender].1 * 2 > self.addresses.len() {
                break;
            }
        }
        match votes.into_iter().reduce(|best, next| if next.1 > best.1 { next } else { best }) {
            Some((address, _)) => Ok(address),
            None => Err(match trouble {
                Some(fault @ (Fault::Certificate(_) | Fault::Sentinel { .. })) => fault,
                Some(fault) if !is_late || !fault.is_outage() => {
                    no_answer(&format!("none can be reached ({})", fault.text()))
                }
                _ => Fault::Late(limit),
            }),
        }
    }

    async fn ask(&self, sentinel: &ConnectionAddr) -> Result<ConnectionAddr, Fault> {
        let socket = self.dialer.open(sentinel).await?;
        let settings = self.dialer.settings();
        let config =
            AsyncConnectionConfig::new().set_response_timeout(None).set_connection_timeout(None);
        let question = async {
            let (mut connection, driver) =
                MultiplexedConnection::new_with_config(settings, socket, config).await?;
            let mut question = redis::cmd("SENTINEL");
            question.arg("GET-MASTER-ADDR-BY-NAME").arg(&self.service);
            let answer = question.query_async(&mut connection);
            // The driver runs only until the answer arrives.
            tokio::pin!(driver, answer);
            tokio::select! {
                answer = &mut answer => answer,
                () = &mut driver => answer.await,
            }
        };
        let answer = question.await.map_err(|error| Fault::Redis(error).of_sentinel())?;
        let address: Option<(String, u16)> =
            from_redis_value(answer).map_err(|_| no_answer("one gave an unexpected answer"))?;
        match address {
            Some((host, port)) => Ok(ConnectionAddr::Tcp(host, port)),
            None => Err(Fault::Sentinel {
                refused: false,
                text: format!("the sentinels know no service {:?}", self.service).into(),
            }),
        }
    }
}

fn no_answer(why: &str) -> Fault {
    Fault::Sentinel {
        refused: false,
        text: Arc::from(format!("no sentinel says where the primary is: {why}")),
    }
}
