//! The paths of staged rows, `<directory>/<owner>/<txnId>`, and their reader. A [`SpoolFile`] holds them.

use std::{
    io::{self, Read as _},
    path::{Path, PathBuf},
};

pub(super) use ratified_runtime::spi::SpoolFile;
use ratified_runtime::{TxnId, spi::at};

use super::{markers::Owner, reader::Stop};

const READ_BYTES: usize = 256 * 1024;

/// The file of a transaction. A `/` in the owner creates a subdirectory.
pub(super) fn path(root: &Path, owner: &Owner, txn_id: TxnId) -> PathBuf {
    root.join(owner.as_str()).join(txn_id.to_string())
}

/// Passes a file's contents to `each`, piece by piece. Blocks.
pub(super) fn read(path: &Path, mut each: impl FnMut(&[u8]) -> Result<(), Stop>) -> Result<(), Stop> {
    let file = SpoolFile::open(path).map_err(Stop::Failed)?;
    let mut file = file.ok_or_else(|| Stop::Gone(format!("{} does not exist", path.display())))?;
    let mut piece = vec![0; READ_BYTES];
    loop {
        match file.read(&mut piece) {
            Ok(0) => return Ok(()),
            Ok(read) => each(piece.get(..read).unwrap_or_default())?,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(Stop::Failed(at("read", path)(error).into())),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn rows_are_read_back_until_their_file_is_removed() {
        let dir = tempfile::tempdir().unwrap();
        let id = "0190f2c4-7a61-7c3e-9d0a-0d0f6b1c2e3f";
        let owner = Owner::new(&"shop.sink.0".parse().unwrap(), "sums");
        let path = path(dir.path(), &owner, id.parse().unwrap());
        assert_eq!(path, dir.path().join("shop.sink.0/sums").join(id));
        for _ in 0..2 {
            let spool = SpoolFile::create(dir.path(), path.clone()).await.unwrap();
            spool.write(vec![1; READ_BYTES]).await.unwrap();
            spool.write(vec![2]).await.unwrap();
            spool.seal().await.unwrap();
        }
        let mut found = Vec::new();
        let each = |piece: &[u8]| {
            found.push((piece.len(), piece[0]));
            Ok(())
        };
        read(&path, each).unwrap();
        assert_eq!(found, [(READ_BYTES, 1), (1, 2)]);
        (0..2).for_each(|_| SpoolFile::remove(&path).unwrap());
        let Err(Stop::Gone(why)) = read(&path, |_| Ok(())) else { panic!("it is there") };
        assert_eq!(why, format!("{} does not exist", path.display()));
    }
}
