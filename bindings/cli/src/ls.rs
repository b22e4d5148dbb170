//! `fencelock ls [PATTERN]`.

use comfy_table::{Table, presets};
use fencelock::LockInfo;
use fencelock_shared::model::ToModel;
use glob::{Pattern, PatternError};

use crate::exit::{CliError, Exit, SUCCESS, USAGE};
use crate::options::Ls;
use crate::output::{self, escape};
use crate::{connect, time};

pub(crate) async fn ls(url: &str, options: &Ls) -> Result<Exit, CliError> {
    let pattern = options.pattern.as_deref().map(parse_pattern).transpose();
    let pattern =
        pattern.map_err(|error| CliError::new(USAGE, format!("invalid pattern: {}", error.msg)))?;
    let client = connect::connect(url).await?;
    let listed = client.list().await;
    client.close().await;
    let mut locks = listed?;
    // A name is not a path, so * also matches /.
    locks.retain(|lock| pattern.as_ref().is_none_or(|pattern| pattern.matches(&lock.name)));
    locks.sort_by_key(|lock| std::cmp::Reverse(lock.held));
    if options.format.json {
        output::print(&format!("{}\n", locks.to_json()))?;
    } else if !locks.is_empty() {
        output::print(&format!("{}\n", table(&locks)))?;
    }
    Ok(Exit::Code(SUCCESS))
}

/// Parses a pattern. A name is not a path, so `**` means the same as `*`.
fn parse_pattern(pattern: &str) -> Result<Pattern, PatternError> {
    let mut one = pattern.to_owned();
    while one.contains("**") {
        one = one.replace("**", "*");
    }
    Pattern::new(&one)
}

fn table(locks: &[LockInfo]) -> String {
    let mut table = Table::new();
    table.load_style(presets::NOTHING);
    table.set_header(["NAME", "STATE", "TOKEN", "HELD", "TTL LEFT", "WAITING", "HOLDER"]);
    for lock in locks {
        let shown = |text: Option<String>| text.unwrap_or_else(|| "-".to_owned());
        table.add_row([
            escape(&lock.name),
            lock.state.as_str().to_owned(),
            shown(lock.token.map(|token| token.to_string())),
            shown(lock.holders.first().and_then(output::held)),
            shown(lock.ttl_left.map(time::format)),
            lock.queue.len().to_string(),
            shown(output::holder(lock).map(|holder| escape(&holder))),
        ]);
    }
    for column in table.column_iter_mut() {
        column.set_padding((0, 1));
    }
    let lines: Vec<_> = table.lines().map(|line| line.trim_end().to_owned()).collect();
    lines.join("\n")
}
