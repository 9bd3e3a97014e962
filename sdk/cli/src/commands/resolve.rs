//! `ratify resolve`: forces the commit or abort of a transaction whose job cannot finish it.
//!
//! It resolves one transaction, or with `--prefix` all matching PREPARED transactions. The operator confirms a preview
//! first (`confirm.rs`). The real request names the previewed state in `if_state`, so the coordinator rejects it if the
//! transaction has moved to another state in the meantime.

use ratified_protocol::{Escaped, ResolveRequest, StuckItem, Txn};
use ratified_runtime::{ClientName, CoordinatorApi, TxnId, TxnState};

use super::stuck;
use crate::{
    args::ResolveArgs,
    failure::{Exit, Failure},
    output::Printer,
};

pub(crate) async fn run(api: &CoordinatorApi, printer: Printer, args: &ResolveArgs) -> Result<(), Failure> {
    let mut request = ResolveRequest::new(args.outcome.resolution(), args.action.reason.clone());
    request.actor = args.action.actor();
    match (&args.client, args.txn) {
        (Some(client), Some(txn_id)) => resolve_one(api, printer, args, client, txn_id, request).await,
        // Without a client and an id, clap requires `--prefix`, `--older-than` and `--expect`.
        _ => resolve_matching(api, printer, args, request).await,
    }
}

async fn resolve_one(
    api: &CoordinatorApi,
    printer: Printer,
    args: &ResolveArgs,
    client: &ClientName,
    txn_id: TxnId,
    mut request: ResolveRequest,
) -> Result<(), Failure> {
    let dry_run_response = api.dry_run().resolve(client, txn_id, &request).await?;
    let preview = dry_run_response.dry_run.as_deref();
    let subject = format!("{client} {txn_id}");
    // `confirm` prompts the operator. It returns `false` with `--dry-run`, or if the action would change nothing.
    if !args.action.confirm(printer, &dry_run_response, preview, &subject, args.outcome.confirmation_word())? {
        return Ok(());
    }
    request.if_state = Some(known_state(&dry_run_response)?);
    let resolved = api.resolve(client, txn_id, &request).await?;
    printer.print(&resolved, |txn| format!("{}\n", format_resolved(txn)))
}

/// Returns the transaction's state. Fails on a state that only a newer release knows, which `if_state` cannot express.
fn known_state(txn: &Txn) -> Result<TxnState, Failure> {
    txn.state.known().ok_or_else(|| {
        let message = format!("unknown transaction state {}, so nothing was changed; upgrade ratify", txn.state);
        Failure::new(Exit::Failed, message)
    })
}

fn format_resolved(txn: &Txn) -> String {
    let unacknowledged = txn.participants.iter().flatten().filter(|participant| !participant.acked);
    let pending_names: Vec<_> = unacknowledged.map(|participant| participant.name.to_string()).collect();
    let summary = format!("{} {} is {}", txn.client_name, txn.txn_id, txn.state);
    if pending_names.is_empty() || txn.state.is_terminal() {
        return summary;
    }
    format!(
        "{summary} and stays in `ratify stuck` until the outcome is applied. Next: start {}, or run `ratify retire` \
         for a participant that is gone for good",
        pending_names.join(", ")
    )
}

/// Resolves every PREPARED transaction that matches `--prefix` and `--older-than`. Changes nothing unless their number
/// equals `--expect` and the dry run of each one succeeds.
async fn resolve_matching(
    api: &CoordinatorApi,
    printer: Printer,
    args: &ResolveArgs,
    mut request: ResolveRequest,
) -> Result<(), Failure> {
    let expected = args.expect.unwrap_or_default();
    let older_than = args.older_than.unwrap_or_default();
    let is_prepared = |item: &StuckItem| item.txn.state == TxnState::Prepared;
    // One extra item is enough to detect that too many match.
    let limit = expected.saturating_add(1);
    let matching = stuck::fetch(api, limit, older_than, args.prefix.as_deref(), is_prepared).await?;
    let count = matching.items.len();
    if count != expected as usize {
        let actual = if count > expected as usize { format!("more than {expected}") } else { count.to_string() };
        let message = format!(
            "{actual} PREPARED transactions match, not {expected}, so nothing was changed; check \
             them with `ratify stuck`"
        );
        return Err(Failure::new(Exit::Rejected, message));
    }

    request.if_state = Some(TxnState::Prepared);
    let effects = preview_effects(api, &matching.items, &request).await?;
    let effect_lines: String = effects.iter().map(|effect| format!("  {}\n", Escaped(effect))).collect();
    let word = args.outcome.confirmation_word();
    let preview_text =
        format!("{}\n{word} these {count} transactions. Effect:\n{effect_lines}", stuck::table(&matching.items));
    if args.action.dry_run {
        return printer.print(&matching, |_| preview_text);
    }
    args.action.prompt(&preview_text, word)?;
    resolve_each(api, printer, &matching.items, &request).await
}

async fn preview_effects(
    api: &CoordinatorApi,
    items: &[StuckItem],
    request: &ResolveRequest,
) -> Result<Vec<String>, Failure> {
    let mut effects = Vec::new();
    for StuckItem { txn, .. } in items {
        let response = api.dry_run().resolve(&txn.client_name, txn.txn_id, request).await?;
        if let Some(preview) = response.dry_run
            && !effects.contains(&preview.description)
        {
            effects.push(preview.description);
        }
    }
    Ok(effects)
}

/// Resolves the transactions one at a time. It continues after a rejection, but stops if the coordinator does not
/// respond. The first error determines the exit code.
async fn resolve_each(
    api: &CoordinatorApi,
    printer: Printer,
    items: &[StuckItem],
    request: &ResolveRequest,
) -> Result<(), Failure> {
    let mut resolved_count = 0_usize;
    let mut first_error_exit = None;
    for StuckItem { txn, .. } in items {
        match api.resolve(&txn.client_name, txn.txn_id, request).await.map_err(Failure::from) {
            Ok(resolved) => {
                resolved_count += 1;
                printer.print_line(&resolved, format_resolved)?;
            }
            Err(failure) => {
                eprintln!("ratify: {} {}: {}", txn.client_name, txn.txn_id, failure.message);
                if first_error_exit.is_none() {
                    first_error_exit = Some(failure.exit);
                }
                if failure.exit == Exit::NoResponse {
                    break;
                }
            }
        }
    }
    let Some(exit) = first_error_exit else { return Ok(()) };
    // These failed or were skipped. One that got no response may have been resolved all the same.
    let unconfirmed = items.len() - resolved_count;
    let message =
        format!("{resolved_count} transactions resolved, {unconfirmed} unconfirmed; check them with `ratify stuck`");
    Err(Failure::new(exit, message))
}
