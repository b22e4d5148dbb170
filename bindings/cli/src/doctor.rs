//! `fencelock doctor [URL]`.

use std::fmt::Write as _;

use fencelock::{Guarantee, Safety};
use fencelock_shared::model::ToModel;

use crate::exit::{CONFLICT, CliError, Exit, SUCCESS};
use crate::options::OutputFormat;
use crate::{connect, output};

pub(crate) async fn doctor(url: &str, format: &OutputFormat) -> Result<Exit, CliError> {
    let client = connect::connect(url).await?;
    let found = client.guarantees().await;
    client.close().await;
    let found = found?;
    if format.json {
        output::print(&format!("{}\n", found.to_json()))?;
    } else {
        output::print(&text(&found))?;
    }
    let is_risk = |guarantee: &Guarantee| guarantee.safety == Safety::Risk;
    Ok(Exit::Code(if found.iter().any(is_risk) { CONFLICT } else { SUCCESS }))
}

fn text(found: &[Guarantee]) -> String {
    let mut text = String::new();
    for Guarantee { subject, safety, text: what, remedy, .. } in found {
        // Writing to a String cannot fail.
        let _ = writeln!(text, "{safety:<8} {subject:<9} {what}");
        if let Some(remedy) = remedy {
            let _ = writeln!(text, "{:<18} For more: {remedy}", "");
        }
    }
    text
}
