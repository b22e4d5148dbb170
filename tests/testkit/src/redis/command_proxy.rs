//! A proxy that changes or rejects single commands, to imitate a managed service.

use std::io;
use std::sync::Arc;

use tokio::io::{AsyncBufReadExt, AsyncRead, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinHandle;

use crate::background::{RUNTIME, block_on};

/// The words of a command.
pub type Command = Vec<String>;

/// A proxy in front of Redis that passes each command through a rule.
pub struct CommandProxy {
    port: u16,
    accept_task: JoinHandle<()>,
}

impl CommandProxy {
    /// Starts a proxy to this port. `rule` returns the command to send, or `None` to disconnect.
    pub fn to(
        server: u16,
        rule: impl Fn(Command) -> Option<Command> + Send + Sync + 'static,
    ) -> Self {
        let listener = block_on(TcpListener::bind("127.0.0.1:0")).unwrap();
        let (port, rule) = (listener.local_addr().unwrap().port(), Arc::new(rule));
        let accept_task = RUNTIME.spawn(async move {
            while let Ok((client, _)) = listener.accept().await {
                let rule = rule.clone();
                tokio::spawn(async move { forward(client, server, &*rule).await });
            }
        });
        CommandProxy { port, accept_task }
    }

    /// Returns the URL of the server behind this proxy.
    pub fn url(&self) -> String {
        format!("redis://127.0.0.1:{}/", self.port)
    }

    /// Returns a command whose reply is this error. It keeps the order of the replies.
    pub fn rejection(error: &str) -> Command {
        ["EVAL", "return redis.error_reply(ARGV[1])", "0", error].map(str::to_owned).into()
    }
}

impl Drop for CommandProxy {
    fn drop(&mut self) {
        self.accept_task.abort();
    }
}

async fn forward(
    mut client: TcpStream,
    server: u16,
    rule: &(impl Fn(Command) -> Option<Command> + Sync),
) -> io::Result<()> {
    let mut server = TcpStream::connect(("127.0.0.1", server)).await?;
    client.set_nodelay(true).and(server.set_nodelay(true))?;
    let ((requests, mut to_client), (mut replies, mut to_server)) =
        (client.split(), server.split());
    let mut requests = BufReader::new(requests);
    let forward_requests = async {
        while let Some(command) = rule(read_command(&mut requests).await?) {
            to_server.write_all(&redis::Cmd::new().arg(command).get_packed_command()).await?;
        }
        Ok(())
    };
    tokio::select! {
        result = forward_requests => result,
        result = tokio::io::copy(&mut replies, &mut to_client) => result.map(drop),
    }
}

async fn read_command(reader: &mut BufReader<impl AsyncRead + Unpin>) -> io::Result<Command> {
    let mut words = Vec::new();
    for _ in 0..read_length(reader).await? {
        let mut word = vec![0; read_length(reader).await? + "\r\n".len()];
        reader.read_exact(&mut word).await?;
        words.push(String::from_utf8_lossy(&word[..word.len() - 2]).into_owned());
    }
    Ok(words)
}

/// Reads a line such as `*3` or `$5`.
async fn read_length(reader: &mut BufReader<impl AsyncRead + Unpin>) -> io::Result<usize> {
    let mut line = String::new();
    reader.read_line(&mut line).await?;
    line.trim_start_matches(['*', '$']).trim_end().parse().map_err(io::Error::other)
}
