//! The cluster secret: a process that has it is a peer.
//!
//! One text file of mode 0600, `<cluster id>:<64 hexadecimal digits>`. It contains the id of its cluster, so
//! a node has that id before it contacts another node. Any other text of at least 32 bytes works as well (for
//! secret stores that generate their own); the cluster id is then derived from it. The secret is never
//! printed and never in argv.

use std::fmt;
use std::fs;
use std::path::{Path, PathBuf};

use data_encoding::HEXLOWER;
use ring::{digest, hmac};

use crate::private_file::create_private_file;
use crate::random;

/// The shortest secret that is accepted, in bytes.
const SECRET_BYTES_MIN: usize = 32;

/// The longest secret file that is read.
const SECRET_BYTES_MAX: u64 = 4_096;

/// The secret file cannot be read or created, or is not valid.
#[derive(Debug, thiserror::Error)]
#[error("cluster secret {}: {problem}", path.display())]
pub struct SecretError {
    path: PathBuf,
    problem: String,
}

/// The cluster's id and the key of its peers.
#[derive(Clone)]
pub struct ClusterSecret {
    cluster_id: String,
    key: hmac::Key,
}

impl ClusterSecret {
    /// Reads the file, or makes it (0600) with a new cluster id when it is absent and `create` is set.
    ///
    /// # Errors
    /// When it cannot be read or made, or holds too little.
    pub fn open(path: &Path, create: bool) -> Result<Self, SecretError> {
        match fs::symlink_metadata(path) {
            Ok(_) => Self::read(path),
            Err(error) if error.kind() == std::io::ErrorKind::NotFound && create => Self::create(path),
            Err(error) => Err(problem(path, format!("cannot be read: {error}"))),
        }
    }

    /// Takes the text of a secret file.
    ///
    /// # Errors
    /// When it holds too little.
    pub fn from_text(text: &str) -> Result<Self, SecretError> {
        Self::parse(text).ok_or_else(|| problem(Path::new("(text)"), too_short()))
    }

    /// The id of the cluster it belongs to.
    #[must_use]
    pub fn cluster_id(&self) -> &str {
        &self.cluster_id
    }

    /// A key for one `purpose`; equal on every node of the cluster (HMAC-SHA256).
    #[must_use]
    pub fn derive(&self, purpose: &str) -> [u8; 32] {
        let tag = hmac::sign(&self.key, format!("derive {purpose}").as_bytes());
        let mut derived = [0; 32];
        derived.copy_from_slice(tag.as_ref());
        derived
    }

    fn read(path: &Path) -> Result<Self, SecretError> {
        let size =
            fs::metadata(path).map_err(|error| problem(path, format!("cannot be read: {error}")))?.len();
        if size > SECRET_BYTES_MAX {
            return Err(problem(path, format!("has {size} bytes; at most {SECRET_BYTES_MAX} are expected")));
        }
        let text =
            fs::read_to_string(path).map_err(|error| problem(path, format!("cannot be read: {error}")))?;
        Self::parse(&text).ok_or_else(|| problem(path, too_short()))
    }

    fn create(path: &Path) -> Result<Self, SecretError> {
        let fail = |what: &str, error: std::io::Error| problem(path, format!("{what}: {error}"));
        if let Some(dir) = path.parent() {
            fs::create_dir_all(dir).map_err(|error| fail("cannot make its directory", error))?;
        }
        let text = format!("{}:{}", random::hex::<8>(), random::hex::<32>());
        create_private_file(path, &text).map_err(|error| fail("cannot be created", error))?;
        Self::read(path)
    }

    fn parse(text: &str) -> Option<Self> {
        let text = text.trim();
        if text.len() < SECRET_BYTES_MIN {
            return None;
        }
        let is_key = |key: &str| key.len() == 64 && key.bytes().all(|b| b.is_ascii_hexdigit());
        let cluster_id = match text.split_once(':') {
            Some((id, key)) if is_cluster_id(id) && is_key(key) => id.to_owned(),
            _ => {
                let own = digest::digest(&digest::SHA256, format!("erlmcp cluster id {text}").as_bytes());
                HEXLOWER.encode(&own.as_ref()[..8])
            }
        };
        Some(Self { cluster_id, key: hmac::Key::new(hmac::HMAC_SHA256, text.as_bytes()) })
    }
}

impl fmt::Debug for ClusterSecret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ClusterSecret").field("cluster_id", &self.cluster_id).finish_non_exhaustive()
    }
}

/// Whether `text` has the form of a cluster id.
pub(crate) fn is_cluster_id(text: &str) -> bool {
    text.len() == 16 && text.bytes().all(|b| b.is_ascii_hexdigit())
}

fn problem(path: &Path, problem: String) -> SecretError {
    SecretError { path: path.to_owned(), problem }
}

fn too_short() -> String {
    format!("must hold at least {SECRET_BYTES_MIN} bytes")
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    #[test]
    fn the_first_open_makes_a_file_only_its_owner_can_read_and_the_next_keeps_it() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("deep/secret");
        assert!(ClusterSecret::open(&path, false).is_err());
        let first = ClusterSecret::open(&path, true).unwrap();
        let second = ClusterSecret::open(&path, true).unwrap();
        assert_eq!(first.cluster_id(), second.cluster_id());
        assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
        assert!(!format!("{first:?}").contains(&fs::read_to_string(&path).unwrap()[17..40]));
        assert_eq!(fs::read_dir(path.parent().unwrap()).unwrap().count(), 1);
    }

    #[test]
    fn a_secret_from_a_secret_store_gives_an_id_and_a_short_one_is_refused() {
        let text = "a secret that a secret store has made";
        let secret = ClusterSecret::from_text(text).unwrap();
        assert_eq!(secret.cluster_id().len(), 16);
        assert_eq!(secret.cluster_id(), ClusterSecret::from_text(&format!("{text}\n")).unwrap().cluster_id());
        assert!(ClusterSecret::from_text("short").is_err());
    }
}
