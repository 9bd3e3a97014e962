//! `ratify config`.

use ratified_runtime::{CoordinatorApi, protocol::ConfigAnswer};

use crate::{failure::Failure, output::Out, text::Table};

pub(crate) async fn config(api: &CoordinatorApi, out: &Out) -> Result<(), Failure> {
    out.show(&api.config().await?, keys)
}

fn keys(answer: &ConfigAnswer) -> String {
    let mut table = Table::new(["KEY", "VALUE", ""]);
    for key in &answer.keys {
        let changed = if key.is_default { "" } else { "set" };
        table.push([key.name.clone(), key.value.to_string(), changed.to_owned()]);
    }
    table.to_string()
}
