//! Random bytes of the operating system, for unpredictable values.

use data_encoding::HEXLOWER;
use ring::rand::{SecureRandom as _, SystemRandom};

/// `N` random bytes.
///
/// # Panics
/// The system returned no random bytes, so nothing secret can be created.
#[must_use]
pub fn bytes<const N: usize>() -> [u8; N] {
    let mut bytes = [0; N];
    assert!(SystemRandom::new().fill(&mut bytes).is_ok(), "the operating system returned no random numbers");
    bytes
}

/// `N` random bytes as lower-case hexadecimal digits.
///
/// # Panics
/// As [`bytes()`].
#[must_use]
pub fn hex<const N: usize>() -> String {
    HEXLOWER.encode(&bytes::<N>())
}
