//! `fencelock deadlocks`.

use fencelock_shared::model::ToModel;

use crate::connect;
use crate::exit::{CONFLICT, CliError, Exit, SUCCESS};
use crate::options::OutputFormat;
use crate::output::{self, escape};

pub(crate) async fn deadlocks(url: &str, format: &OutputFormat) -> Result<Exit, CliError> {
    let client = connect::connect(url).await?;
    let found = client.deadlocks().await;
    client.close().await;
    let found = found?;
    if format.json {
        output::print(&format!("{}\n", found.to_json()))?;
    } else {
        let lines: String = found.iter().map(|found| escape(&found.to_string()) + "\n").collect();
        output::print(&lines)?;
    }
    Ok(Exit::Code(if found.is_empty() { SUCCESS } else { CONFLICT }))
}
