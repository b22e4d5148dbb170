//! `fencelock deadlocks`.

use fencelock_shared::model::ToModel;

use crate::exit::{CONFLICT, End, Failure, SUCCESS};
use crate::options::Form;
use crate::output::{self, plain};
use crate::place;

pub(crate) async fn deadlocks(url: &str, form: &Form) -> Result<End, Failure> {
    let client = place::connect(url).await?;
    let found = client.deadlocks().await;
    client.close().await;
    let found = found?;
    if form.json {
        output::print(&format!("{}\n", found.to_json()))?;
    } else {
        let lines: String = found.iter().map(|found| plain(&found.to_string()) + "\n").collect();
        output::print(&lines)?;
    }
    Ok(End::Code(if found.is_empty() { SUCCESS } else { CONFLICT }))
}
