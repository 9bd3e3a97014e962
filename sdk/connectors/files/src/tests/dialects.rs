//! CSV as people and spreadsheets save it: the clean file's result, or an error that names the cause.

use std::{collections::BTreeMap, convert::identity, fmt::Debug, net::Ipv4Addr};

use serde::{Deserialize, de::DeserializeOwned};

use super::{super::csv::CsvSource, *};

#[derive(Debug, PartialEq, Deserialize)]
struct Order {
    id: i64,
    customer: Option<String>,
    net_weight: Option<f64>,
    paid: Option<bool>,
}

type Options<T> = fn(CsvSource<T>) -> CsvSource<T>;

const CLEAN: &str = "id,customer,net_weight,paid\n1,ada,1.5,true\n2,bo,,false\n";

/// The outer error stopped the source; the inner ones are bad rows.
async fn read<T: DeserializeOwned + Send + 'static>(
    text: &str,
    options: Options<T>,
) -> Result<Vec<Result<T, String>>, String> {
    let (_dir, path) = file(text);
    let (rows, _) = read_all(&mut options(CsvSource::new(&path)), None, 9).await?;
    Ok(rows.into_iter().map(|row| row.map(|row| row.value).map_err(|bad| bad.to_string())).collect())
}

fn clean() -> Vec<Result<Order, String>> {
    vec![
        Ok(Order { id: 1, customer: Some("ada".into()), net_weight: Some(1.5), paid: Some(true) }),
        Ok(Order { id: 2, customer: Some("bo".into()), net_weight: None, paid: Some(false) }),
    ]
}

#[tokio::test]
async fn unambiguous_files_need_no_options() {
    for text in [
        CLEAN.replace("id,customer,net_weight", "ID,Customer\u{a0},Net Weight "),
        CLEAN.replace(',', "\t"),
        CLEAN.replace(',', "|"),
        CLEAN.replace(',', ", ").replace("ada", "\"ada\""),
        CLEAN.replace("true", "TRUE").replace("false", "No"),
        CLEAN.replace("1,ada,1.5", "1.0,ada, 1.5 "),
        CLEAN.replace('\n', "\n,,,\n \n\n"),
        CLEAN.replace('\n', ",,\n"),
        format!("Orders,,,\nCustomer,all\n,,,\n{CLEAN}"),
        format!("Orders, March\n{}", CLEAN.replace(',', "\t")),
        format!("sep=;\r\n{}", CLEAN.replace(',', ";")),
    ] {
        assert_eq!(read(&text, identity).await, Ok(clean()), "{text:?}");
        let (_dir, path) = file(&text);
        assert_eq!(resumes_everywhere(|| CsvSource::<Order>::new(&path)).await, 2);
    }
}

#[tokio::test]
async fn ambiguous_files_name_an_option_that_works() {
    let european = CLEAN.replace(',', ";").replace('.', ",");
    let cases: [(String, &str, Options<Order>); 6] = [
        (european, "delimiter(b';'), and decimal_comma(true)", |s| s.delimiter(b';').decimal_comma(true)),
        (CLEAN.replace(',', ";").replace("id;", "\"id\";"), "delimiter(b';')", |s| s.delimiter(b';')),
        (CLEAN.replace("customer", "custmer"), "rename_column", |s| s.rename_column("custmer", "customer")),
        (CLEAN.replace("weight", "weight (kg)"), "rename_column", |s| s.rename_column("net_weight (kg)", "net_weight")),
        (CLEAN.replace("id,", "number,"), "no column \"id\"; it has \"number\"", |s| s.rename_column("number", "id")),
        (format!("7,cy,2,true\n{CLEAN}"), "skip_lines", |s| s.skip_lines(1)),
    ];
    for (text, hint, options) in cases {
        let error = read::<Order>(&text, identity).await.unwrap_err();
        assert!(error.contains(hint), "{text:?}: {error}");
        assert_eq!(read(&text, options).await, Ok(clean()), "{text:?}");
    }
}

#[tokio::test]
async fn an_optional_column_may_be_absent_unless_it_is_required() {
    let only_id = Ok(vec![Ok(Order { id: 1, customer: None, net_weight: None, paid: None })]);
    assert_eq!(read("id,ID,customer2\n1,2,x\n", identity).await, only_id);
    assert_eq!(read("customers,id\n5,1\n", |s| s.ignore_column("customers")).await, only_id);
    for text in ["id\n1\n", ""] {
        assert!(
            read::<Order>(text, |s| s.require_columns(&["paid"])).await.unwrap_err().contains("no column \"paid\"")
        );
    }
}

#[tokio::test]
async fn rows_without_field_names_are_never_guessed() {
    type Map = BTreeMap<String, String>;
    for (text, hint) in [
        ("a\tb\n1\t2\n", "delimiter(b'\\t')"),
        ("Title,\n,\na,b\n1,2\n", "skip_lines(2)"),
        ("a,a\n1,2\n", "columns 1 and 2 both match \"a\""),
    ] {
        let error = read::<Map>(text, identity).await.unwrap_err();
        assert!(error.contains(hint), "{text:?}: {error}");
    }
    assert_eq!(read::<Map>("a,b\n,\n", identity).await.unwrap().len(), 1);
    assert_eq!(read::<Map>("a,b\n,\n", |s| s.skip_blank_rows(true)).await.unwrap().len(), 0);
}

#[tokio::test]
async fn a_header_is_inferred_on_request() {
    let infer = async |text| {
        let rows = read::<BTreeMap<String, String>>(text, |source| source.infer_header(true)).await?;
        Ok::<_, String>(rows[0].iter().flatten().map(|(name, value)| format!("{name}={value} ")).collect::<String>())
    };
    for (text, first) in [
        ("a;b\n1,5;2,5\n3,5;4,5\n", "a=1,5 b=2,5 "),
        ("a,b\n1,x|y|z\n2,x|y|z\n3,x|y|z\n", "a=1 b=x|y|z "),
        ("Sales, March\n\na\tb\tc\n1\t2\t3\n", "a=1 b=2 c=3 "),
        ("a, \"b, c\"\n1, \"x, y\"\n", "a=1 b, c=x, y "),
        (",a,a,a_3\n1,2,3, 4\n", "a=2 a_3= 4 a_3_=3 column_1=1 "),
    ] {
        assert_eq!(infer(text).await.as_deref(), Ok(first), "{text:?}");
    }
    for (text, cause) in [
        ("1,ada\n2,bo\n", "looks like data"),
        ("Title\na;b\n1;2\n", "looks like a title"),
        ("name,,\nann,red,cat\nbob,blue,dog\n", "looks like a title"),
        ("Name;Price, EUR\nx;1,5\n", "two delimiters"),
    ] {
        assert!(infer(text).await.unwrap_err().contains(cause), "{text:?}");
    }
}

#[tokio::test]
async fn a_bad_value_has_its_line_column_and_text() {
    let text = "Host,Load\nnowhere,1\n127.0.0.1,1.250\n\"a\"b,1\n";
    let rows = read::<(Ipv4Addr, f64)>(text, |s| s.decimal_comma(true)).await.unwrap();
    let starts = [
        r#"line 2 (9 bytes): column "Host", value "nowhere": invalid IPv4"#,
        r#"line 3 (15 bytes): column "Load", value "1.250": with decimal_comma"#,
        r#"line 4 (6 bytes): column "Host", value "\"a\"b": text follows the closing quote"#,
    ];
    assert_eq!(rows.len(), starts.len());
    for (row, start) in rows.iter().zip(starts) {
        assert!(row.as_ref().unwrap_err().starts_with(start), "{row:?}");
    }
}

async fn agrees<T: DeserializeOwned + PartialEq + Debug + Send + 'static>(text: &str) {
    let expected = ::csv::Reader::from_reader(text.as_bytes()).deserialize().map(|row| Ok(row.unwrap())).collect();
    assert_eq!(read::<T>(text, identity).await, Ok(expected));
}

#[tokio::test]
async fn serde_types_agree_with_the_csv_crate() {
    #[derive(Debug, PartialEq, Deserialize)]
    enum Size {
        Small,
    }
    #[derive(Debug, PartialEq, Deserialize)]
    struct Flattened {
        #[serde(alias = "a")]
        size: Size,
        #[serde(flatten)]
        rest: BTreeMap<String, serde_json::Value>,
    }
    #[derive(Debug, PartialEq, Deserialize)]
    struct Lenient {
        #[serde(deserialize_with = "::csv::invalid_option")]
        a: Option<u8>,
        #[serde(default)]
        absent: u8,
        rest: Vec<String>,
    }
    let text = "a,rest,c,d,e,f\nSmall,31,ä,,true,1e3\nSmall,-7, ,3,false,0.5\n";
    agrees::<(Size, i128, char, Option<u8>, bool, f32)>(text).await;
    agrees::<(String, Vec<serde_json::Value>)>(text).await;
    agrees::<Flattened>(text).await;
    agrees::<Lenient>("a,rest\nx,1\n2, y \n").await;
}

#[tokio::test]
async fn text_that_looks_like_a_number_stays_text_in_untyped_and_flattened_fields() {
    #[derive(Debug, Deserialize)]
    struct Flat {
        #[serde(flatten)]
        rest: serde_json::Value,
    }
    for cell in ["01234", "+4930123", "Nan", "1e999", "123456789012345678901", "12345678901234567.89"] {
        let text = format!(
            "a,b
{cell},0.5
"
        );
        let row = serde_json::json!({"a": cell, "b": 0.5});
        assert_eq!(read::<Flat>(&text, identity).await.unwrap()[0].as_ref().unwrap().rest, row);
        assert_eq!(read(&text, identity).await, Ok(vec![Ok(row)]));
    }
}

#[tokio::test]
async fn without_quoting_every_line_is_a_row_and_keeps_its_quotes() {
    let cells = ["\"Hi\" he said", "\"start", "\"whole\"", "12\""];
    let text = format!("id\ttext\n1\t{}", cells.join("\n1\t"));
    let plain: Options<(u8, String)> = |source| source.delimiter(b'\t').quoting(false);
    for options in [plain, |source| source.delimiter(b'\t').quoting(false).trim(true)] {
        let rows = read(&text, options).await;
        assert_eq!(rows.unwrap(), cells.map(|cell| Ok((1, cell.to_owned()))));
    }
}
