//! `ratify config`: shows the coordinator's effective configuration, and marks the keys that are not at their default.

use ratified_protocol::ConfigResponse;
use ratified_runtime::CoordinatorApi;

use crate::{failure::Failure, output::Printer, text::Table};

pub(crate) async fn run(api: &CoordinatorApi, printer: Printer) -> Result<(), Failure> {
    let config = api.config().await?;
    printer.print(&config, format_config)
}

fn format_config(config: &ConfigResponse) -> String {
    let mut table = Table::new(["KEY", "VALUE", ""]);
    for key in &config.keys {
        let marker = if key.is_default { "" } else { "set" };
        table.push([key.name.clone(), key.value.to_string(), marker.to_owned()]);
    }
    table.to_string()
}
