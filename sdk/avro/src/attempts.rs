//! Reads a datum into a Rust type, and reads it again if the type needs some fields in another form.
//!
//! serde *hides* the field types of flattened structs and of tagged or untagged enums. So the first read cannot know
//! whether such a field wants Debezium's `Json` as text or as a document, or a time as text or as a number. Each later
//! read tries other `Fallbacks`. The evidence is whether it succeeds, and which errors the type has *discarded*: an
//! untagged enum discards one for each variant that it skips, and a flattened `Option` when it becomes `None`.

use ratified_runtime::spi::document::WOULD_LOSE_QUOTES;
use serde::de::DeserializeOwned;

use super::{
    NodeSet, Problem, Schema,
    de::{Reading, read_with},
    input::{Fallbacks, Form, JsonFields},
    limits::is_too_large,
};

const UNDECIDED: &str = "the variants of an untagged enum have different types for a Json field; use one type";
/// The form of one field can change the variant, and so the forms that the other fields need.
const MAX_ROUNDS: usize = 4;

/// Reads the same datum again.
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
        // An `ambiguous` field is a hidden `Json` field whose value several types accept, possibly as different values.
        Ok(plain) if plain.found.ambiguous == 0 && !may_fit_earlier_variant(&plain) => plain,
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
    reading.found.has_other_form && reading.errors.wrong_types > 0
}

#[cold]
fn search<T>(plain: Result<Reading<T>, Problem>, read: Read<'_, T>) -> Result<Reading<T>, Problem> {
    // Each bit selects one fallback, so `0..8` tries every combination. 0 only repeats the plain read.
    // `default_symbols` reads an unknown symbol as the enum's default, and `texts` passes `Json` fields as text.
    let try_fallbacks = |bits: u8| {
        let [default_symbols, as_text, stored_values] = [1_u8, 2, 4].map(|bit| bits & bit != 0);
        let texts = if as_text { JsonFields::MAX } else { 0 };
        let fallbacks = Fallbacks { default_symbols, stored_values, texts, ..Fallbacks::default() };
        Some((fallbacks, read(fallbacks).ok()?))
    };
    let (base, reading) = match plain {
        Ok(reading) => (Fallbacks::default(), reading),
        Err(problem) => (0..8).find_map(try_fallbacks).ok_or(problem)?,
    };
    let reading = choose_forms(base, reading, read)?;
    // An earlier variant may need Kafka Connect's numbers as stored. That reading wins if it discards fewer errors.
    let stored = Fallbacks { stored_values: true, ..base };
    if may_fit_earlier_variant(&reading)
        && let Ok(as_stored) = read(stored).and_then(|as_stored| choose_forms(stored, as_stored, read))
        && as_stored.errors.wrong_types == 0
        && as_stored.errors.all < reading.errors.all
    {
        return Ok(as_stored);
    }
    Ok(reading)
}

fn each_field(fields: JsonFields) -> impl Iterator<Item = JsonFields> {
    (0..JsonFields::BITS).map(|bit| 1 << bit).filter(move |field| fields & field != 0)
}

/// Gives each hidden `Json` field, a bit of `JsonFields`, the form that its type needs. `reading` came from `base`.
fn choose_forms<T>(mut base: Fallbacks, mut reading: Reading<T>, read: Read<'_, T>) -> Result<Reading<T>, Problem> {
    // A variant with a string field rejects an object or a number, but such a field is not `ambiguous`, so the rounds
    // below would miss it. Passing all fields as text makes them ambiguous, and those that are strings stay text.
    let all_texts = base.with(JsonFields::MAX, Form::Text);
    if may_fit_earlier_variant(&reading)
        && let Ok(as_texts) = read(all_texts)
    {
        let strings = each_field(as_texts.found.ambiguous).filter(|field| is_read_as_string(*field, all_texts, read));
        let strings_as_text = strings.fold(base, |base, field| base.with(field, Form::Text));
        if let Ok(accepted) = read(strings_as_text) {
            base = strings_as_text;
            reading = accepted;
        }
    }
    let fields = reading.found.ambiguous;
    for _ in 0..MAX_ROUNDS {
        let before = base;
        for field in each_field(fields) {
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

fn is_read_as_string<T>(field: JsonFields, base: Fallbacks, read: Read<'_, T>) -> bool {
    read(base.with(field, Form::Bytes)).is_ok_and(|reading| reading.errors.rejected_bytes == 0)
}

/// Chooses the form of one hidden field. A string and a `Value` both accept text, so two test forms distinguish them: a
/// string rejects `Probe`, which is an option, and a `Value` rejects `Bytes`.
fn form_of<T>(field: JsonFields, base: Fallbacks, current: &Reading<T>, read: Read<'_, T>) -> Result<Form, Problem> {
    // The discarded errors, or `None` if the whole read fails.
    let errors_with = |form| match base.with(field, form) {
        fallbacks if fallbacks == base => Some(current.errors),
        fallbacks => read(fallbacks).ok().map(|reading| reading.errors),
    };
    let Some(with_probe) = errors_with(Form::Probe) else {
        return Ok(if errors_with(Form::Text).is_some() { Form::Text } else { Form::Document });
    };
    if with_probe.rejected_options == 0 {
        return Ok(Form::Wrapped); // `Some(Some(document))`, so that an `Option<Value>` keeps the document `null`.
    }
    // One variant has another type than `Value`, and a later one has a `Value` or lacks the field.
    match errors_with(Form::Bytes) {
        Some(with_bytes) if with_bytes.rejected_bytes == 0 => Ok(Form::Text),
        // No variant takes it as a string, and the probe skips no more variants, so the chosen one has a `Value`.
        None if with_probe.all == current.errors.all => Ok(Form::Wrapped),
        _ => Err(Problem::invalid(UNDECIDED)),
    }
}
