//! The file that tells the next process of this node how many connections it may serve at once, also without
//! contact to the cluster.
//!
//! The ledger reserves at least as many for the node, see docs/internals/quota.md. One process at a time
//! locks the data directory, so the process that wrote the number no longer serves when the next one reads
//! it. The file is written as a whole (temporary file, fsync, rename, fsync of the directory). A file of an
//! earlier incarnation, or one that cannot be read, counts as 0.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use erlmcp_ledger::Incarnation;
use erlmcp_raft::replace_file;
use serde::{Deserialize, Serialize};

const FILE: &str = "share.json";

/// The file in a node's data directory.
#[derive(Debug, Clone)]
pub struct GuaranteeFile {
    dir: PathBuf,
    incarnation: Incarnation,
}

#[derive(Serialize, Deserialize)]
struct Content {
    incarnation: Incarnation,
    #[serde(rename = "kept")]
    guaranteed: u32,
}

impl GuaranteeFile {
    /// The file of this life of the node.
    #[must_use]
    pub fn new(dir: &Path, incarnation: Incarnation) -> GuaranteeFile {
        GuaranteeFile { dir: dir.to_owned(), incarnation }
    }

    /// Connections that the process before kept. To be read once the data directory is locked.
    #[must_use]
    pub fn read(&self) -> u32 {
        let content = fs::read(self.dir.join(FILE)).ok();
        let content = content.and_then(|text| serde_json::from_slice::<Content>(&text).ok());
        content
            .filter(|content| content.incarnation == self.incarnation)
            .map_or(0, |content| content.guaranteed)
    }

    /// Writes `guaranteed`, durably.
    ///
    /// # Errors
    /// The system's own; the file then has the old or the new content.
    pub fn write(&self, guaranteed: u32) -> io::Result<()> {
        let text = serde_json::to_vec(&Content { incarnation: self.incarnation, guaranteed })?;
        replace_file(&self.dir, FILE, &text)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_number_is_valid_only_for_the_same_incarnation() {
        let dir = tempfile::tempdir().unwrap();
        let (first, second) = (Incarnation::new(1), Incarnation::new(2));
        let file = GuaranteeFile::new(dir.path(), first);
        assert_eq!(file.read(), 0);
        file.write(7).unwrap();
        file.write(9).unwrap();
        assert_eq!(file.read(), 9);
        assert_eq!(GuaranteeFile::new(dir.path(), second).read(), 0);
        for unreadable in ["{", r#"{"incarnation":"00000000000000000000000000000001","session":7}"#] {
            fs::write(dir.path().join(FILE), unreadable).unwrap();
            assert_eq!(file.read(), 0, "{unreadable}");
        }
        assert!(GuaranteeFile::new(&dir.path().join("none"), first).write(1).is_err());
    }
}
