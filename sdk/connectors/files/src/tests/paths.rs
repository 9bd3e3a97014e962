//! Columns that come from a file's path, and Spark's CSV.

use ratified_runtime::spi::DeadLetterExt as _;
use serde::Deserialize;

use super::{super::csv::CsvSource, *};

#[derive(Debug, PartialEq, Deserialize)]
struct Sale {
    month: u8,
    id: u8,
    shop: Option<String>,
    origin: String,
}

/// The records of one file, and the second of them as it is read from a corrected dead letter.
async fn read(name: &str, text: &str, source: impl Fn(PathBuf) -> FileSource<Sale>) -> (String, Vec<Sale>) {
    let dir = TempDir::new().unwrap();
    let path = dir.path().join(name);
    fs::create_dir_all(path.parent().unwrap()).unwrap();
    fs::write(&path, text).unwrap();
    let mut source = DirectorySource::new(source(dir.path().to_owned()));
    let (records, _) = read_all(&mut source, None, 9).await.unwrap();
    fs::remove_file(&path).unwrap();
    let mut sales = Vec::new();
    for record in records {
        sales.push(match record.into_value() {
            Ok(sale) => sale,
            Err(mut letter) => {
                assert!(text.contains(&letter.content), "{letter:?}");
                letter.content = letter.content.replace("900", "2");
                let stored = serde_json::from_str(
                    &serde_json::to_string(&letter.stored("01920000-0000-7000-8000-000000000001".parse().unwrap()))
                        .unwrap(),
                )
                .unwrap();
                source.parse_letter(&stored).await.unwrap().into_value().unwrap()
            }
        });
    }
    (path.display().to_string(), sales)
}

#[tokio::test]
async fn folders_and_the_path_are_columns_also_in_a_redrive() {
    type Open = fn(PathBuf) -> FileSource<Sale>;
    fn with_columns(path: PathBuf) -> CsvSource<Sale> {
        CsvSource::new(path).partition_columns(true).filename_column("origin")
    }
    let csv: Open = |path| with_columns(path).into();
    let headless: Open = |path| with_columns(path).has_header(false).into();
    let json: Open = |path| JsonLinesSource::new(path).partition_columns(true).filename_column("origin").into();
    for (folder, shop) in [("a%2F%22b", Some("a/\"b")), ("__HIVE_DEFAULT_PARTITION__", None)] {
        for (text, source, shop) in [
            ("id\n1\n900\n", csv, shop),
            ("1\n900\n", headless, shop),
            ("{\"id\":1}{\"id\":900}", json, shop),
            ("Shop,id\nown,1\nown,900\n", csv, Some("own")),
            ("{\"id\":1,\"shop\":\"own\"}\n{\"sho\\u0070\":\"own\",\"id\":900}\n", json, Some("own")),
        ] {
            let (origin, sales) = read(&format!("month=03/shop={folder}/part-0"), text, source).await;
            let sale = |id| Sale { month: 3, id, shop: shop.map(str::to_owned), origin: origin.clone() };
            assert_eq!(sales, [sale(1), sale(2)], "{text}");
        }
    }
}

#[tokio::test]
async fn the_column_of_the_path_never_replaces_a_value() {
    let (_dir, path) = file("id\n1\n");
    let mut csv = CsvSource::<std::collections::BTreeMap<String, String>>::new(&path).filename_column("id");
    assert!(read_all(&mut csv, None, 9).await.unwrap_err().contains("already has the column \"id\""));
    fs::write(&path, "{\"id\":1}\n").unwrap();
    let mut json = FileSource::from(JsonLinesSource::<serde_json::Value>::new(&path).filename_column("id"));
    let letter = read_all(&mut json, None, 9).await.unwrap().0.remove(0).into_value().unwrap_err();
    assert!(letter.reason.contains("already has the column"), "{letter:?}");
}

#[tokio::test]
async fn an_escaped_quote_is_read_with_the_option_that_its_error_names() {
    for (field, value) in [
        (r#""27\" screen""#, r#"27" screen"#),
        (r#""a\",b""#, r#"a",b"#),
        (r#""\"two\nlines\" \\""#, "\"two\nlines\" \\"),
        (r#""C:\dir \"x\"""#, r#"C:\dir "x""#),
        (r#""27\"""#, "27\""),
    ] {
        let (_dir, path) = file(format!("id,note\n1,{}\n2,C:\\\\dir\\\n", field.replace("\\n", "\n")));
        let source = || CsvSource::<(u8, String)>::new(&path).has_header(true);
        let (rows, _) = read_all(&mut source().escape(b'\\'), None, 9).await.unwrap();
        let rows = Vec::from_iter(rows.into_iter().map(|row| row.unwrap().value.1));
        assert_eq!(rows, [value, r"C:\\dir\"]);
        assert_eq!(resumes_everywhere(|| source().escape(b'\\')).await, 2);
        let error = match read_all(&mut FileSource::from(source()), None, 9).await {
            Ok((mut records, _)) => records.remove(0).into_value().unwrap_err().reason,
            Err(error) => error,
        };
        assert!(error.contains(r"escape(b'\\')"), "{field}: {error}");
    }
}
