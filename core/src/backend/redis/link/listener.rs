//! A connection on which the server sends messages without a request.

use futures_util::StreamExt;
use futures_util::stream::{BoxStream, unfold};
use redis::{ConnectionAddr, RedisResult, Value, parse_redis_value_async};
use tokio::io::{AsyncWriteExt, WriteHalf};

use super::connector::Connector;
use super::socket::Socket;
use crate::backend::redis::error::RequestError;

/// A connection that returns each value as it arrives. The connections of the `redis` crate would
/// spawn their own task, which a [`Host`](crate::runtime::host::Host) can't run.
pub(crate) struct Listener {
    requests: WriteHalf<Socket>,
    values: BoxStream<'static, RedisResult<Value>>,
}

impl Listener {
    /// Connects and logs in.
    pub(crate) async fn open(
        connector: &Connector,
        address: &ConnectionAddr,
    ) -> Result<Self, RequestError> {
        let mut socket = connector.open(address).await?;
        socket.log_in(&connector.settings()).await?;
        let (reader, requests) = tokio::io::split(socket);
        let values = unfold((Default::default(), reader), |(mut decoder, mut reader)| async {
            let value = parse_redis_value_async(&mut decoder, &mut reader).await;
            Some((value, (decoder, reader)))
        });
        Ok(Listener { requests, values: values.boxed() })
    }

    /// Sends packed commands.
    pub(crate) async fn send(&mut self, commands: &[u8]) -> RedisResult<()> {
        self.requests.write_all(commands).await?;
        Ok(self.requests.flush().await?)
    }

    /// Sends a command, and returns the next value, which is its reply or a message.
    pub(crate) async fn request(&mut self, command: &redis::Cmd) -> RedisResult<Value> {
        self.send(&command.get_packed_command()).await?;
        self.receive().await?.extract_error()
    }

    /// Returns the next value, which can be an error reply. Cancel-safe.
    pub(crate) async fn receive(&mut self) -> RedisResult<Value> {
        self.values.next().await.expect("the stream has no end")
    }
}
