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

/// An array with each row or the reason for its rejection, or else the error that stops the source.
async fn read<T: DeserializeOwned + Serialize + Send + 'static>(text: &str, has_header: bool) -> Value {
    let (_dir, path) = file(text);
    match read_all(&mut CsvSource::<T>::new(&path).has_header(has_header), None, 9).await {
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
async fn enums_and_flattened_structs_get_each_cell_as_its_field_needs() {
    for (cells, mut row) in [
        ("1,tea,250", json!({"id": 1, "item": "tea", "cents": 250})),
        ("7,7,7", json!({"id": 7, "item": "7", "cents": 7})),
        ("1,1.50,", json!({"id": 1, "item": "1.50", "cents": null})),
        (",007,2", json!({"id": null, "item": "007", "cents": 2})),
        (",,", json!({"id": null, "item": "", "cents": null})),
    ] {
        let text = format!("id,item,cents,kind\n{cells},Sale\n");
        assert_eq!(read::<Untagged>(&text, true).await, json!([row]));
        row["kind"] = json!("Sale");
        assert_eq!(read::<Tagged>(&text, true).await, json!([row]));
        assert_eq!(read::<Flattened>(&text, true).await, json!([row]));
    }
    let rows = read::<Tagged>("kind,id,item,cents\nVoid,1,,\nSale,7,7,much\nGift,1,,\nVoid,,,\n", true).await;
    assert_eq!(rows[0], json!({"kind": "Void", "id": 1}));
    assert_mentions(&rows[1], "\"much\", expected u32");
    assert_mentions(&rows[2], "unknown variant `Gift`");
    assert_mentions(&rows[3], "\"\", expected u32");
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
    assert_eq!(read::<Untagged>("id\n1\n", true).await, json!([1]));
    assert_eq!(read::<Plain>("Void\n", false).await, json!(["Void"]));
}

#[derive(Deserialize, Serialize)]
struct Order {
    #[serde(rename = "orderID")]
    id: String,
    n: Option<u32>,
    unit_price: Option<f64>,
    #[serde(default, rename = "isPaid")]
    is_paid: bool,
}

#[derive(Deserialize, Serialize)]
struct Dated<T> {
    day: u8,
    #[serde(flatten)]
    rest: T,
}

#[derive(Deserialize, Serialize)]
#[serde(tag = "kind")]
enum Event {
    Ping { n: Option<bool> },
    Order(Dated<Order>),
}

#[derive(Deserialize, Serialize)]
#[serde(untagged)]
enum Either {
    Note { note: String },
    Order(Order),
}

#[tokio::test]
async fn enums_and_flattened_structs_read_names_and_values_as_a_plain_struct_does() {
    for header in [
        "kind,day,orderID,n,unit_price,isPaid",
        "Kind,Day,Order Id,N,Unit Price,Is Paid",
        "KIND,DAY,ORDERID,N,UNITPRICE,IS_PAID",
        "kind ,day,order-id,n ,unitPrice,is-paid",
    ] {
        let text =
            format!("{header}\nOrder,9,7,,,no\nOrder,9,1,1,1,1\nOrder,9,007,12.0, 2.5 ,TRUE\nOrder,9,x,+03,1e3,F\n");
        let mut rows = read::<Order>(&text, true).await;
        assert_eq!(rows[2], json!({"orderID": "007", "n": 12, "unit_price": 2.5, "isPaid": true}));
        assert_eq!(read::<Either>(&text, true).await, rows, "{header}");
        rows.as_array_mut().unwrap().iter_mut().for_each(|row| row["day"] = json!(9));
        assert_eq!(read::<Option<Dated<Order>>>(&text, true).await, rows, "{header}");
        assert_eq!(read::<Dated<Either>>(&text, true).await, rows, "{header}");
        rows.as_array_mut().unwrap().iter_mut().for_each(|row| row["kind"] = json!("Order"));
        assert_eq!(read::<Event>(&text, true).await, rows, "{header}");
    }
}

#[tokio::test]
async fn each_variant_finds_its_own_fields_also_after_a_bad_row() {
    let text = "Kind,Day,OrderId,N\nPing,,,1\nOrder,never,a,1\nOrder,2,a,1\nPing,,,0\n";
    let rows = read::<Event>(text, true).await;
    assert_eq!([&rows[0]["n"], &rows[2]["n"], &rows[3]["n"]], [&json!(true), &json!(1), &json!(false)]);
    assert_mentions(&rows[1], "column \"Day\", value \"never\"");
}

#[tokio::test]
async fn an_exact_name_wins_and_a_flattened_map_keeps_the_other_names() {
    type Open = Dated<BTreeMap<String, Value>>;
    assert_eq!(read::<Open>("DAY,Unit Price\n1,yes\n", true).await, json!([{"day": 1, "Unit Price": "yes"}]));
    assert_eq!(read::<Open>("DAY,day\n1,2\n", true).await, json!([{"day": 2, "DAY": 1}]));
    assert_mentions(&read::<Open>("DAY,Day\n1,2\n", true).await, "two columns match");
    assert_mentions(&read::<Dated<Order>>("day, orderID\n1, a\n", true).await, "trim(true)");
}
