//! CSV row types other than a plain struct.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize, de::DeserializeOwned};
use serde_json::{Value, json};

use super::{super::csv::CsvSource, *};

const TEA: &str = "id,item,cents\n1,tea,250\n";

#[derive(Deserialize, Serialize)]
struct Sale {
    id: Option<u32>,
    item: String,
    cents: Option<u32>,
}

#[derive(Deserialize, Serialize)]
struct Newtype<T>(T);

#[derive(Deserialize, Serialize)]
struct Flattened {
    kind: String,
    #[serde(flatten)]
    sale: Sale,
}

#[derive(Deserialize, Serialize)]
#[serde(tag = "kind")]
enum Tagged {
    Sale(Sale),
    Void { id: u32 },
}

#[derive(Deserialize, Serialize)]
#[serde(untagged)]
enum Untagged {
    Sale(Sale),
    Number(u32),
}

#[derive(Deserialize, Serialize)]
enum Plain {
    Sale(Sale),
    Void,
}

#[derive(Deserialize, Serialize)]
struct Dated<T> {
    day: u8,
    #[serde(flatten)]
    rest: T,
}

type Open = Dated<BTreeMap<String, Value>>;

async fn read<T: DeserializeOwned + Serialize + Send + 'static>(text: &str, has_header: bool) -> Value {
    read_with::<T>(text, |csv| csv.has_header(has_header)).await
}

/// An array with each row or the reason for its rejection, or else the error that stops the source.
async fn read_with<T: DeserializeOwned + Serialize + Send + 'static>(
    text: &str,
    options: impl Fn(CsvSource<T>) -> CsvSource<T>,
) -> Value {
    let (_dir, path) = file(text);
    match read_all(&mut options(CsvSource::new(&path)), None, 9).await {
        Ok((rows, _)) => {
            rows.into_iter().map(|row| row.map_or_else(|bad| json!(bad.to_string()), |row| json!(row.value))).collect()
        }
        Err(error) => json!(error),
    }
}

#[track_caller]
fn assert_mentions(reason: &Value, words: &str) {
    assert!(reason.as_str().is_some_and(|reason| reason.contains(words)), "{reason}");
}

#[tokio::test]
async fn a_type_that_accepts_any_value_gets_all_columns_as_a_map_does() {
    for (text, has_header, row) in [
        (TEA, true, json!({"id": 1, "item": "tea", "cents": 250})),
        ("a,b,c\n,007,\"x\ny\"\n", true, json!({"a": "", "b": "007", "c": "x\ny"})),
        ("id\n1\n", true, json!({"id": 1})),
        ("1,tea\n", false, json!({"column_1": 1, "column_2": "tea"})),
    ] {
        assert_eq!(read::<Value>(text, has_header).await, json!([row]));
        assert_eq!(read::<Newtype<Option<Value>>>(text, has_header).await, json!([row]));
        assert_eq!(read::<BTreeMap<String, Value>>(text, has_header).await, json!([row]));
    }
    assert_mentions(&read::<Value>("a,a\n1,2\n", true).await, "columns 1 and 2 both match");
}

#[tokio::test]
async fn enums_and_flattened_structs_get_a_number_only_if_that_keeps_the_value() {
    for item in ["tea", "007", "+49", "12345678901234567890123", "TRUE", ""] {
        let mut row = json!({"id": 1, "item": item, "cents": 250});
        assert_eq!(read::<Untagged>(&format!("id,item,cents\n1,{item},250\n"), true).await, json!([row]));
        let text = format!("id,item,cents,kind\n1,{item},250,Sale\n");
        row["kind"] = json!("Sale");
        assert_eq!(read::<Tagged>(&text, true).await, json!([row]));
        assert_eq!(read::<Flattened>(&text, true).await, json!([row]));
        assert_eq!(read::<Open>(&format!("day,a\n01,{item}\n"), true).await, json!([{"day": 1, "a": item}]));
    }
    assert_eq!(
        read::<Open>("day,a,b,c\n1,-7,1.50,true\n", true).await,
        json!([{"day": 1, "a": -7, "b": 1.5, "c": true}])
    );
    let rows = read::<Tagged>("kind,id,item,cents\nVoid,1,,\nSale,7,a,007\nGift,1,,\nSale,7,a,\n", true).await;
    assert_eq!(rows[0], json!({"kind": "Void", "id": 1}));
    assert_mentions(&rows[1], "column \"cents\", value \"007\": invalid type: string \"007\", expected u32; an enum");
    assert_mentions(&rows[2], "unknown variant `Gift`");
    assert_mentions(&rows[3], "use a plain struct");
}

#[tokio::test]
async fn a_number_in_a_flattened_string_stops_the_source_until_its_column_is_text() {
    let text = "kind,item\nSale,7\n";
    let error = read::<Flattened>(text, true).await;
    assert_mentions(&error, "column \"item\", value \"7\"");
    assert_mentions(&error, "text_columns");
    assert_eq!(read_with::<Flattened>(text, |csv| csv.text_columns(&["item"])).await[0]["item"], "7");
}

#[tokio::test]
async fn a_type_that_cannot_find_its_columns_names_the_remedy() {
    let text = "Sale,1,tea,250\n";
    assert_mentions(&read::<Tagged>(text, false).await, "column_names");
    assert_mentions(&read::<Flattened>(text, false).await, "column_names");
    assert_mentions(&read::<Untagged>("1,tea,250\n", false).await[0], "column_names");
    assert_mentions(&read::<Plain>(text, false).await, "serde(tag");
    assert_mentions(&read::<Plain>("Sale\n", false).await[0], "serde(tag");
}

#[tokio::test]
async fn an_optional_row_is_none_only_if_all_its_cells_are_empty() {
    let rows = json!([{"id": null, "item": "tea", "cents": 250}, null]);
    assert_eq!(read::<Option<Sale>>("ID,Item,Cents\n,tea,250\n,,\n", true).await, rows);
    assert_eq!(read::<Option<Newtype<Sale>>>(",tea,250\n,,\n", false).await, rows);
    assert_eq!(read::<Option<Vec<String>>>(",tea\n", false).await, json!([["", "tea"]]));
}

#[tokio::test]
async fn sequences_and_single_values_match_by_position() {
    assert_eq!(read::<Vec<Value>>(TEA, true).await, json!([[1, "tea", 250]]));
    assert_eq!(read::<(Value, String)>(TEA, true).await, json!([[1, "tea"]]));
    assert_eq!(read::<u32>("id\n1\n", true).await, json!([1]));
    assert_mentions(&read::<u32>("id,\n1,tea\n", true).await, "the file has several columns");
    assert_mentions(&read::<u32>(TEA, true).await, "the file has several columns");
    assert_mentions(&read::<Option<u32>>("1,tea\n,tea\n", false).await, "such as (u64,)");
    assert_eq!(read::<(Option<u32>,)>("1,tea\n,tea\n", false).await, json!([[1], [null]]));
    assert_mentions(&read::<Untagged>("id\n1\n", true).await[0], "use the row type (T,)");
    assert_eq!(read::<(Untagged,)>("id\n1\n", true).await, json!([[1]]));
    assert_eq!(read::<Plain>("Void\n", false).await, json!(["Void"]));
}

#[tokio::test]
async fn a_column_that_no_field_reads_stops_the_source_at_its_first_value() {
    let text = "kind,item,Cents\nSale,tea,\nSale,tea,250\n";
    for error in [read::<Flattened>(text, true).await, read::<Option<Tagged>>(text, true).await] {
        assert_mentions(&error, "the value \"250\" in column \"Cents\" would be lost");
        assert_mentions(&error, "rename_column(\"Cents\", FIELD), or ignore_column(\"Cents\")");
    }
    let text = "kind,item,Cents\nSale,tea,250\n";
    assert_eq!(read_with::<Tagged>(text, |csv| csv.rename_column("Cents", "cents")).await[0]["cents"], 250);
    assert_eq!(read_with::<Tagged>(text, |csv| csv.ignore_column("Cents")).await[0]["item"], "tea");
    let titled = format!("Sales\n{}", text.replace(',', "	"));
    assert_eq!(read_with::<Tagged>(&titled, |csv| csv.require_columns(&["kind", "cents"])).await[0]["cents"], 250);
    assert_mentions(&read::<Tagged>("kind,Item\nSale,tea\n", true).await, "no column \"item\"");
}

#[tokio::test]
async fn a_variant_never_drops_a_column_that_another_variant_reads() {
    let text = "day,kind,id,item\n1,Sale,1,tea\n1,Void,1,tea\n";
    assert_mentions(&read::<Dated<Tagged>>(text, true).await, "in column \"item\" would be lost");
    assert_eq!(read_with::<Dated<Tagged>>(text, |csv| csv.require_columns(&["item"])).await[1]["kind"], "Void");

    #[derive(Deserialize, Serialize)]
    #[serde(untagged)]
    enum Either {
        Sale { id: u32, item: String },
        Void { id: u32 },
    }
    assert_eq!(read::<Either>("id,item\n1,tea\n", true).await, json!([{"id": 1, "item": "tea"}]));
    assert_mentions(&read::<Either>("id,item\n1,tea\n2,7\n", true).await, "\"7\" in column \"item\" would be lost");
}
