//! The command-line options, for clap. It prints these doc comments as the help.

use std::ffi::OsString;
use std::time::Duration;

use clap::error::ErrorKind;
use clap::{Args, Parser, Subcommand};
use clap_complete::Shell;
use fencelock::LockOptions;
use fencelock::option_table::{LOCK, Value};

use crate::exit::{COMMON_EXIT_CODES, CONFLICT, CliError, Exit, RUN_EXIT_CODES, SUCCESS, USAGE};
use crate::output;
use crate::time;

/// The time after `--max-hold` and `--grace` at which the core ends the lease, should `run` hang.
const BACKSTOP_MARGIN: Duration = Duration::from_secs(5);

/// Run a command while holding a distributed lock, and manage locks.
///
/// Use Redis, MongoDB or ZooKeeper to lock across hosts, or files to lock on one machine.
#[derive(Parser)]
#[command(name = "fencelock", version, after_help = exit_code_help(&[COMMON_EXIT_CODES]), after_long_help = exit_code_help(&[COMMON_EXIT_CODES]))]
pub(crate) struct Options {
    /// Backend URL: redis://host/, mongodb://host/, zookeeper://host/, file:///dir
    ///
    /// Required unless the environment variable FENCELOCK_URL is set. All users of the machine can
    /// see a command line, so a password belongs in FENCELOCK_URL, or without percent-encoding in
    /// FENCELOCK_PASSWORD, next to FENCELOCK_USERNAME.
    #[arg(long, global = true, value_name = "URL")]
    pub(crate) url: Option<String>,

    #[command(subcommand)]
    pub(crate) command: Command,
}

#[derive(Subcommand)]
pub(crate) enum Command {
    /// Run a command while holding the lock
    ///
    /// The command gets the lock's name in FENCELOCK_NAME, and the fencing token in
    /// FENCELOCK_TOKEN. If your database rejects tokens lower than the highest it has seen, it is
    /// safe even from a paused command that resumes after losing its lock. fencelock renews the
    /// lock while the command runs, and releases it when the command ends. After a normal exit,
    /// processes that the command left in the background don't keep the lock.
    ///
    /// fencelock forwards TERM, INT, HUP and QUIT, and keeps the lock while the job winds down.
    /// TERM and HUP go to the command first, and to the processes that it started once it has
    /// ended. fencelock waits up to --grace for those processes, and kills any that remain before
    /// it releases the lock.
    ///
    /// If the lock is lost or reaches --max-hold, the command and all processes that it started get
    /// TERM, and KILL after --grace. If renewals fail, they get TERM one --grace before the lease
    /// expires, but at most a sixth of --ttl before, and KILL when it expires. A command therefore
    /// only survives outages of under a third of --ttl.
    Run(Run),
    /// List the locks that have holders or waiters, longest held first
    Ls(Ls),
    /// Show the holders and waiters of a lock
    Inspect(Inspect),
    /// Force-release one lease of a lock, or all of them
    ///
    /// The holder usually finds out at once, but needs time to stop. Until then, two programs
    /// work under the lock. Use this command only in emergencies.
    Break(Break),
    /// Wait until a lock is free
    ///
    /// fencelock queues like any other waiter, and releases the lock as soon as it gets it. By
    /// then, all waiters that the server had queued earlier are done, but a later waiter may
    /// already hold the lock. A program with many waiters queues only its first few on the server.
    Wait(Wait),
    /// Watch the holders and waiters of all locks
    Top(Top),
    /// Check whether a server's settings are safe for locks, and suggest fixes
    ///
    /// Checks persistence, memory limits, replicas, clocks and sessions, as far as the server
    /// reveals them, and tries a test lock. The exit code is 1 if locks can be lost or can't be
    /// acquired.
    Doctor {
        /// Backend URL. The default is --url or FENCELOCK_URL
        #[arg(value_name = "URL")]
        of: Option<String>,

        #[command(flatten)]
        format: OutputFormat,
    },
    /// Print the statement that creates the fence table in your database
    ///
    /// Add the statement to your migrations. Each fenced transaction first writes its lock's row in
    /// this table, so that other holders wait for its commit. For MongoDB, the statement is for
    /// mongosh, and creates a collection.
    Fence {
        /// postgresql, mysql (also for MariaDB), sqlite, h2 or mongodb
        database: String,
    },
    /// Print a completion script for a shell
    Completions {
        /// Name of the shell
        shell: Shell,
    },
    /// Print a man page, in roff format
    Man {
        /// Command to describe. The default is fencelock itself
        command: Option<String>,
    },
}

/// The options that limit a wait, with the letters of flock(1).
#[derive(Args)]
pub(crate) struct WaitOptions {
    /// Fail instead of waiting
    #[arg(short, long, visible_alias = "nb")]
    nonblock: bool,

    /// Fail if the lock is not acquired within SECS. 0.5 is half a second, and 0 is the same as -n.
    /// An unreachable server gets at least 5 s, and then gives exit code 69
    #[arg(short, long, visible_alias = "timeout", value_name = "SECS", value_parser = time::parse, allow_hyphen_values = true)]
    wait: Option<Duration>,

    /// Exit code when -n or -w fails. With 0, a skipped retry looks like a success
    #[arg(short = 'E', long, value_name = "CODE", default_value_t = CONFLICT)]
    pub(crate) conflict_exit_code: u8,
}

impl WaitOptions {
    /// Returns the timeout. `None` means forever, and zero means one attempt.
    pub(crate) fn timeout(&self) -> Option<Duration> {
        if self.nonblock { Some(Duration::ZERO) } else { self.wait }
    }
}

#[derive(Args)]
#[command(args_override_self = true, after_help = exit_code_help(&[RUN_EXIT_CODES, COMMON_EXIT_CODES]), after_long_help = exit_code_help(&[RUN_EXIT_CODES, COMMON_EXIT_CODES]))]
pub(crate) struct Run {
    #[command(flatten)]
    pub(crate) wait_options: WaitOptions,

    /// Time until a lock expires without renewal. After a crash, waiters wait this long. TIME is
    /// a number with ms, s, m, h, d or no unit (seconds)
    #[arg(long, value_name = "TIME", default_value = "30s", value_parser = time::parse, allow_hyphen_values = true)]
    pub(crate) ttl: Duration,

    /// Stop the job after holding the lock for this long (at least 100ms). The lock stays held
    /// until the job has ended, which can take another --grace
    #[arg(long, value_name = "TIME", value_parser = time::parse, allow_hyphen_values = true)]
    pub(crate) max_hold: Option<Duration>,

    /// Keep the lock for at least this long after acquiring it, so that a job that all hosts start
    /// at the same time runs only once, even if it is short or fails. This time only applies
    /// after a release, and not after a crash
    #[arg(long, value_name = "TIME", value_parser = time::parse, allow_hyphen_values = true)]
    min_hold: Option<Duration>,

    /// Take a shared (read) lock, which other commands with -s can hold at the same time
    #[arg(short, long, overrides_with = "exclusive")]
    shared: bool,

    /// Take an exclusive lock. This is the default
    #[arg(short = 'x', short_alias = 'e', long, overrides_with = "shared")]
    exclusive: bool,

    /// Run up to N commands at the same time
    #[arg(long, value_name = "N", conflicts_with_all = ["shared", "exclusive"])]
    limit: Option<u32>,

    /// Grace period before KILL, for the processes that outlive a signalled command, and for the
    /// whole job at --max-hold or a loss. It ends early if the lease expires. After a sudden loss,
    /// another program may hold the lock during this time, and only the token protects your data
    #[arg(long, value_name = "TIME", default_value = "5s", value_parser = time::parse, allow_hyphen_values = true)]
    pub(crate) grace: Duration,

    /// Name of the lock, 1 to 1024 bytes
    pub(crate) name: String,

    /// Command to run, with its arguments
    #[arg(
        required = true,
        trailing_var_arg = true,
        allow_hyphen_values = true,
        value_name = "CMD"
    )]
    pub(crate) command: Vec<OsString>,
}

impl Run {
    /// Returns the command to run, with its arguments.
    pub(crate) fn argv(&self) -> Result<&[OsString], CliError> {
        let argv = match self.command.split_first() {
            // In `fencelock run -- -name -- CMD`, the first `--` was for the name.
            Some((first, argv)) if first == "--" && !argv.is_empty() => argv,
            _ => &self.command,
        };
        match argv.first() {
            Some(first) if first == "-c" || first == "--command" => Err(CliError::new(
                USAGE,
                "flock's -c isn't supported; write NAME -- sh -c 'COMMAND'",
            )),
            Some(first) if first.as_encoded_bytes().starts_with(b"-") => {
                let first = first.to_string_lossy();
                let text = format!("{first:?} is where the command begins; options go before NAME");
                Err(CliError::new(USAGE, text))
            }
            _ => Ok(argv),
        }
    }

    /// Checks the user's own value, because the lock's option also includes the grace period.
    pub(crate) fn check_max_hold(&self) -> Result<(), CliError> {
        if let Some(time) = self.max_hold {
            LOCK.set(LockOptions::new(), "max_hold", Value::Seconds(time.as_secs_f64()))?;
        }
        Ok(())
    }

    pub(crate) fn lock_options(&self) -> LockOptions {
        let time_to_stop = self.grace.saturating_add(BACKSTOP_MARGIN);
        let backstop = self.max_hold.map(|max_hold| max_hold.saturating_add(time_to_stop));
        let options = LockOptions::new().ttl(self.ttl).max_hold(backstop);
        let options = options.min_hold(self.min_hold);
        let skips = self.wait_options.timeout() == Some(Duration::ZERO);
        let options = if skips { options.job() } else { options };
        match self.limit {
            Some(limit) => options.limit(limit),
            None if self.shared => options.shared(),
            None => options,
        }
    }
}

#[derive(Args)]
#[command(args_override_self = true, after_help = exit_code_help(&[COMMON_EXIT_CODES]), after_long_help = exit_code_help(&[COMMON_EXIT_CODES]))]
pub(crate) struct Ls {
    /// Glob pattern for lock names: * matches any text, ? one character, and [a-z] a range
    pub(crate) pattern: Option<String>,

    #[command(flatten)]
    pub(crate) format: OutputFormat,
}

#[derive(Args)]
#[command(args_override_self = true, after_help = exit_code_help(&[COMMON_EXIT_CODES]), after_long_help = exit_code_help(&[COMMON_EXIT_CODES]))]
pub(crate) struct Inspect {
    /// Name of the lock
    pub(crate) name: String,

    #[command(flatten)]
    pub(crate) format: OutputFormat,
}

#[derive(Args)]
#[command(args_override_self = true, after_help = exit_code_help(&[COMMON_EXIT_CODES]), after_long_help = exit_code_help(&[COMMON_EXIT_CODES]))]
pub(crate) struct Break {
    /// Name of the lock
    pub(crate) name: String,

    /// Break only the lease that inspect shows with this token, without asking. If that lease has
    /// already ended, break nothing and exit with 1
    #[arg(long, value_parser = fencelock_shared::arguments::token)]
    pub(crate) token: Option<u64>,

    /// Break the lease of any holder without asking, even that of a healthy successor. Prefer
    /// --token
    #[arg(short, long)]
    pub(crate) yes: bool,

    #[command(flatten)]
    pub(crate) format: OutputFormat,
}

#[derive(Args)]
#[command(args_override_self = true, after_help = exit_code_help(&[COMMON_EXIT_CODES]), after_long_help = exit_code_help(&[COMMON_EXIT_CODES]))]
pub(crate) struct Wait {
    /// Name of the lock
    pub(crate) name: String,

    #[command(flatten)]
    pub(crate) wait_options: WaitOptions,

    #[command(flatten)]
    pub(crate) format: OutputFormat,
}

#[derive(Args)]
pub(crate) struct Top {
    /// Refresh interval
    #[arg(long, value_name = "TIME", default_value = "1s", value_parser = time::parse)]
    pub(crate) every: Duration,

    /// Print the locks once, and exit
    #[arg(long)]
    pub(crate) once: bool,

    #[command(flatten)]
    pub(crate) format: OutputFormat,
}

#[derive(Args)]
pub(crate) struct OutputFormat {
    /// Print machine-readable JSON
    #[arg(long)]
    pub(crate) json: bool,
}

/// Formats exit codes for the end of a help text.
fn exit_code_help(tables: &[&[(&str, &str)]]) -> String {
    let rows = tables.iter().flat_map(|table| table.iter());
    let lines = rows.map(|(code, meaning)| format!("  {code:<9} {meaning}"));
    format!("Exit codes:\n{}", lines.collect::<Vec<_>>().join("\n"))
}

/// Prints help and version on standard output. Turns any other message of clap into one line.
pub(crate) fn handle_parse_error(error: &clap::Error) -> Result<Exit, CliError> {
    match error.kind() {
        ErrorKind::DisplayHelp | ErrorKind::DisplayVersion => {
            output::print(&error.render().to_string())?;
            Ok(Exit::Code(SUCCESS))
        }
        ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand | ErrorKind::MissingSubcommand => {
            Err(CliError::new(USAGE, "no command given; `fencelock --help` lists them"))
        }
        _ => {
            let text = error.render().to_string();
            let text = text.strip_prefix("error: ").unwrap_or(&text);
            let message = text.split("\n\n").next().unwrap_or(text);
            let message: Vec<&str> = message.split_whitespace().map(redact_url).collect();
            Err(CliError::new(USAGE, format!("{}; see --help", message.join(" "))))
        }
    }
}

/// Hides a URL, because it may contain a password.
fn redact_url(word: &str) -> &str {
    if word.contains("://") { "(a URL)" } else { word }
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;

    #[test]
    fn clap_accepts_the_definitions() {
        Options::command().debug_assert();
    }
}
