//! The framing of valid and damaged JSON.

use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};
use serde::de::IgnoredAny;

use super::{
    frame::{Frame, frame, joined_length},
    text::Text,
};

/// `|` marks the end of an object, and `!` a broken one.
#[test]
fn a_frame_is_the_same_however_much_of_the_text_has_arrived() {
    for marked in [
        r#"{"a":"}{\"}{"}|{"b":1}"#,
        r#" {"a":{"b":[{},{}]},"c":"\\"}| {"#,
        r#"!{"a":1,,}{"b":1}"#,
        r#"!{"a":"cut{"b":1}{"c":1}{"d":1}"#,
        r#"{"a":"}{}{"#,
        "!{\"a\":NaN,\"b\":[\n  {\"c\":1}\n]}\n{}",
        "!{\n\"a\": NaN,\n\"b\": [\n{\n\"c\": 1\n}\n]\n}\n{}",
        " {\"a\":1,\n {\"a\":2}\n",
        "{\r\n  \"a\": [\r\n{}, \"}\"]\r\n}|\r\n{",
        "{\n  \"a\": 1\n}|{\n",
        "{\"rows\":[\n{\"a\":1},\n{\"a\":2}\n]}|",
        "!{\n  \"a\": \"open\n}{\n",
        "!{\n  \"a\": 1\n},\n{\n",
        "!{\n  \"a\":\n",
        "{\"a\":1}\n{\"a\":2}{\"a\":3}",
        "{\"a\":\n{\"a\":2}\n{\"a\":3}\n",
        "{\"a\":[\n{\"a\":2}\n",
        "{\"a\":\"x{\"a\":2}\n",
        "{\n{\"a\":2}\n",
        "{\"a\":1},{\"a\":2}\n",
        "[{}]{}\n",
    ] {
        let invalid = if marked.starts_with('!') { Frame::Broken } else { Frame::Line };
        let expected = marked.find('|').map_or(invalid, Frame::Object);
        let text = marked.replace(['|', '!'], "").into_bytes();
        assert_eq!(frame(Text::whole(&text), false), expected, "{marked:?}");
        for length in 0..=text.len() {
            let found = frame(Text::partial(&text[..length]), false);
            assert!([Frame::Incomplete, expected].contains(&found), "{marked:?} {length}: {found:?}");
            let is_valid = |end: &usize| serde_json::from_slice::<IgnoredAny>(&text[..*end]).is_ok();
            let joined = joined_length(&text[..length]).filter(is_valid);
            assert!(joined.is_none_or(|end| found == Frame::Object(end)), "{marked:?}");
        }
    }
}

#[test]
fn torn_lines_cost_no_other_line() {
    const LINE: &str = r#"{"id":1,"x":[{"id":9},{},[-1.5,[]],"} \"[{\\"],"y":{"a":{"b":"text"},"c":[{}]}}"#;
    for seed in 0..3000 {
        let mut rng = StdRng::seed_from_u64(seed);
        let mut text = String::new();
        for _ in 0..8 {
            let length = if rng.random() { rng.random_range(1..LINE.len()) } else { LINE.len() };
            text.insert_str(0, &format!("{}\n", &LINE[..length]));
            assert_eq!(frame(Text::whole(text.as_bytes()), false), Frame::Line, "seed {seed}:\n{text}");
        }
    }
}
