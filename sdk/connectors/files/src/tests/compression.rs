//! gzip and zstd.

use std::io::Write as _;

use super::*;

type Compress = fn(&[u8]) -> Vec<u8>;

const CODECS: [Compress; 2] = [
    |text| {
        let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
        encoder.write_all(text).unwrap();
        encoder.finish().unwrap()
    },
    |text| {
        let mut encoder = zstd::Encoder::new(Vec::new(), 1).unwrap();
        encoder.include_checksum(true).unwrap();
        encoder.write_all(text).unwrap();
        encoder.finish().unwrap()
    },
];

#[tokio::test]
async fn members_read_like_the_plain_text_from_any_position() {
    let text: String = (0..900).map(|number| format!("{number:0999}\n")).collect();
    let (_dir, path) = file(&text);
    let (lines, positions) = read_all(&mut LineSource::new(&path), None, 1).await.unwrap();
    for compress in CODECS {
        fs::write(&path, text.as_bytes().chunks(250_001).flat_map(compress).collect::<Vec<_>>()).unwrap();
        let mut source = LineSource::new(&path);
        for index in [400, 850, 750, 899, 600, 0] {
            let (rest, ends) = read_all(&mut source, Some(&positions[index]), 1).await.unwrap();
            assert!(rest == lines[index + 1..] && ends == positions[index + 1..], "{index}");
        }
    }
}

#[tokio::test]
async fn a_truncated_or_corrupt_file_yields_no_record() {
    for compress in CODECS {
        let first = compress(b"a\n").len();
        let mut both = [compress(b"a\n"), compress(b"b\nc\n")].concat();
        for length in (4..both.len()).filter(|length| *length != first) {
            let (_dir, path) = file(&both[..length]);
            let error = LineSource::new(&path).seek(None).await.unwrap_err().to_string();
            assert!(error.contains("is truncated"), "{length}: {error}");
        }
        *both.last_mut().unwrap() ^= 1;
        let (_dir, path) = file(&both);
        assert!(LineSource::new(&path).seek(None).await.unwrap_err().to_string().contains("cannot be decompressed"));
    }
}

#[tokio::test]
async fn a_member_may_be_appended_but_not_replaced() {
    for compress in CODECS {
        let (_dir, path) = file(compress(b"a\n"));
        let mut source = LineSource::new(&path);
        read_all(&mut source, None, 9).await.unwrap();
        append(&path, compress(b"b\n"));
        assert_eq!(source.read(9).await.unwrap(), Read::Records(vec![line(2, "b")]));
        fs::write(&path, compress(b"x\ny\nz\n")).unwrap();
        assert!(source.read(9).await.unwrap_err().to_string().contains("the file changed"));
    }
}

#[tokio::test]
async fn a_directory_waits_for_an_upload() {
    for compress in CODECS {
        let dir = TempDir::new().unwrap();
        let whole = compress(b"a\nb\n");
        let mut source = directories::following(dir.path()).await;
        for length in [0, 2, whole.len() - 1] {
            fs::write(dir.path().join("a.gz"), &whole[..length]).unwrap();
            assert_eq!(directories::available(&mut source).await, "");
        }
        append(&dir.path().join("a.gz"), &whole[whole.len() - 1..]);
        assert_eq!(directories::available(&mut source).await, "ab");
    }
}
