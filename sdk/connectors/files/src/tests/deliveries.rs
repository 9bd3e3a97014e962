//! Files as they are delivered: without a header, in other encodings, under reused names, late and damaged.

use std::{collections::BTreeMap, path::Path, time::Duration};

use ratified_runtime::job::encode_position;
use rust_decimal::Decimal;
use serde::{Deserialize, de::DeserializeOwned};

use super::{
    directories::{put, run, source},
    *,
};
use crate::CsvSource;

type Map = BTreeMap<String, String>;

/// The rows of a CSV file, with `None` for an unreadable one.
async fn rows<T: DeserializeOwned + Send + 'static>(
    content: impl AsRef<[u8]>,
    options: impl Fn(CsvSource<T>) -> CsvSource<T>,
) -> Result<Vec<Option<T>>, String> {
    let (_dir, path) = file(content);
    backdate(&path);
    let (records, positions) = read_all(&mut FileSource::from(options(CsvSource::new(&path))), None, 1).await?;
    for (done, position) in positions.iter().enumerate().take(3) {
        let (rest, _) = read_all(&mut FileSource::from(options(CsvSource::new(&path))), Some(position), 9).await?;
        assert_eq!(rest.len(), records.len() - done - 1);
    }
    Ok(records.into_iter().map(|record| record.into_value().ok()).collect())
}

#[tokio::test]
async fn a_decimal_keeps_its_digits_under_every_option() {
    #[derive(Debug, Deserialize)]
    struct Inner {
        amount: Decimal,
    }
    #[derive(Debug, Deserialize)]
    struct Sale {
        price: Option<Decimal>,
        ratio: f64,
        #[serde(flatten)]
        inner: Inner,
    }
    for amount in ["90071992547409.93", "87654321.12345677", "9999999999999999.9", "-0.1234567890123456789012345678"] {
        let plain = format!("price;amount;ratio\n 12.50 ;{amount};3.14159265358979323846\n{amount};1;1\n");
        for is_comma in [false, true] {
            let content = if is_comma { plain.replace('.', ",") } else { plain.clone() };
            let read = rows::<Sale>(content, |csv| csv.delimiter(b';').decimal_comma(is_comma)).await.unwrap();
            let [Some(first), Some(second)] = &read[..] else { panic!("{read:?}") };
            let texts =
                [first.price.unwrap(), first.inner.amount, second.price.unwrap()].map(|value| value.to_string());
            assert_eq!((texts, first.ratio), (["12.50", amount, amount].map(String::from), std::f64::consts::PI));
        }
    }
    let changed = "a;b\n1.250;1\n0,12345678901234567890123456789;1\n1;1e39\n1;1e-50\n";
    let read = rows::<(Decimal, f32)>(changed, |csv| csv.delimiter(b';').decimal_comma(true)).await;
    assert_eq!(read.unwrap(), [None; 4]);
}

#[tokio::test]
async fn a_first_row_of_data_is_read_by_option_and_otherwise_stops_the_source() {
    for content in [
        "1,ada,100\n2,bo,200\n",
        "2024-03-04,ada,x\n2024-03-05,bo,y\n",
        "ada,100,x\nbo,200,y\n",
        "A-1,ada,$3.50\nA-2,bo,$4.00\n",
        "x,ada@example.com,y\nz,bo@example.com,y\n",
    ] {
        for infers in [false, true] {
            let error = rows::<Map>(content, |csv| csv.infer_header(infers)).await.unwrap_err();
            assert!(error.contains("it looks like data; set has_header(false)"), "{error}");
        }
        assert!(rows::<Vec<String>>(content, |csv| csv).await.is_err());
        assert_eq!(rows::<Map>(content, |csv| csv.has_header(true)).await.unwrap().len(), 1);
        let unnamed = rows::<Map>(content.replace(',', "\t"), |csv| csv.has_header(false)).await.unwrap();
        assert_eq!(
            (unnamed.len(), &*unnamed[0].as_ref().unwrap()["column_1"]),
            (2, content.split(',').next().unwrap())
        );
    }
    for header in ["name,2020,2021", "name,1,2", "name,1/22/20,1/23/20"] {
        assert_eq!(rows::<Map>(format!("{header}\nada,7,8\n"), |csv| csv).await.unwrap().len(), 1, "{header}");
    }

    #[derive(Debug, PartialEq, Deserialize)]
    struct Order {
        id: u32,
        name: String,
    }
    let ada = || Ok(vec![Some(Order { id: 1, name: "ada".into() })]);
    assert_eq!(rows("\u{feff}1,ada", |csv| csv.has_header(false)).await, ada());
    assert_eq!(rows("ada,x,1\n", |csv| csv.column_names(["name", "other", "id"])).await, ada());
    assert_eq!(rows("a,b\n1,ada\n", |csv| csv.column_names(["id", "name"]).skip_lines(1)).await, ada());
    for (content, cause) in
        [("1,ada,x\n", "3 columns, but there are 2 names"), ("id,name\n1,ada\n", "it is a header"), ("1;ada\n", "';'")]
    {
        let error = rows::<Order>(content, |csv| csv.has_header(false)).await.unwrap_err();
        assert!(error.contains(cause), "{error}");
    }
}

#[tokio::test]
async fn lines_above_the_header_are_never_loaded_as_the_table() {
    const TABLE: &str = "Date,Text,Amount\n2024-03-01,Rent,-900.00\n2024-03-02,Salary,2000.00\n";
    let long = "Key,Value\n".repeat(30);
    for above in [
        "Account,Current\nPeriod,March\n\n",
        "Account,Current\nPeriod,March\n",
        "Account,Current,\nPeriod,March,\n,,\n",
        "A,B,C,D\ne,f,g,h\n\n",
        "Statement,,\nAccount,12345,\n,,\n",
        &long,
    ] {
        for infers in [false, true] {
            let error = rows::<Map>(format!("{above}{TABLE}"), |csv| csv.infer_header(infers)).await.unwrap_err();
            assert!(error.contains(&format!("set skip_lines({})", above.lines().count())), "{error}");
        }
    }
    let same_width =
        rows::<Map>(format!("Name,Current,Ada\nBalance,high,£100\n\n{TABLE}"), |csv| csv.infer_header(true));
    assert!(same_width.await.unwrap_err().contains("set skip_lines(3)"));
}

#[tokio::test]
async fn other_encodings_are_read_or_rejected_whole() {
    let text = format!("id,name\r\n{}1,René\r\n2,München €\r\n", "0,Ada\r\n".repeat(12_000));
    let expected = rows::<(u8, String)>(&text, |csv| csv).await;
    let utf16 =
        |bytes: fn(u16) -> [u8; 2]| format!("\u{feff}{text}").encode_utf16().flat_map(bytes).collect::<Vec<_>>();
    let legacy = encoding_rs::WINDOWS_1252.encode(&text).0;
    for content in [&utf16(u16::to_le_bytes), &utf16(u16::to_be_bytes), &*legacy, format!("\u{feff}{text}").as_bytes()]
    {
        assert!(rows(content, |csv| csv.encoding(TextEncoding::WINDOWS_1252)).await == expected);
    }
    assert!(rows(utf16(u16::to_le_bytes), |csv| csv).await == expected);
    let error = rows::<Map>(&legacy, |csv| csv).await.unwrap_err();
    assert!(error.contains("line 12002 is not UTF-8 text; set encoding to the file's encoding"), "{error}");
    let damaged = rows::<Map>(&legacy, |csv| csv.encoding(TextEncoding::UTF_8)).await.unwrap();
    assert_eq!(damaged.iter().filter(|row| row.is_none()).count(), 2);
    let japanese =
        rows::<(String,)>(b"a\n\x93\x8c\x8b\x9e\n\x93 \n", |csv| csv.encoding("shift_jis".parse().unwrap())).await;
    assert_eq!(japanese.unwrap(), [Some(("東京".to_owned(),)), None]);
    assert!("klingon".parse::<TextEncoding>().is_err());
}

#[tokio::test]
async fn utf8_text_stops_a_source_that_declares_another_encoding() {
    let names = |count| "Zoë\n".repeat(count).into_bytes();
    let across_chunks =
        format!("{}Zoë\n", "a".repeat(crate::bytes::plain_file::CHUNK_BYTES - "name\nZo".len() - 1)).into_bytes();
    let damaged = [names(9), b"Ren\xe9\n".to_vec()].concat();
    for label in ["windows-1252", "gbk"] {
        for text in [&names(1), &across_chunks, &damaged] {
            let content = [b"name\n", &text[..]].concat();
            let error = rows::<Map>(content, |csv| csv.encoding(label.parse().unwrap())).await.unwrap_err();
            assert!(error.contains("this is UTF-8 text, but the source declares"), "{error}");
        }
    }
    // The first name is valid UTF-8 by chance.
    let legacy = rows::<(String,)>(b"name\nNESTL\xc9\xae\nRen\xe9\n", |csv| csv.encoding(TextEncoding::WINDOWS_1252));
    assert_eq!(legacy.await.unwrap(), [Some(("NESTLÉ®".to_owned(),)), Some(("René".to_owned(),))]);
}

#[tokio::test]
async fn a_source_that_stopped_at_malformed_text_resumes_once_its_encoding_is_declared() {
    let (_dir, path) = file(b"Ada\nRen\xe9\n");
    let mut source = FileSource::from(LineSource::new(&path));
    source.seek(None).await.unwrap();
    source.read(1).await.unwrap();
    let position = source.position();
    assert!(source.read(1).await.unwrap_err().to_string().contains("line 2 is not UTF-8 text"));
    for (encoding, expected) in [(TextEncoding::WINDOWS_1252, Some("René")), (TextEncoding::UTF_8, None)] {
        let mut source = FileSource::from(LineSource::new(&path).encoding(encoding));
        let (records, _) = read_all(&mut source, Some(&position), 9).await.unwrap();
        assert_eq!(Vec::from_iter(records.iter().map(|record| record.value().map(String::as_str))), [expected]);
    }
}

#[tokio::test]
async fn an_encoding_that_is_declared_too_late_is_no_changed_file() {
    let (_dir, path) = file(b"Ada\nRen\xe9\nBo\n");
    let mut source = FileSource::from(LineSource::new(&path).encoding(TextEncoding::UTF_8));
    read_all(&mut source, None, 9).await.unwrap();
    let position = source.position();
    let mut source = FileSource::from(LineSource::new(&path).encoding(TextEncoding::WINDOWS_1252));
    let error = source.seek(Some(&position)).await.unwrap_err().to_string();
    assert!(error.contains("it was read as UTF-8 up to line 3,"), "{error}");
}

#[tokio::test]
async fn both_remedies_for_a_file_with_two_encodings_give_the_right_text() {
    let (_dir, path) = file("Zoë\n".as_bytes());
    let declared = |encoding| FileSource::from(LineSource::new(&path).encoding(encoding));
    let read = async |from| {
        let (records, _) = read_all(&mut declared(TextEncoding::UTF_8), from, 9).await.unwrap();
        Vec::from_iter(records.iter().map(|record| record.value().cloned()))
    };
    let (_, positions) = read_all(&mut FileSource::from(LineSource::new(&path)), None, 9).await.unwrap();
    append(&path, b"Ren\xe9\n");
    let error = declared(TextEncoding::WINDOWS_1252).seek(positions.last()).await.unwrap_err().to_string();

    assert!(error.contains("up to line 1, so its encoding cannot change. Declare UTF-8, which makes"), "{error}");
    assert_eq!(read(positions.last()).await, [None]);

    assert!(error.contains("convert only those lines to UTF-8. Then declare UTF-8, empty the output"), "{error}");
    std::fs::write(&path, "Zoë\nRené\n").unwrap();
    assert_eq!(read(None).await, [Some("Zoë".to_owned()), Some("René".to_owned())]);
}

#[tokio::test]
async fn a_malformed_header_or_title_stops_the_source_before_its_first_row() {
    for (content, line) in [(&b"id,Stra\xdfe\n1,a\n"[..], 1), (b"Export\nUms\xe4tze\nid,name\n1,a\n", 2)] {
        let skipped = if line == 1 { 0 } else { 2 };
        let error = rows::<Map>(content, |csv| csv.skip_lines(skipped)).await.unwrap_err();
        assert!(error.contains(&format!("line {line} is not UTF-8 text")), "{error}");
        let declared = rows::<Map>(content, |csv| csv.skip_lines(skipped).encoding(TextEncoding::WINDOWS_1252)).await;
        assert_eq!(declared.unwrap().iter().flatten().count(), 1);
    }
}

#[tokio::test]
async fn a_file_that_was_set_aside_for_its_text_is_read_once_an_encoding_is_declared() {
    let (dir, path) = file(b"Ren\xe9\nAda\n");
    backdate(&path);
    let lines = || LineSource::new(dir.path());
    let mut source = DirectorySource::new(lines()).set_aside_bad_files(true);
    let (letters, _) = read_all(&mut source, None, 9).await.unwrap();
    assert_eq!(Vec::from_iter(letters.iter().map(FileRecord::value)), [None]);
    let position = source.position();
    let mut unchanged = DirectorySource::new(lines()).set_aside_bad_files(true);
    assert!(read_all(&mut unchanged, Some(&position), 9).await.unwrap().0.is_empty());
    let mut declared = DirectorySource::new(lines().encoding(TextEncoding::WINDOWS_1252));
    let (records, _) = read_all(&mut declared, Some(&position), 9).await.unwrap();
    assert_eq!(Vec::from_iter(records.iter().filter_map(FileRecord::value)), ["René", "Ada"]);
}

#[tokio::test]
async fn broken_json_before_the_position_does_not_stop_a_preview() {
    let text = "{\"a\":\"x\"}{\"a\":,}\n{\"a\":\"z\"}\n";
    let (_dir, path) = file(text);
    let end = FilePosition { offset: text.len() as u64, lines: 3, crc32: crc32fast::hash(text.as_bytes()) };
    let mut source = FileSource::from(JsonLinesSource::<Map>::new(&path));
    let records = ratified_runtime::spi::SourceRecordHooks::preview(&mut source, &end, 9).await.unwrap();
    assert_eq!(Vec::from_iter(records.iter().map(|record| record.value().is_some())), [true, false, true]);
}

#[tokio::test]
async fn half_a_character_of_a_truncated_line_does_not_stop_the_source() {
    for content in [&b"{\"a\":\"\xc3\n{}\n"[..], b"{}\n{\"a\":\"\xc3"] {
        let (_dir, path) = file(content);
        backdate(&path);
        let (records, _) = read_all(&mut FileSource::from(JsonLinesSource::<Map>::new(&path)), None, 9).await.unwrap();
        assert_eq!((records.len(), records.iter().filter_map(FileRecord::value).count()), (2, 1));
    }
}

/// A file that takes over an inode within one tick of the clock would have the identity of its predecessor.
fn remove(path: &Path) {
    fs::remove_file(path).unwrap();
    std::thread::sleep(Duration::from_millis(15));
}

#[tokio::test]
async fn a_new_file_under_an_old_name_is_read_in_full() {
    let (dir, path) = file("a\n");
    let mut stored = None;
    assert_eq!(run(source(dir.path()), &mut stored).await.unwrap(), "a");
    for (content, is_removal_seen) in [("a\nb\n", true), ("a\nb\n", true), ("c\n", false)] {
        remove(&path);
        if is_removal_seen {
            assert_eq!(run(source(dir.path()), &mut stored).await.unwrap(), "");
        }
        put(&dir, "input", content);
        assert_eq!(run(source(dir.path()), &mut stored).await.unwrap(), content.replace('\n', ""));
    }
    let replace = |content| {
        put(&dir, "input.tmp", content);
        fs::rename(dir.path().join("input.tmp"), &path).unwrap();
    };
    replace("c\nd\n");
    assert_eq!(run(source(dir.path()), &mut stored).await.unwrap(), "d");
    for content in ["c,added\nd,added\n", "c\nD\n"] {
        replace(content);
        assert!(run(source(dir.path()), &mut stored).await.unwrap_err().contains("has some of the same records"));
    }
    let again = || source(dir.path()).on_rewrite(OnRewrite::ReadAgain);
    assert_eq!(run(again(), &mut stored).await.unwrap(), "cD");
    put(&dir, "input", "c\nD\ne\n");
    backdate(&path);
    assert_eq!(run(again(), &mut stored).await.unwrap(), "cDe");
    assert_eq!(run(again(), &mut stored).await.unwrap(), "");
}

#[tokio::test]
async fn half_a_line_of_a_recent_file_is_left_for_the_next_run() {
    let (dir, path) = file("1\n12");
    let mut first = DirectorySource::new(LineSource::new(dir.path()));
    first.seek(None).await.unwrap();
    while !matches!(first.read(9).await.unwrap(), Read::End) {}
    assert_eq!(first.progress().waiting_files, Some(1));
    append(&path, "50");
    backdate(&path);
    let mut stored = encode_position(&first.position()).ok();
    assert_eq!(run(DirectorySource::new(LineSource::new(dir.path())), &mut stored).await.unwrap(), "1250");

    append(&path, "0\n7\n");
    assert!(run(source(dir.path()), &mut stored).await.unwrap_err().contains("now continues at byte 6"));
    let committed = stored.map(|bytes| ratified_runtime::job::decode_position(&bytes).unwrap());
    let skipped =
        source(dir.path()).relocate(&ratified_runtime::job::Relocate::PastFailure, committed.as_ref()).await.unwrap();
    let mut stored = encode_position(&skipped.unwrap().position.unwrap()).ok();
    assert_eq!(run(source(dir.path()), &mut stored).await.unwrap(), "7");
    let (records, _) =
        read_all(&mut source(dir.path()).set_aside_bad_files(true), committed.as_ref(), 9).await.unwrap();
    assert_eq!(
        Vec::from_iter(records.iter().map(|record| (record.line(), record.value().is_some()))),
        [(2, false), (3, true)]
    );
}

#[tokio::test]
async fn a_bad_file_is_set_aside_once_and_read_when_it_is_corrected() {
    let dir = TempDir::new().unwrap();
    for (name, content) in [("a", "PK\x03\x04"), ("b", "n,m\n1,x\n2,x\n\"3,x\n4,x\n"), ("c", "n,m\n5,x\n")] {
        put(&dir, name, content);
    }
    let open = || {
        DirectorySource::new(CsvSource::<(u8, String)>::new(dir.path()))
            .settle_time(Duration::ZERO)
            .set_aside_bad_files(true)
    };
    let read = async |source: &mut DirectorySource<(u8, String)>, from: Option<&DirectoryPosition>, max| {
        source.seek(from).await.unwrap();
        let mut steps = Vec::new();
        loop {
            match source.read(max).await.unwrap() {
                Read::Records(records) => steps
                    .extend(records.iter().map(|record| (record.value().map_or(0, |row| row.0), source.position()))),
                Read::Idle => {}
                Read::End => return steps.into_iter().unzip::<_, _, Vec<_>, Vec<_>>(),
            }
        }
    };
    let mut source = open();
    assert_eq!(read(&mut source, None, 9).await.0, [0, 1, 2, 0, 5]);
    let (all, positions) = read(&mut source, None, 1).await;
    for (index, position) in positions.iter().enumerate() {
        assert_eq!(read(&mut source, Some(position), 9).await.0, all[index + 1..]);
        assert_eq!(read(&mut open(), Some(position), 9).await.0, all[index + 1..]);
    }
    put(&dir, "b", "n,m\n1,x\n2,x\n3,x\n4,x\n");
    assert_eq!(read(&mut open(), positions.last(), 9).await.0, [3, 4]);
}
