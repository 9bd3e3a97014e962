//! Properties of the framing of damaged JSON.

use rand::{SeedableRng as _, rngs::StdRng, seq::IndexedRandom as _};
use serde_json::{Value, json};

use super::frame::{Frame, frame, line_end};

const CASES: u64 = 3000;

fn pick<T: Clone>(rng: &mut StdRng, choices: &[T]) -> T {
    choices.choose(rng).unwrap().clone()
}

fn offset(rng: &mut StdRng, text: &str) -> usize {
    pick(rng, &Vec::from_iter(1..text.len()))
}

fn nested(rng: &mut StdRng, depth: u32) -> Value {
    match pick(rng, &[0, 1, 2, 3]) {
        1 if depth > 0 => json!({"a": nested(rng, depth - 1), "b": nested(rng, depth - 1)}),
        2 | 3 if depth > 0 => (0..pick(rng, &[1, 2, 3])).map(|_| nested(rng, depth - 1)).collect(),
        _ => pick(rng, &[json!({"id": 9}), json!({}), json!(-1.5), json!("text"), json!("} \"[{\\")]),
    }
}

/// Without `indent`, the value is one line.
fn write(value: &Value, indent: Option<&str>) -> String {
    indent.map_or_else(|| value.to_string(), |indent| format!("{value:#}").replace("  ", indent))
}

fn damage(rng: &mut StdRng, text: &str) -> String {
    let (before, after) = text.split_at(offset(rng, text));
    match pick(rng, &[0, 1, 2, 3]) {
        0 => before.to_owned(),
        1 => [&before[..before.len() - 1], after].concat(),
        // A brace at the start of a line would be a truncated value and an intact one.
        _ => [before, pick(rng, &["\n", "\"", "\\", ",", "x{", "}", "[", "]", "NaN", "\nlog line\n"]), after].concat(),
    }
}

fn records(mut text: &[u8]) -> Vec<Value> {
    let mut records = Vec::new();
    while !text.is_empty() {
        let length = match frame(text, true) {
            Frame::Object(length) | Frame::Broken(length) => length,
            _ => line_end(text).unwrap() + 1,
        };
        records.extend(serde_json::from_slice::<Value>(&text[..length]));
        text = &text[length..];
    }
    records
}

#[test]
fn no_part_of_a_broken_value_is_a_record_and_its_neighbours_survive() {
    for seed in 0..CASES {
        let rng = &mut StdRng::seed_from_u64(seed);
        let indent = pick(rng, &[None, Some(""), Some("  "), Some("\t")]);
        let values = [0, 1, 2].map(|id| json!({"id": id, "x": nested(rng, 2), "y": nested(rng, 2)}));
        let [whole, second, third] = values.each_ref().map(|value| write(value, indent));
        let broken = damage(rng, &whole);
        let end = pick(rng, &["\n", "\r\n"]);
        let text = format!("{broken}\n{second}\n{third}\n").replace('\n', end);
        let first = frame(text.as_bytes(), true);
        let partial = frame(&text.as_bytes()[..offset(rng, &text)], false);
        assert!([first, Frame::Incomplete].contains(&partial), "seed {seed}: {partial:?} of\n{text}");
        // Some damage leaves a valid value.
        if matches!(first, Frame::Object(_)) || serde_json::from_str::<Value>(text.lines().next().unwrap()).is_ok() {
            continue;
        }
        // Without indentation, an object is nested wherever a parser expects one.
        let is_nested = indent == Some("")
            && broken.trim_end().contains('\n')
            && serde_json::from_str::<Value>(&format!("{broken}\n{second}")).is_err_and(|error| error.is_eof());
        assert_eq!(records(text.as_bytes()), values[1 + usize::from(is_nested)..], "seed {seed}:\n{broken}");
    }
}

#[test]
fn torn_lines_cost_no_other_line() {
    for seed in 0..CASES / 5 {
        let rng = &mut StdRng::seed_from_u64(seed);
        let mut text = String::new();
        let mut intact = Vec::new();
        for id in 0..8 {
            let value = json!({"id": id, "x": nested(rng, 2)});
            let mut line = value.to_string();
            if pick(rng, &[true, false]) {
                line.truncate(offset(rng, &line));
            } else {
                intact.push(value);
            }
            text.extend([&line, "\n"]);
        }
        assert_eq!(records(text.as_bytes()), intact, "seed {seed}:\n{text}");
    }
}
