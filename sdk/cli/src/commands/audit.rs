//! `ratify audit`.

use tokio::time::sleep;

use ratified_runtime::{
    AuditStart, CoordinatorApi,
    protocol::{AuditItem, By, Subject},
};

use crate::{
    failure::Failure,
    listing::hidden,
    output::Out,
    polling::{PAUSE, call, patiently, tell_hidden},
    text::{Table, instant, or_dash},
};

/// Where to begin.
pub(crate) fn start(after: Option<String>) -> AuditStart {
    after.map_or(AuditStart::Newest, AuditStart::After)
}

pub(crate) async fn audit(api: &CoordinatorApi, out: &Out, after: Option<String>, limit: u32) -> Result<(), Failure> {
    let feed = api.audit(&start(after), Some(limit)).await?;
    out.show(&feed, |feed| {
        let hidden = hidden(feed.visible.as_deref());
        match feed.items.as_slice() {
            [] => format!("no operator actions\n{hidden}"),
            items => format!("{}{hidden}", table(items)),
        }
    })
}

fn table(items: &[AuditItem]) -> Table {
    let mut table = Table::new(["NUMBER", "TIME", "ACTION", "SUBJECT", "BEFORE", "AFTER", "OPERATOR", "REASON"]);
    for item in items {
        table.push([
            number(item),
            instant(item.time),
            item.act.to_string(),
            subject(&item.subject),
            item.before.to_string(),
            item.after.to_string(),
            who(&item.by),
            or_dash(item.reason.as_ref()),
        ]);
    }
    table
}

/// The number of an act; where each partition counts for itself, as one goes on behind it.
pub(crate) fn number(item: &AuditItem) -> String {
    item.partition.map_or_else(|| item.number.to_string(), |partition| format!("{partition}:{}", item.number))
}

/// What an act was about.
pub(crate) fn subject(subject: &Subject) -> String {
    let txn_id = subject.txn_id.map(|id| id.to_string());
    let parts = [
        subject.client_name.as_ref().map(ToString::to_string),
        txn_id,
        subject.participant.as_ref().map(ToString::to_string),
        subject.store.as_ref().map(|store| format!("store {store}")),
    ];
    parts.into_iter().flatten().collect::<Vec<_>>().join(" ")
}

/// By whom: the credential first, which the coordinator vouches for.
pub(crate) fn who(by: &By) -> String {
    let names: Vec<_> = [&by.name, &by.actor].into_iter().flatten().map(String::as_str).collect();
    let names = if names.is_empty() { "-".to_owned() } else { names.join(", ") };
    by.address.as_ref().map_or_else(|| names.clone(), |address| format!("{names} ({address})"))
}

pub(crate) async fn follow(api: &CoordinatorApi, out: &Out, after: Option<String>, limit: u32) -> Result<(), Failure> {
    let mut start = start(after);
    let mut shown = None;
    loop {
        let feed = patiently(async || call(api.audit(&start, Some(limit))).await).await?;
        tell_hidden(&mut shown, feed.visible);
        if feed.gap {
            eprintln!("ratify: skipped audit records that the coordinator no longer retains");
        }
        for act in &feed.items {
            out.line(act, act_text)?;
        }
        start = AuditStart::After(feed.cursor);
        if feed.items.is_empty() {
            sleep(PAUSE).await;
        }
    }
}

fn act_text(act: &AuditItem) -> String {
    let AuditItem { before, after, .. } = act;
    let (number, subject, who) = (number(act), subject(&act.subject), who(&act.by));
    let line = format!("{number}  {}  {} {subject}  {before} -> {after}", instant(act.time), act.act);
    let why = or_dash(act.reason.as_ref());
    ratified_runtime::protocol::Escaped(&format!("{line}  {who}: {why}")).to_string()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn an_act_says_who_and_why() {
        let mut item: AuditItem = serde_json::from_value(json!({
            "number": 3, "time": "2026-01-01T00:00:00.123Z", "act": "RESOLVE", "before": "PREPARED", "after": "ABORTED",
            "subject": {"clientName": "c", "txnId": "0190f2c4-7a61-7c3e-9d0a-0d0f6b1c2e3f"},
            "by": {"actor": "mk", "address": "10.0.0.7"}, "reason": "gone", "affected": 1,
        }))
        .unwrap();
        assert_eq!(
            table(std::slice::from_ref(&item)).to_string(),
            "\
NUMBER  TIME                  ACTION   SUBJECT                                 BEFORE    AFTER    OPERATOR       REASON
3       2026-01-01T00:00:00Z  RESOLVE  c 0190f2c4-7a61-7c3e-9d0a-0d0f6b1c2e3f  PREPARED  ABORTED  mk (10.0.0.7)  gone
"
        );
        item.partition = Some(2);
        assert_eq!(number(&item), "2:3", "as --after takes it");
    }
}
