//! The manual and completions, made from the options.

use std::io::Write;

use clap::Command;
use clap_complete::Shell;
use clap_mangen::Man;
use clap_mangen::roff::{Roff, bold, roman};

use crate::exit::{COMMON_EXIT_CODES, CliError, Exit, RUN_EXIT_CODES, SUCCESS, USAGE};
use crate::output;

const ENVIRONMENT: &[(&str, &str)] = &[
    (
        "FENCELOCK_URL",
        "The backend URL, unless --url is given. Use it for a URL with a password, because all \
         users of the machine can see a command line.",
    ),
    (
        "FENCELOCK_USERNAME, FENCELOCK_PASSWORD",
        "The credentials for the server, which override those in the URL and need no \
         percent-encoding.",
    ),
    (
        "FENCELOCK_PREFIX, FENCELOCK_COLLECTION",
        "The prefix of the keys in Redis, and the database.collection in MongoDB. They must agree \
         with fl.prefix and fl.collection, if the URL has those.",
    ),
    ("FENCELOCK_NAME", "The name of the lock, which run passes to its command."),
    (
        "FENCELOCK_TOKEN",
        "The fencing token, which run passes to its command. It exceeds all earlier tokens of \
         the lock, with the rare exceptions of guarantee G3.",
    ),
];

const PROCESSES: &[(&str, &str)] = &[
    (
        "Standard input, output and error",
        "are inherited by the command, but fencelock's own file descriptors are not.",
    ),
    (
        "Signals",
        "INT, QUIT, TSTP and CONT go to the command and to the processes that it started, and \
         TERM, HUP, USR1, USR2, ALRM and WINCH to the command alone. A signal that is ignored when \
         fencelock starts (nohup) stays ignored. A signal for a whole cgroup reaches the command \
         twice, so set KillMode=mixed in systemd.",
    ),
    (
        "With a controlling terminal",
        "the command stays in the process group of fencelock, so that Ctrl-C, Ctrl-Z and reading \
         from the terminal work as without fencelock: the terminal's signals reach both once. If \
         the command creates its own group, as timeout(1) does, fencelock forwards them. On \
         macOS, expect them to reach the command twice. A signal that a process sends to the whole \
         group, as with kill %1, reaches the job twice. So can Ctrl-C if sudo is part of a \
         pipeline, because sudo then signals the whole group. A job that is stopped for longer \
         than the ttl loses the lock, and the command gets TERM when it is continued.",
    ),
    (
        "Without one (cron, services, containers)",
        "the command runs in its own process group, so a signal for fencelock's group is forwarded \
         like one for fencelock alone. A helper process (/bin/sh) kills the command's group if \
         fencelock dies.",
    ),
    (
        "When the lock is lost",
        "all processes of the job get TERM and CONT, and KILL after --grace.",
    ),
    (
        "When renewals fail",
        "the job gets TERM one --grace before the lease expires, but at most a sixth of --ttl \
         before, and KILL when it expires.",
    ),
    (
        "At --max-hold",
        "the job is stopped as after a loss, but the lock stays held until the job has ended.",
    ),
    ("When the command ends normally", "the lock is released, and background processes continue."),
    (
        "When the command dies of a signal, or ends after TERM, INT, HUP or QUIT",
        "fencelock keeps the lock until the processes that the command started have ended, and \
         kills them after --grace. If they weren't signalled yet, they first get the HUP, or TERM.",
    ),
    (
        "Work behind sudo or ssh",
        "can outlive the lock, because fencelock can't signal the processes of another user or \
         host. It reports the local processes that survive its KILL. Run fencelock on the other \
         host, or write sudo /path/to/fencelock run --url, with fl.password_file in the URL. Keep \
         the password itself out of that URL and out of --preserve-env=NAME, because sudo writes \
         both the command line and that variable's value to the system log. fl.password_file \
         doesn't cover the sentinels' password, so sudo logs fl.sentinel_password with the URL.",
    ),
    (
        "Processes from before the command",
        "such as the tee of > >(tee log), aren't part of the job. But if one of them starts a \
         daemon while the command runs, fencelock may stop that daemon with the job.",
    ),
    (
        "When fencelock or its process group is killed (KILL)",
        "the command and its process group are killed too. On a terminal, a KILL for fencelock \
         alone only kills the command (Linux; not one that gains privileges). The lock is freed \
         immediately with file:, and otherwise when its ttl expires.",
    ),
    (
        "On Windows",
        "the command and its descendants run in a job object, and are terminated immediately when \
         the lock is lost or reaches --max-hold, or fencelock is killed. The console sends Ctrl-C \
         to all of them.",
    ),
];

const EXAMPLES: &[(&str, &str)] = &[
    (
        "fencelock run --url file:///var/tmp/fencelock nightly -- ./backup",
        "one backup at a time, on this machine",
    ),
    (
        "fencelock run -n nightly -- ./backup",
        "with FENCELOCK_URL set: skip this backup if the previous one is still running",
    ),
    (
        "FENCELOCK_URL=redis://db/ fencelock run -w 10 -E 99 nightly -- ./backup",
        "one backup at a time across all hosts; exit code 99 if the lock is not free within ten \
         seconds",
    ),
    ("fencelock ls 'nightly*'", "the locks in use, with their holders"),
];

pub(crate) fn completions(shell: Shell, mut command: Command) -> Result<Exit, CliError> {
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut command, "fencelock", &mut script);
    output::print(&String::from_utf8_lossy(&script))?;
    Ok(Exit::Code(SUCCESS))
}

/// Prints the manual page of one command, or of fencelock itself.
pub(crate) fn page(of: Option<&str>, mut command: Command) -> Result<Exit, CliError> {
    command.build();
    let page = match of {
        None => command.clone(),
        Some(name) => {
            let found = command.find_subcommand(name);
            let found = found.ok_or_else(|| {
                CliError::new(USAGE, format!("there is no command {name:?}; see --help"))
            })?;
            found.clone()
        }
    };
    let page = Man::new(page).source(format!("fencelock {}", env!("CARGO_PKG_VERSION")));
    let mut text = Vec::new();
    write(&page, of, &mut text).map_err(|error| CliError::system("manual", error))?;
    output::print(&String::from_utf8_lossy(&text))?;
    Ok(Exit::Code(SUCCESS))
}

fn write(page: &Man, of: Option<&str>, text: &mut Vec<u8>) -> std::io::Result<()> {
    let is_run = of == Some("run");
    page.render_title(text)?;
    page.render_name_section(text)?;
    page.render_synopsis_section(text)?;
    page.render_description_section(text)?;
    page.render_options_section(text)?;
    if of.is_none() {
        page.render_subcommands_section(text)?;
    }
    if is_run {
        section(text, "PROCESSES AND SIGNALS", PROCESSES)?;
    }
    let codes = if is_run {
        [RUN_EXIT_CODES, COMMON_EXIT_CODES].concat()
    } else {
        COMMON_EXIT_CODES.to_vec()
    };
    section(text, "EXIT STATUS", &codes)?;
    section(text, "ENVIRONMENT", ENVIRONMENT)?;
    if of.is_none() || is_run {
        section(text, "EXAMPLES", EXAMPLES)?;
    }
    Ok(())
}

fn section(to: &mut impl Write, title: &str, rows: &[(&str, &str)]) -> std::io::Result<()> {
    let mut roff = Roff::new();
    roff.control("SH", [title]);
    for (term, meaning) in rows {
        roff.control("TP", []);
        roff.text([bold(*term)]);
        roff.text([roman(*meaning)]);
    }
    roff.to_writer(to)
}
