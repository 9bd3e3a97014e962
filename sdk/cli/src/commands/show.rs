//! `ratify show`.

use std::fmt::Write as _;

use serde::Serialize;

use ratified_runtime::{
    ClientName, ClientQuery, CoordinatorApi, TxnId, TxnQuery,
    protocol::{CheckBackState, ClientItem, List, PreserverAnswer, Txn},
};

use super::{clients, stuck, txns};
use crate::{
    failure::Failure,
    output::Out,
    text::{Table, age, instant, or_dash},
};

/// Most unfinished transactions that are shown with their client.
const MAX_SHOWN: u32 = 100;

pub(crate) async fn show(
    api: &CoordinatorApi,
    out: &Out,
    client: &ClientName,
    txn: Option<TxnId>,
) -> Result<(), Failure> {
    let Some(id) = txn else { return show_client(api, out, client).await };
    let txn = api.get(client, id, None).await?;
    let waiting = if txn.state.is_terminal() || out.is_json() { None } else { stuck::one(api, client, id).await? };
    out.show(&txn, |txn| {
        let mut text = fields(txn).to_string();
        if let Some(item) = waiting {
            let _ = write!(text, "\n{}", stuck::choices(&[item]));
        }
        text
    })
}

/// A transaction, a member a line. What does not apply is left out.
fn fields(txn: &Txn) -> Table {
    let mut table = Table::default().row(["client", txn.client_name.as_str()]);
    let mut line = |name: &str, value: Option<String>| {
        if let Some(value) = value {
            table.push([name, &value]);
        }
    };
    line("transaction", Some(txn.txn_id.to_string()));
    line("state", Some(txn.state.to_string()));
    line("decided by", txn.end_reason.as_ref().map(ToString::to_string));
    line("epoch", txn.epoch.map(|epoch| epoch.to_string()));
    line("checkpoint", txn.checkpoint_id.map(|id| id.to_string()));
    line("began", txn.begin_time.map(instant));
    line("prepared", txn.prepare_time.map(instant));
    line("ended", txn.end_time.map(instant));
    line("times out in", txn.deadline_in_ms.map(age));
    line("checked by", txn.check_back.as_ref().map(|asked| asked_for(asked)));
    let applied = |acked| if acked { "acknowledged" } else { "pending" };
    for participant in txn.participants.iter().flatten() {
        let standing = if txn.state.outcome().is_some() { applied(participant.acked) } else { "registered" };
        line("participant", Some(format!("{} {standing}", participant.name)));
    }
    for (key, value) in txn.labels.iter().flat_map(|labels| labels.as_map()) {
        line("label", Some(format!("{key}={value}")));
    }
    line("payload", txn.payload.as_ref().map(|payload| format!("{} bytes", payload.len())));
    table
}

/// Who is asked for the outcome, and how that went so far.
fn asked_for(asked: &CheckBackState) -> String {
    let of = asked.max_checks.map_or_else(String::new, |most| format!(" of {most}"));
    format!("{} every {}, {}{of} results UNKNOWN", asked.group, age(asked.every_ms), asked.unknown_answers)
}

/// All about a client.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct ClientView {
    client: Option<ClientItem>,
    unfinished: List<Txn>,
    preserver: PreserverAnswer,
}

async fn show_client(api: &CoordinatorApi, out: &Out, name: &ClientName) -> Result<(), Failure> {
    // It refuses a client that is not known.
    let preserver = api.preserver(name).await?;
    let first = ClientQuery { prefix: Some(name.to_string()), page_size: Some(1), ..ClientQuery::default() };
    // A name comes before all that it begins.
    let client = api.clients(&first).await?.items.into_iter().find(|item| item.client_name == *name);
    let unfinished = TxnQuery { client: Some(name.clone()), page_size: Some(MAX_SHOWN), ..TxnQuery::default() };
    let view = ClientView { client, unfinished: api.txns(&unfinished).await?, preserver };
    out.show(&view, client_text)
}

fn client_text(view: &ClientView) -> String {
    let mut text = clients::table(view.client.as_slice()).to_string();
    // Writing to a string does not fail.
    let _ = match view.unfinished.items.as_slice() {
        [] => writeln!(text, "\nno unfinished transactions"),
        items => write!(text, "\nunfinished:\n{}", txns::table(items)),
    };
    let mut kept = Table::new(["TRANSACTION", "OUTCOME", "DECIDED BY", "CHECKPOINT", "ENDED"]);
    for outcome in &view.preserver.outcomes {
        kept.push([
            outcome.txn_id.to_string(),
            outcome.outcome.to_string(),
            outcome.end_reason.to_string(),
            or_dash(outcome.checkpoint_id),
            or_dash(outcome.end_time.map(instant)),
        ]);
    }
    let _ = match view.preserver.outcomes.as_slice() {
        [] => writeln!(text, "\nno retained outcomes"),
        _ => write!(text, "\nretained outcomes, newest first:\n{kept}"),
    };
    text
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn who_is_asked_and_how_that_went_is_told() {
        let state = json!({"group": "payments", "afterMs": 1, "everyMs": 30_000, "maxChecks": 5, "unknownAnswers": 2});
        assert_eq!(asked_for(&serde_json::from_value(state).unwrap()), "payments every 30s, 2 of 5 results UNKNOWN");
    }

    #[test]
    fn a_transaction_is_told_by_what_is_known_of_it() {
        let txn = serde_json::from_value(json!({
            "clientName": "orders.0", "txnId": "0190f2c4-7a61-7c3e-9d0a-0d0f6b1c2e3f", "state": "COMMITTING",
            "epoch": 7, "checkpointId": 42, "beginTime": "2026-01-01T00:00:00.123Z", "endReason": "OPERATOR",
            "participants": [{"name": "a", "acked": true}, {"name": "b", "acked": false}], "labels": {"job": "x\ny"},
        }));
        assert_eq!(
            fields(&txn.unwrap()).to_string(),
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
