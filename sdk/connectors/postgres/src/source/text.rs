//! Just enough SQL lexing to find comments, the select list and the end of a statement.

use crate::database::identifier;

/// The query without trailing semicolons, comments and spaces, so that it can be a subquery.
pub(super) fn trimmed(query: &str) -> &str {
    let last = tokens(query).filter(|(_, token)| *token != ";").last();
    last.and_then(|(end, _)| query.get(..end)).unwrap_or_default()
}

/// The same text for queries that differ only in comments and layout.
pub(super) fn normalized(query: &str) -> String {
    tokens(trimmed(query)).map(|(_, token)| token).collect::<Vec<_>>().join(" ")
}

/// The normalized query without the select items other than `*` and the position columns. It decides which rows the
/// query has, and their positions. `None` if the other items can affect that, or a position column is missing.
pub(super) fn row_selection(query: &str, position_columns: &[String]) -> Option<String> {
    let terms = terms(query);
    let find = |keyword: &str| terms.iter().position(|term| term.eq_ignore_ascii_case(keyword));
    let (select, from) = find("select").zip(find("from"))?;
    let depends_on_items = ["union", "intersect", "except", "limit", "offset", "fetch"].map(find);
    if depends_on_items.iter().any(Option::is_some) || find("distinct").is_some_and(|at| at < from) {
        return None;
    }
    let items = terms.get(select + 1..from)?.split(|term| term == ",");
    let mut kept = terms.get(..=select)?.to_vec();
    for column in position_columns {
        let is_column =
            |name: &String| name == "*" || name.to_ascii_lowercase() == *column || *name == identifier(column);
        let candidates: Vec<_> = items.clone().filter(|item| item.last().is_some_and(is_column)).collect();
        if candidates.is_empty() {
            return None;
        }
        kept.extend(candidates.concat());
    }
    kept.extend_from_slice(terms.get(from..)?);
    Some(kept.join(" "))
}

/// The tokens, with everything inside a pair of brackets as one.
fn terms(query: &str) -> Vec<String> {
    let mut terms: Vec<String> = Vec::new();
    let mut depth = 0_usize;
    for (_, token) in tokens(trimmed(query)) {
        match terms.last_mut() {
            Some(open) if depth > 0 => open.extend([" ", token]),
            _ => terms.push(token.to_owned()),
        }
        match token {
            "(" | "[" => depth += 1,
            ")" | "]" => depth = depth.saturating_sub(1),
            _ => {}
        }
    }
    terms
}

/// Each token with the offset of its end.
fn tokens(query: &str) -> impl Iterator<Item = (usize, &str)> {
    let mut rest = query;
    std::iter::from_fn(move || {
        loop {
            rest = rest.trim_ascii_start();
            // An unterminated token extends to the end, and the server reports it.
            let length = token_length(rest);
            let (token, after) = rest.split_at_checked(length.unwrap_or(rest.len()))?;
            rest = after;
            let is_comment = token.starts_with("--") || (token.starts_with("/*") && length.is_some());
            if !is_comment {
                return (!token.is_empty()).then_some((query.len() - rest.len(), token));
            }
        }
    })
}

fn token_length(text: &str) -> Option<usize> {
    let is_word = |byte: &u8| byte.is_ascii_alphanumeric() || *byte == b'_' || !byte.is_ascii();
    let bytes = text.as_bytes();
    match bytes {
        [b'-', b'-', ..] => text.find(['\n', '\r']),
        [b'/', b'*', ..] => comment_length(bytes),
        [b'e' | b'E', b'\'', rest @ ..] => Some(2 + quoted_length(rest, b'\'', true)?),
        [quote @ (b'\'' | b'"'), rest @ ..] => Some(1 + quoted_length(rest, *quote, false)?),
        [b'$', rest @ ..] if rest.iter().find(|byte| !is_word(byte)) == Some(&b'$') => {
            let (tag, body) = text.split_at_checked(rest.iter().position(|byte| *byte == b'$')? + 2)?;
            Some(body.find(tag)? + 2 * tag.len())
        }
        [first, ..] if is_word(first) => bytes.iter().position(|byte| !is_word(byte) && *byte != b'$'),
        _ => Some(1),
    }
}

fn quoted_length(bytes: &[u8], quote: u8, has_escapes: bool) -> Option<usize> {
    let mut at = 0;
    loop {
        at += match bytes.get(at..)? {
            [b'\\', ..] if has_escapes => 2,
            [first, second, ..] if [*first, *second] == [quote; 2] => 2,
            [first, ..] if *first == quote => return Some(at + 1),
            _ => 1,
        };
    }
}

/// Block comments nest.
fn comment_length(bytes: &[u8]) -> Option<usize> {
    let mut at = 2;
    let mut depth = 1_usize;
    while depth > 0 {
        (at, depth) = match bytes.get(at..)? {
            [b'/', b'*', ..] => (at + 2, depth + 1),
            [b'*', b'/', ..] => (at + 2, depth - 1),
            _ => (at + 1, depth),
        };
    }
    Some(at)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_terminators_and_comments_outside_quotes_are_trimmed() {
        for query in
            ["a$b$", "';--'", "'a'';'", r"E'\';--'", r"'\'", "\"ä;--\"", "$x$ $$;-- $x$", "a -- ;\n+ é", "a; b"]
        {
            for tail in ["", ";", " ; ;\r\n", " -- it's", "; -- a;\n", "/* a /* ; */ ' */;"] {
                assert_eq!(trimmed(&format!("{query}{tail}")), query, "{tail}");
            }
        }
        assert_eq!(trimmed("a /* open"), "a /* open");
    }

    #[test]
    fn only_the_position_columns_of_the_select_list_decide_the_rows() {
        let rows = |query| row_selection(query, &["id".to_owned()]);
        let plain = rows("SELECT id, a FROM t WHERE a > 0").unwrap();
        for same in
            ["SELECT id FROM t WHERE a > 0", "SELECT f(a, id), extract(day FROM b), id, 'from' FROM t WHERE a>0"]
        {
            assert_eq!(rows(same).unwrap(), plain, "{same}");
        }
        for other in ["SELECT b AS id, a FROM t WHERE a > 0", "SELECT id, a FROM t", "SELECT id, a FROM u WHERE a > 0"]
        {
            assert_ne!(rows(other).unwrap(), plain, "{other}");
        }
        for unclear in
            ["SELECT DISTINCT a, id FROM t", "SELECT id FROM t EXCEPT TABLE u", "SELECT id::int FROM t", "TABLE t"]
        {
            assert_eq!(rows(unclear), None, "{unclear}");
        }
    }

    #[test]
    fn layout_matters_only_inside_quotes() {
        assert_eq!(normalized("SELECT a,b /* c */\n FROM t;"), normalized("SELECT a, b FROM t"));
        assert_ne!(normalized("SELECT 'a b'"), normalized("SELECT 'a  b'"));
    }
}
