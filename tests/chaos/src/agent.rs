//! An agent is a child process that exchanges lines of JSON with its parent.

use std::os::fd::AsFd;
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use rustix::process::Signal;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::fs::File;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader, Lines};
use tokio::process::{Child, ChildStdin, ChildStdout, Command};
use tokio::time::timeout;

use crate::process::{freeze, signal};

/// A child process, killed when this is dropped.
pub struct Agent {
    child: Child,
    pid: u32,
    input: ChildStdin,
    output: Lines<BufReader<ChildStdout>>,
}

impl Agent {
    /// Starts this program again, with `agent` and these arguments.
    pub fn start(arguments: &[&str]) -> Result<Self> {
        let mut child = Command::new(std::env::current_exe()?)
            .arg("agent")
            .args(arguments)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .kill_on_drop(true)
            .spawn()
            .context("cannot start an agent")?;
        let pid = child.id().context("an agent exited at once")?;
        let input = child.stdin.take().context("no pipe")?;
        let output = BufReader::new(child.stdout.take().context("no pipe")?).lines();
        Ok(Agent { child, pid, input, output })
    }

    /// Returns the process id.
    pub fn pid(&self) -> u32 {
        self.pid
    }

    /// Sends the child a message.
    pub async fn send(&mut self, message: &impl Serialize) -> Result<()> {
        let mut line = serde_json::to_vec(message)?;
        line.push(b'\n');
        self.input.write_all(&line).await.context("an agent has exited")
    }

    /// Waits for the child's next message.
    pub async fn receive<T: DeserializeOwned>(&mut self, max_wait: Duration) -> Result<T> {
        let Ok(line) = timeout(max_wait, self.output.next_line()).await else {
            bail!("agent {} sent nothing for {max_wait:?}", self.pid);
        };
        let Some(line) = line? else {
            bail!("agent {} has exited ({})", self.pid, self.child.wait().await?);
        };
        serde_json::from_str(&line).with_context(|| format!("agent {} sent {line}", self.pid))
    }

    /// Waits until the child has called [`Parent::report_ready`].
    pub async fn wait_until_ready(&mut self) -> Result<()> {
        self.receive(Duration::from_secs(90)).await
    }

    /// Stops the child with SIGSTOP. It keeps its connections and does nothing.
    pub fn freeze(&self) -> Result<()> {
        freeze(self.pid)
    }

    /// Continues the child with SIGCONT.
    pub fn thaw(&self) -> Result<()> {
        signal(self.pid, Signal::CONT)
    }

    /// Kills the child with SIGKILL, and returns when it is gone.
    pub async fn kill(mut self) -> Result<()> {
        Ok(self.child.kill().await?)
    }
}

/// The parent process, as the child sees it.
pub struct Parent {
    input: Lines<BufReader<File>>,
}

impl Parent {
    /// Connects a child to its parent. Call this once.
    pub fn connect() -> Result<Self> {
        // Without this, a child that is frozen when its parent is killed would stay forever.
        crate::platform::die_with_parent();
        let input = std::fs::File::from(std::io::stdin().as_fd().try_clone_to_owned()?);
        Ok(Parent { input: BufReader::new(File::from_std(input)).lines() })
    }

    /// Waits for the next message. Returns `None` when the parent has exited.
    pub async fn receive<T: DeserializeOwned>(&mut self) -> Result<Option<T>> {
        match self.input.next_line().await? {
            Some(line) => Ok(Some(serde_json::from_str(&line)?)),
            None => Ok(None),
        }
    }

    /// Tells the parent that this child has connected to its server.
    pub fn report_ready() -> Result<()> {
        Self::send(&())
    }

    /// Sends the parent a message, from any thread.
    pub fn send(message: &impl Serialize) -> Result<()> {
        use std::io::Write;
        let mut line = serde_json::to_vec(message)?;
        line.push(b'\n');
        let mut output = std::io::stdout().lock();
        output.write_all(&line)?;
        Ok(output.flush()?)
    }
}
