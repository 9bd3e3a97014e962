//! `ratify resolve`.

use ratified_runtime::{
    ClientName, CoordinatorApi, TxnId, TxnState,
    protocol::{Escaped, ResolveRequest, StuckItem, Txn},
};

use super::stuck;
use crate::{
    args::Resolve,
    failure::{Exit, Failure},
    output::Out,
};

pub(crate) async fn resolve(api: &CoordinatorApi, out: &Out, resolve: Resolve) -> Result<(), Failure> {
    let mut request = ResolveRequest::new(resolve.outcome.resolution(), resolve.consent.reason.clone());
    request.actor = resolve.consent.actor();
    match (&resolve.client, resolve.txn) {
        (Some(client), Some(id)) => one(api, out, &resolve, (client, id), request).await,
        _ => many(api, out, &resolve, request).await,
    }
}

async fn one(
    api: &CoordinatorApi,
    out: &Out,
    resolve: &Resolve,
    (client, id): (&ClientName, TxnId),
    mut request: ResolveRequest,
) -> Result<(), Failure> {
    let tried = api.dry_run().resolve(client, id, &request).await?;
    let subject = format!("{client} {id}");
    if !resolve.consent.given(*out, &tried, tried.dry_run.as_deref(), &subject, resolve.outcome.word())? {
        return Ok(());
    }
    request.if_state = Some(state_of(&tried)?);
    let done = api.resolve(client, id, &request).await?;
    out.show(&done, |txn| format!("{}\n", ended(txn)))
}

/// The state that was looked at, and on which the decision depends.
fn state_of(txn: &Txn) -> Result<TxnState, Failure> {
    let unknown = || format!("unknown transaction state {}, so nothing was changed; upgrade ratify", txn.state);
    txn.state.known().ok_or_else(|| Failure::new(Exit::Failed, unknown()))
}

fn ended(txn: &Txn) -> String {
    let missing = txn.participants.iter().flatten().filter(|participant| !participant.acked);
    let names: Vec<_> = missing.map(|participant| participant.name.to_string()).collect();
    let state = format!("{} {} is {}", txn.client_name, txn.txn_id, txn.state);
    if names.is_empty() || txn.state.is_terminal() {
        return state;
    }
    format!(
        "{state} and stays in `ratify stuck` until the outcome is applied. Next: start {}, or run `ratify retire` for \
         a participant that is gone for good",
        names.join(", ")
    )
}

/// Every PREPARED one that matches, if there are as many as expected and each may be decided.
async fn many(api: &CoordinatorApi, out: &Out, resolve: &Resolve, mut request: ResolveRequest) -> Result<(), Failure> {
    let expected = resolve.expect.unwrap_or_default();
    let age = resolve.older_than.unwrap_or_default();
    let is_prepared = |item: &StuckItem| item.txn.state == TxnState::Prepared;
    let found = stuck::find(api, expected.saturating_add(1), age, resolve.prefix.as_deref(), is_prepared).await?;
    let count = found.items.len();
    if count != expected as usize {
        let many = if count > expected as usize { format!("more than {expected}") } else { count.to_string() };
        let problem = format!(
            "{many} PREPARED transactions match, not {expected}, so nothing was changed; check \
             them with `ratify stuck`"
        );
        return Err(Failure::new(Exit::Refused, problem));
    }
    request.if_state = Some(TxnState::Prepared);
    let mut means: Vec<String> = Vec::new();
    for StuckItem { txn, .. } in &found.items {
        let tried = api.dry_run().resolve(&txn.client_name, txn.txn_id, &request).await?;
        means.extend(tried.dry_run.map(|preview| preview.means).filter(|new| !means.contains(new)));
    }
    let word = resolve.outcome.word();
    let means: String = means.iter().map(|means| format!("  {}\n", Escaped(means))).collect();
    let text = format!("{}\n{word} these {count} transactions. Effect:\n{means}", stuck::table(&found.items));
    if resolve.consent.dry_run {
        return out.show(&found, |_| text);
    }
    resolve.consent.ask(&text, word)?;
    decide(api, out, &found.items, &request).await
}

/// Decides one after the other. One that is refused does not keep the others; without an answer it ends.
async fn decide(api: &CoordinatorApi, out: &Out, items: &[StuckItem], request: &ResolveRequest) -> Result<(), Failure> {
    let (mut done, mut refused) = (0_usize, None);
    for StuckItem { txn, .. } in items {
        match api.resolve(&txn.client_name, txn.txn_id, request).await.map_err(Failure::from) {
            Ok(txn) => {
                done += 1;
                out.line(&txn, ended)?;
            }
            Err(failure) => {
                eprintln!("ratify: {} {}: {}", txn.client_name, txn.txn_id, failure.message());
                let exit = failure.exit();
                refused = refused.or(Some(exit));
                if exit == Exit::Unanswered {
                    break;
                }
            }
        }
    }
    let left = items.len() - done;
    refused.map_or(Ok(()), |exit| {
        Err(Failure::new(
            exit,
            format!("{done} transactions resolved, {left} unconfirmed; check them with `ratify stuck`"),
        ))
    })
}
