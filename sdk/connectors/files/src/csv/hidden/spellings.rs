//! The field names that a column's name may stand for.

use super::super::columns::is_separator;

/// A longer name without separators is not tried as two words.
const MAX_JOINED_BYTES: usize = 32;

/// The name itself, followed by its form in each usual naming convention.
pub(super) fn of(name: &str) -> Vec<String> {
    let lower = words(name);
    let upper: Vec<_> = lower.iter().map(|word| word.to_uppercase()).collect();
    let title: Vec<_> = lower.iter().map(|word| capitalized(word)).collect();

    let mut spellings = vec![name.to_owned(), name.trim_matches(is_separator).to_owned()];
    for words in [&lower, &upper, &title] {
        spellings.extend(["_", "", "-", " "].map(|separator| words.join(separator)));
    }
    let camel_case = lower.iter().take(1).chain(title.iter().skip(1));
    spellings.push(camel_case.map(String::as_str).collect());
    if let [word] = lower.as_slice()
        && word.len() <= MAX_JOINED_BYTES
    {
        let splits = (1..word.len()).filter_map(|at| word.split_at_checked(at));
        spellings.extend(splits.map(|(first, second)| format!("{first}_{second}")));
    }

    let mut seen = std::collections::BTreeSet::new();
    spellings.retain(|spelling| seen.insert(spelling.clone()));
    spellings
}

/// Splits at separators and at changes of case: `HTTPStatus code` gives `http`, `status` and `code`.
fn words(name: &str) -> Vec<String> {
    let mut spaced = String::new();
    let mut previous = ' ';
    let mut letters = name.chars().peekable();
    while let Some(letter) = letters.next() {
        let precedes_lowercase = letters.peek().is_some_and(|next| next.is_lowercase());
        if letter.is_uppercase() && (!previous.is_uppercase() || precedes_lowercase) {
            spaced.push(' ');
        }
        spaced.extend(letter.to_lowercase());
        previous = letter;
    }
    spaced.split(is_separator).filter(|word| !word.is_empty()).map(str::to_owned).collect()
}

fn capitalized(word: &str) -> String {
    let mut letters = word.chars();
    let first = letters.next().into_iter().flat_map(char::to_uppercase);
    first.chain(letters).collect()
}
