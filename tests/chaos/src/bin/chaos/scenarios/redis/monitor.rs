//! The commands that a Redis server runs, as reported by MONITOR.

use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;
use std::sync::mpsc::{Receiver, channel};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use fencelock_chaos::clock::now;
use redis::aio::MultiplexedConnection;

/// One command that the server ran.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Command {
    /// True if a script ran the command.
    pub(crate) in_script: bool,
    /// The command and its arguments.
    pub(crate) words: Vec<String>,
}

/// A connection in MONITOR mode. A thread reads it, so that the server never has to wait.
pub(crate) struct Monitor {
    socket: TcpStream,
    commands: Receiver<Command>,
}

impl Monitor {
    /// Starts to record all commands of the server.
    pub(crate) fn start(port: u16) -> Result<Self> {
        let mut socket = TcpStream::connect(("127.0.0.1", port))?;
        socket.write_all(b"MONITOR\r\n")?;
        let mut lines = BufReader::new(socket.try_clone()?);
        let mut reply = String::new();
        lines.read_line(&mut reply)?;
        ensure!(reply.starts_with("+OK"), "MONITOR was rejected: {reply}");
        let (sender, commands) = channel();
        std::thread::spawn(move || {
            let mut line = Vec::new();
            while lines.read_until(b'\n', &mut line).is_ok_and(|n| n > 0) {
                let command = parse(&String::from_utf8_lossy(&line));
                line.clear();
                if command.is_some_and(|command| sender.send(command).is_err()) {
                    return;
                }
            }
        });
        Ok(Monitor { socket, commands })
    }

    /// Takes all commands that the server has run by now, including those still in transit.
    /// `connection` must be open already, or its handshake would be among them.
    pub(crate) async fn flush(
        &self,
        connection: &mut MultiplexedConnection,
    ) -> Result<Vec<Command>> {
        let marker = format!("marker-{}", now());
        redis::cmd("ECHO").arg(&marker).exec_async(connection).await?;
        let mut taken = Vec::new();
        loop {
            let command = self.commands.recv_timeout(Duration::from_secs(20));
            let command = command.context("MONITOR has ended")?;
            if command.words.contains(&marker) {
                return Ok(taken);
            }
            taken.push(command);
        }
    }
}

impl Drop for Monitor {
    fn drop(&mut self) {
        let _ = self.socket.shutdown(std::net::Shutdown::Both);
    }
}

/// Parses a line like `+1700000000.123456 [0 127.0.0.1:50000] "GET" "a"`. Commands from scripts
/// have `lua` instead of the address.
fn parse(line: &str) -> Option<Command> {
    let (source, rest) = line.strip_prefix('+')?.split_once("] ")?;
    let mut words = Vec::new();
    let mut word: Option<String> = None;
    let mut chars = rest.chars();
    while let Some(c) = chars.next() {
        match (&mut word, c) {
            (None, '"') => word = Some(String::new()),
            (None, _) => {}
            (Some(_), '"') => words.extend(word.take()),
            (Some(text), '\\') => text.push(chars.next()?),
            (Some(text), c) => text.push(c),
        }
    }
    Some(Command { in_script: source.ends_with(" lua"), words })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_of_monitor_is_understood() {
        let words = |words: &[&str]| words.iter().map(|w| w.to_string()).collect();
        assert_eq!(
            parse("+12.000034 [0 127.0.0.1:1] \"SET\" \"a \\\"b\\\\\" \"\"\r\n"),
            Some(Command { in_script: false, words: words(&["SET", "a \"b\\", ""]) })
        );
        let script = parse("+1.5 [0 lua] \"DEL\" \"x\"\r\n");
        assert!(script.is_some_and(|c| c.in_script && c.words == ["DEL", "x"]));
        assert_eq!(parse("+OK\r\n"), None);
    }
}
