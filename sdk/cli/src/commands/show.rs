//! `ratify show`: prints the details of one transaction, or of one client, which is the name under which a job runs its
//! transactions. A client is shown with its unfinished transactions, and with its entries in the *preserver*, the
//! coordinator's table of finished transactions' outcomes.

use std::fmt::Write as _;

use ratified_protocol::{CheckBackState, ClientItem, List, PreserverResponse, Txn};
use ratified_runtime::{ClientName, ClientQuery, CoordinatorApi, TxnId, TxnQuery};
use serde::Serialize;

use super::{clients, stuck, txns};
use crate::{
    failure::Failure,
    output::Printer,
    text::{Table, format_duration, format_time, or_dash},
};

const MAX_UNFINISHED_SHOWN: u32 = 100;

pub(crate) async fn txn(api: &CoordinatorApi, printer: Printer, client: &ClientName, id: TxnId) -> Result<(), Failure> {
    // With `None`, the coordinator responds at once instead of waiting for the transaction to finish.
    let txn = api.get(client, id, None).await?;
    let needs_next_steps = !txn.state.is_terminal() && !printer.is_json();
    let stuck_item = if needs_next_steps { stuck::fetch_one(api, client, id).await? } else { None };
    printer.print(&txn, |txn| {
        let mut text = txn_details(txn).to_string();
        if let Some(item) = stuck_item {
            let _ = write!(text, "\n{}", stuck::format_next_steps(&[item]));
        }
        text
    })
}

fn txn_details(txn: &Txn) -> Table {
    let mut table = Table::default().with_row(["client", txn.client_name.as_str()]);
    let mut add_row = |name: &str, value: Option<String>| {
        if let Some(value) = value {
            table.push([name, &value]);
        }
    };
    add_row("transaction", Some(txn.txn_id.to_string()));
    add_row("state", Some(txn.state.to_string()));
    add_row("decided by", txn.end_reason.as_ref().map(ToString::to_string));
    add_row("epoch", txn.epoch.map(|epoch| epoch.to_string()));
    add_row("checkpoint", txn.checkpoint_id.map(|id| id.to_string()));
    add_row("began", txn.begin_time.map(format_time));
    add_row("prepared", txn.prepare_time.map(format_time));
    add_row("ended", txn.end_time.map(format_time));
    add_row("times out in", txn.deadline_in_ms.map(format_duration));
    add_row("checked by", txn.check_back.as_ref().map(|check_back| format_check_back(check_back)));
    // A participant, such as a sink, must apply and acknowledge the outcome once it is decided.
    let is_decided = txn.state.outcome().is_some();
    for participant in txn.participants.iter().flatten() {
        let status = if !is_decided {
            "registered"
        } else if participant.acked {
            "acknowledged"
        } else {
            "pending"
        };
        add_row("participant", Some(format!("{} {status}", participant.name)));
    }
    for (key, value) in txn.labels.iter().flat_map(|labels| labels.as_map()) {
        add_row("label", Some(format!("{key}={value}")));
    }
    add_row("payload", txn.payload.as_ref().map(|payload| format!("{} bytes", payload.len())));
    table
}

/// Formats the state of a *check-back*, as in RocketMQ: the coordinator periodically requests the outcome of a prepared
/// transaction from a group of producers. A producer that cannot decide yet responds with UNKNOWN. The text has the
/// group, the interval, and the number of UNKNOWN responses with their limit.
fn format_check_back(check_back: &CheckBackState) -> String {
    let interval = format_duration(check_back.every_ms);
    let of_limit = check_back.max_checks.map_or_else(String::new, |limit| format!(" of {limit}"));
    format!("{} every {}, {}{of_limit} results UNKNOWN", check_back.group, interval, check_back.unknown_verdicts)
}

/// The result of `ratify show CLIENT`. The field names are part of the JSON output.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct ClientView {
    /// The client's row in `ratify clients`, or `None` if that listing does not have it.
    client: Option<ClientItem>,
    unfinished: List<Txn>,
    /// The outcomes that the coordinator retains for the client's finished transactions.
    preserver: PreserverResponse,
}

pub(crate) async fn client(api: &CoordinatorApi, printer: Printer, name: &ClientName) -> Result<(), Failure> {
    // This request goes first, because it fails for an unknown client.
    let preserver = api.preserver(name).await?;

    // Find the client by listing the names that start with its own. The list is sorted, so an exact match comes first:
    // `orders` precedes `orders.0`. One item is therefore enough.
    let client_query = ClientQuery { prefix: Some(name.to_string()), page_size: Some(1), ..ClientQuery::default() };
    let page = api.clients(&client_query).await?;
    let client = page.items.into_iter().find(|item| item.client_name == *name);

    let txn_query =
        TxnQuery { client: Some(name.clone()), page_size: Some(MAX_UNFINISHED_SHOWN), ..TxnQuery::default() };
    let unfinished = api.txns(&txn_query).await?;

    printer.print(&ClientView { client, unfinished, preserver }, format_client)
}

fn format_client(view: &ClientView) -> String {
    let mut text = clients::table(view.client.as_slice()).to_string();
    let _ = match view.unfinished.items.as_slice() {
        [] => writeln!(text, "\nno unfinished transactions"),
        items => write!(text, "\nunfinished:\n{}", txns::table(items)),
    };
    let mut outcome_table = Table::new(["TRANSACTION", "OUTCOME", "DECIDED BY", "CHECKPOINT", "ENDED"]);
    for outcome in &view.preserver.outcomes {
        outcome_table.push([
            outcome.txn_id.to_string(),
            outcome.outcome.to_string(),
            outcome.end_reason.to_string(),
            or_dash(outcome.checkpoint_id),
            or_dash(outcome.end_time.map(format_time)),
        ]);
    }
    let _ = match view.preserver.outcomes.as_slice() {
        [] => writeln!(text, "\nno retained outcomes"),
        _ => write!(text, "\nretained outcomes, newest first:\n{outcome_table}"),
    };
    text
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn check_back_shows_its_group_interval_and_unknown_results() {
        let state = json!({"group": "payments", "afterMs": 1, "everyMs": 30_000, "maxChecks": 5, "unknownAnswers": 2});
        assert_eq!(
            format_check_back(&serde_json::from_value(state).unwrap()),
            "payments every 30s, 2 of 5 results UNKNOWN"
        );
    }

    #[test]
    fn transaction_details_omit_absent_fields() {
        let txn = serde_json::from_value(json!({
            "clientName": "orders.0", "txnId": "0190f2c4-7a61-7c3e-9d0a-0d0f6b1c2e3f", "state": "COMMITTING",
            "epoch": 7, "checkpointId": 42, "beginTime": "2026-01-01T00:00:00.123Z", "endReason": "OPERATOR",
            "participants": [{"name": "a", "acked": true}, {"name": "b", "acked": false}], "labels": {"job": "x\ny"},
        }));
        assert_eq!(
            // There is no row for the missing prepare time, end time or payload. The label's newline is escaped.
            txn_details(&txn.unwrap()).to_string(),
            "\
client       orders.0
transaction  0190f2c4-7a61-7c3e-9d0a-0d0f6b1c2e3f
state        COMMITTING
decided by   OPERATOR
epoch        7
checkpoint   42
began        2026-01-01T00:00:00Z
participant  a acknowledged
participant  b pending
label        job=x\\ny
"
        );
    }
}
