//! CSV files whose values contain another delimiter.

use super::*;

const GENRES: &str = "title,genres\nHeat,Action|Crime|Drama\nAlien,Horror|Space|Drama\nRocky,Sport|Action|Drama\n";
const RAGGED: &str = "Up, Down,Comedy|Drama|Family\n";
const MORE_GENRES: &str = "Fargo,Crime|Comedy|Drama\n";

fn rows(dir: &TempDir) -> Vec<Value> {
    output(dir).lines().map(|line| serde_json::from_str(line).unwrap()).collect()
}

fn append(path: &Path, text: &str) {
    fs::write(path, fs::read_to_string(path).unwrap() + text).unwrap();
}

#[test]
fn two_delimiters_with_different_headers_stop_the_job_and_the_option_reads_every_row() {
    let agents = "Mozilla (X11; Linux; rv:1)\nMozilla (Mac; Intel; rv:2)\nOpera (Win; NT; rv:3)\n";
    let heat = json!({"title": "Heat", "genres": "Action|Crime|Drama"});
    for (text, delimiter, first, count) in [
        (format!("{GENRES}{RAGGED}"), ",", heat, 3),
        (format!("agent\n{agents}"), ",", json!({"agent": "Mozilla (X11; Linux; rv:1)"}), 3),
        (format!("agent\n\n{agents}"), ",", json!({"agent": "Mozilla (X11; Linux; rv:1)"}), 3),
        ("id,v\n1,\"a;b;c\"\n2,\"d;e;f\",x\n3,\"g;h;i\"\n".into(), ",", json!({"id": "1", "v": "a;b;c"}), 2),
        ("id;tags\n1;a,b,c\n2;d,e,f;x\n3;g,h,i\n".into(), ";", json!({"id": "1", "tags": "a,b,c"}), 2),
        ("id,v\n1,a\tb\tc\n2,d\te\tf,x\n3,g\th\ti\n".into(), ",", json!({"id": "1", "v": "a\tb\tc"}), 2),
        ("id,a|b|c\n1,x|y|z\n2,u|v|w\n".into(), ",", json!({"id": "1", "a|b|c": "x|y|z"}), 2),
        ("Staff\nname;city;team\nann;rome;red\n".into(), ";", json!({"name": "ann", "city": "rome", "team": "red"}), 1),
        ("tags\nred,green,blue\nblack,white,grey\nred,pink,rose\n".into(), ";", json!({"tags": "red,green,blue"}), 3),
        ("log\nINFO\tweb\tup\nWARN\tdb\tslow\nINFO\tweb\tok\n".into(), ",", json!({"log": "INFO\tweb\tup"}), 3),
        ("to\na@x.eu;b@x.eu;c@x.eu\nd@x.eu;e@x.eu;f@x.eu\n".into(), ",", json!({"to": "a@x.eu;b@x.eu;c@x.eu"}), 2),
        (
            "Prices, May\nitem;price\nbun;3,50\negg;0,30\n".into(),
            "; --skip-lines 1",
            json!({"item": "bun", "price": "3,50"}),
            2,
        ),
        (
            "May 3, 2026\nname|home\nann|Hill, York\nbo|Bay, Bath\n".into(),
            "| --skip-lines 1",
            json!({"name": "ann", "home": "Hill, York"}),
            2,
        ),
        ("Sales, May\na;b;c, net\nx;y;1,5\nu;v;2,5\n".into(), ";", json!({"a": "x", "b": "y", "c, net": "1,5"}), 2),
    ] {
        let dir = input("in.csv", &text);
        let error = ingest(&dir, "in.csv out").expect_err(&text);
        assert!(error.contains("two delimiters give different headers") && error.contains("--delimiter"), "{error}");
        assert_eq!(output(&dir), "");
        ingest(&dir, &format!("in.csv out --delimiter {delimiter}")).unwrap();
        assert_eq!((&rows(&dir)[0], rows(&dir).len()), (&first, count), "{text}");
    }
}

#[test]
fn lists_and_titles_that_are_not_ambiguous_need_no_option() {
    let staff = json!({"name": "ann", "city": "rome", "team": "red"});
    let sales = json!({"name": "ann", "city": "rome", "sum": "1,5"});
    for (text, first) in [
        (GENRES, json!({"title": "Heat", "genres": "Action|Crime|Drama"})),
        ("tags\n\"a;b;c\"\n\"d;e;f\"\n\"g;h;i\"\n", json!({"tags": "a;b;c"})),
        ("Staff\nname,city,team\nann,rome,red\nbo,oslo,blue\n", staff.clone()),
        ("Staff\nname,city,team\nann,rome,red\nname,city,team\nbo,oslo,blue\n", staff.clone()),
        ("Staff\nname\tcity\tteam\nann\trome\tred\nbo\toslo\tblue\n", staff.clone()),
        ("Staff\n\nname|city|team\nann|rome|red\nbo|oslo|blue\n", staff.clone()),
        ("Staff;;\nname;city;team\nann;rome;red\nbo;oslo;7\n", staff.clone()),
        ("Staff\n\"name\";\"city\";\"team\"\n\"ann\";\"rome\";\"red\"\n", staff),
        ("Sales\nname;city;sum\nann;rome;1,5\nbo;oslo;2\n", sales.clone()),
        ("Sales, May\nname;city;sum\nann;rome;1,5\nbo;oslo;2,5\n", sales),
        ("a;b;c, net\nx;y;1,5\nu;v;2,5\n", json!({"a": "x", "b": "y", "c, net": "1,5"})),
    ] {
        let dir = input("in.csv", text);
        ingest(&dir, "in.csv out").unwrap();
        assert_eq!(rows(&dir)[0], first, "{text}");
    }
}

#[test]
fn without_a_header_two_delimiters_that_fit_stop_the_job() {
    for (text, delimiter, first) in [
        ("1,a|b|c\n2,d|e|f\n3,g|h|i\n4,j|k|l,x\n", ",", json!({"column_1": "1", "column_2": "a|b|c"})),
        ("ann;1,5\nbo;2,5\n", ";", json!({"column_1": "ann", "column_2": "1,5"})),
    ] {
        let dir = input("in.csv", text);
        let error = ingest(&dir, "in.csv out --no-header").expect_err(text);
        assert!(error.contains("two delimiters fit the rows") && error.contains("--delimiter"), "{error}");
        ingest(&dir, &format!("in.csv out --no-header --delimiter {delimiter}")).unwrap();
        assert_eq!(rows(&dir)[0], first, "{text}");
    }
}

#[test]
fn a_file_that_becomes_ambiguous_keeps_its_columns() {
    for args in ["in/a.csv out", "in out"] {
        let dir = tempdir().unwrap();
        let path = dir.path().join("in/a.csv");
        fs::create_dir(dir.path().join("in")).unwrap();
        fs::write(&path, GENRES).unwrap();
        ingest(&dir, args).unwrap();
        for more in [format!("{RAGGED}{MORE_GENRES}"), MORE_GENRES.to_owned()] {
            append(&path, &more);
            ingest(&dir, args).unwrap();
        }
        let titles: Value = rows(&dir).iter().map(|row| row["title"].clone()).collect();
        assert_eq!(titles, json!(["Heat", "Alien", "Rocky", "Fargo", "Fargo"]), "{args}");
    }
}

#[test]
fn a_job_continues_an_ambiguous_file_with_the_columns_that_it_has_read() {
    let text = "Staff\nname;city;team\nann;rome;red\nbo;oslo;blue\n";
    for (delimiter, last) in
        [(";", json!({"name": "cy", "city": "bern", "team": "pink"})), (",", json!({"Staff": "cy;bern;pink"}))]
    {
        let dir = input("in.csv", text);
        ingest(&dir, &format!("in.csv out --delimiter {delimiter}")).unwrap();
        let count = rows(&dir).len();
        append(&dir.path().join("in.csv"), "cy;bern;pink\n");
        ingest(&dir, "in.csv out").unwrap();
        assert_eq!(rows(&dir)[count..], [last]);
    }
}
