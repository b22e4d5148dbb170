//! `fencelock inspect NAME`.

use std::fmt::Write as _;

use fencelock::LockInfo;
use fencelock_shared::model::ToModel;

use crate::exit::{CliError, Exit, SUCCESS};
use crate::options::Inspect;
use crate::output::{self, escape};
use crate::{connect, time};

pub(crate) async fn inspect(url: &str, options: &Inspect) -> Result<Exit, CliError> {
    let client = connect::connect(url).await?;
    let inspected = client.inspect(&options.name).await;
    client.close().await;
    let lock = inspected?;
    if options.format.json {
        output::json(&lock.to_model())?;
    } else {
        output::print(&text(&lock))?;
    }
    Ok(Exit::Code(SUCCESS))
}

pub(crate) fn text(lock: &LockInfo) -> String {
    let mut text = String::new();
    let mut row = |what: &str, value: Option<String>| {
        if let Some(value) = value {
            // Writing to a String cannot fail.
            let _ = writeln!(text, "{what:<9} {}", escape(&value));
        }
    };
    row("name", Some(lock.name.clone()));
    row("state", Some(lock.state.as_str().to_owned()));
    for holder in &lock.holders {
        row("holder", holder.metadata.clone());
        row("owner", Some(holder.owner.clone()));
        row("token", holder.token.map(|token| token.to_string()));
        row("held", output::held(holder));
        row("ttl left", holder.ttl_left.map(time::format));
        row(
            "limit",
            holder.limit.map_or(Some("shared".to_owned()), |n| (n > 1).then(|| n.to_string())),
        );
    }
    row("queue", Some(lock.queue.len().to_string()));
    for (position, waiter) in lock.queue.iter().enumerate() {
        let who = waiter.metadata.as_deref().unwrap_or(&waiter.owner);
        let waiting = time::format(waiter.waiting);
        row(&format!("{:>5}.", position + 1), Some(format!("{who}, waiting for {waiting}")));
    }
    text
}
