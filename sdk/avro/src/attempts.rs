//! Finds the reading of a datum that its Rust type needs.
//!
//! serde *hides* the field types of flattened structs and of tagged or untagged enums. They show only in what the type
//! accepts, and in the errors that an untagged enum or a flattened `Option` discards. So the datum is read again with
//! other `Fallbacks`, which pass such a field in another `Form`, such as Debezium's `Json` as text or as a document.

use ratified_runtime::spi::document::WOULD_LOSE_QUOTES;
use serde::de::DeserializeOwned;

use super::{
    NodeSet, Problem, Schema,
    de::{Reading, read_with},
    input::{Documents, Fallbacks, Form},
    limits::is_too_large,
};

const UNDECIDED: &str = "the variants of an untagged enum have different types for a Json field; use one type";
/// The form of one field can change the variant, and so the forms that the other fields need.
const MAX_ROUNDS: usize = 4;

type Read<'a, T> = &'a dyn Fn(Fallbacks) -> Result<Reading<T>, Problem>;

/// How a source reads Debezium's types.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct ReadOptions {
    /// A `serde_json::Value` gets the writer's fields, Debezium's times and decimals as they are stored, and the text
    /// of documents.
    pub values_as_written: bool,
    /// A document such as `"123"` is invalid, except in a Rust string. An Avro sink would write it without its quotes.
    pub rejects_quoted_json: bool,
}

/// The value, and the nodes of the schema that it has used.
///
/// # Errors
/// The datum is damaged, or does not fit `T`.
#[inline]
pub fn read_datum<T: DeserializeOwned>(schema: &Schema, datum: &[u8]) -> Result<(T, NodeSet), Problem> {
    read_datum_with(schema, datum, ReadOptions::default())
}

/// Like [`read_datum`], with options.
///
/// # Errors
/// The datum is damaged, or does not fit `T`.
#[inline]
pub fn read_datum_with<T: DeserializeOwned>(
    schema: &Schema,
    datum: &[u8],
    options: ReadOptions,
) -> Result<(T, NodeSet), Problem> {
    let reading = match read_with(schema, datum, options, Fallbacks::default()) {
        // A `doubtful` field is a hidden `Json` field whose value several types accept, possibly with another meaning.
        Ok(plain) if plain.found.doubtful == 0 && !may_fit_earlier_variant(&plain) => plain,
        Err(problem) if is_too_large(&problem) => return Err(problem.shortened()),
        plain => {
            search(plain, &|fallbacks| read_with(schema, datum, options, fallbacks)).map_err(Problem::shortened)?
        }
    };
    if options.rejects_quoted_json && reading.found.has_quoted_json {
        return Err(Problem::invalid(WOULD_LOSE_QUOTES));
    }
    Ok((reading.value, reading.visited))
}

/// Whether an untagged enum may have skipped a variant, after a type error, only because of the form of a field.
fn may_fit_earlier_variant<T>(reading: &Reading<T>) -> bool {
    reading.found.has_other_form && reading.errors.of_types > 0
}

#[cold]
fn search<T>(plain: Result<Reading<T>, Problem>, read: Read<'_, T>) -> Result<Reading<T>, Problem> {
    let none = Fallbacks::default();
    // The three bits of `choice` select the fallbacks, so `0..8` tries every combination.
    let retry = |choice: u8| {
        let texts = if choice & 2 == 0 { 0 } else { Documents::MAX };
        let fallbacks = Fallbacks { default_symbols: choice & 1 != 0, texts, stored_values: choice & 4 != 0, ..none };
        Some((fallbacks, read(fallbacks).ok()?))
    };
    let (base, reading) =
        plain.map(|reading| (none, reading)).or_else(|problem| (0..8).find_map(retry).ok_or(problem))?;
    let reading = settle_documents(base, reading, read)?;
    // An earlier variant may need Kafka Connect's numbers as stored. That reading wins if it discards fewer errors.
    let stored = Fallbacks { stored_values: true, ..base };
    if may_fit_earlier_variant(&reading)
        && let Ok(other) = read(stored).and_then(|other| settle_documents(stored, other, read))
        && other.errors.of_types == 0
        && other.errors.all < reading.errors.all
    {
        return Ok(other);
    }
    Ok(reading)
}

fn each(fields: Documents) -> impl Iterator<Item = Documents> {
    (0..Documents::BITS).map(|bit| 1 << bit).filter(move |field| fields & field != 0)
}

/// Gives each hidden `Json` field the form that its type needs. `reading` is the result of `base`.
fn settle_documents<T>(mut base: Fallbacks, mut reading: Reading<T>, read: Read<'_, T>) -> Result<Reading<T>, Problem> {
    let all_texts = base.with(Documents::MAX, Form::Text);
    if may_fit_earlier_variant(&reading)
        && let Ok(other) = read(all_texts)
    {
        let strings = each(other.found.doubtful).filter(|field| meets_only_strings(*field, all_texts, read));
        let promoted = strings.fold(base, |base, field| base.with(field, Form::Text));
        if let Ok(other) = read(promoted) {
            base = promoted;
            reading = other;
        }
    }
    let fields = reading.found.doubtful;
    for _ in 0..MAX_ROUNDS {
        let before = base;
        for field in each(fields) {
            let changed = base.with(field, form_of(field, base, &reading, read)?);
            if changed != base {
                reading = read(changed)?;
                base = changed;
            }
        }
        if base == before {
            return Ok(reading);
        }
    }
    Err(Problem::invalid(UNDECIDED))
}

fn meets_only_strings<T>(field: Documents, base: Fallbacks, read: Read<'_, T>) -> bool {
    read(base.with(field, Form::Bytes)).is_ok_and(|reading| reading.errors.of_bytes == 0)
}

/// Chooses the form of one hidden field. A string and a `Value` both accept text, so two test forms distinguish them: a
/// string rejects `Probe`, which is an option, and a `Value` rejects `Bytes`. `errors` returns `None` if the whole
/// reading fails, and otherwise counts the errors that the type has discarded.
fn form_of<T>(field: Documents, base: Fallbacks, current: &Reading<T>, read: Read<'_, T>) -> Result<Form, Problem> {
    let errors = |form| match base.with(field, form) {
        fallbacks if fallbacks == base => Some(current.errors),
        fallbacks => read(fallbacks).ok().map(|reading| reading.errors),
    };
    let Some(wrapped) = errors(Form::Probe) else {
        return Ok(if errors(Form::Text).is_some() { Form::Text } else { Form::Document });
    };
    if wrapped.of_options == 0 {
        return Ok(Form::Wrapped);
    }
    // One variant has another type than `Value`, and a later one has a `Value` or lacks the field.
    match errors(Form::Bytes) {
        Some(bytes) if bytes.of_bytes == 0 => Ok(Form::Text),
        None if wrapped.all == current.errors.all => Ok(Form::Wrapped),
        _ => Err(Problem::invalid(UNDECIDED)),
    }
}
