//! `fencelock doctor [URL]`.

use std::fmt::Write as _;

use fencelock::{Guarantee, Safety};
use fencelock_shared::model::ToModel;

use crate::exit::{CONFLICT, End, Failure, SUCCESS};
use crate::options::Form;
use crate::{output, place};

pub(crate) async fn doctor(url: &str, form: &Form) -> Result<End, Failure> {
    let client = place::connect(url).await?;
    let found = client.guarantees().await;
    client.close().await;
    let found = found?;
    if form.json {
        output::print(&format!("{}\n", found.to_json()))?;
    } else {
        output::print(&text(&found))?;
    }
    let is_risk = |guarantee: &Guarantee| guarantee.safety == Safety::Risk;
    Ok(End::Code(if found.iter().any(is_risk) { CONFLICT } else { SUCCESS }))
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
