//! The header with which a proxy for TCP names its client: PROXY protocol, version 2.

use std::io::{self, ErrorKind};
use std::net::IpAddr;

use tokio::io::{AsyncRead, AsyncReadExt as _};

/// First bytes of the header.
const SIGNATURE: &[u8] = b"\r\n\r\n\0\r\nQUIT\n";
/// Longest part behind the fixed one; proxies add few bytes to the addresses.
const REST_MAX: usize = 1_024;

/// Reads the header and returns the client's address; `None` if the proxy speaks for itself, as in health
/// checks.
///
/// # Errors
/// Those of the connection, or it begins with something else.
pub(super) async fn client(connection: &mut (impl AsyncRead + Unpin)) -> io::Result<Option<IpAddr>> {
    let invalid = |reason| io::Error::new(ErrorKind::InvalidData, reason);
    let mut fixed = [0_u8; 16];
    connection.read_exact(&mut fixed).await?;
    let [kind, family] = [fixed[12], fixed[13] >> 4];
    if !fixed.starts_with(SIGNATURE) || kind >> 4 != 2 {
        return Err(invalid("a trusted proxy must send the PROXY protocol, version 2 (send-proxy-v2)"));
    }
    let length = usize::from(u16::from_be_bytes([fixed[14], fixed[15]]));
    if length > REST_MAX {
        return Err(invalid("the header of the proxy is too long"));
    }
    let mut rest = vec![0; length];
    connection.read_exact(&mut rest).await?;
    let is_of_client = kind & 0x0f == 1;
    Ok(match family {
        1 if is_of_client => rest.first_chunk::<4>().map(|bytes| IpAddr::from(*bytes)),
        2 if is_of_client => rest.first_chunk::<16>().map(|bytes| IpAddr::from(*bytes).to_canonical()),
        _ => None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn read(kind: u8, family: u8, rest: &[u8]) -> io::Result<Option<IpAddr>> {
        let length = u16::try_from(rest.len()).unwrap().to_be_bytes();
        let bytes = [SIGNATURE, &[kind, family], &length, rest, b"{"].concat();
        let mut left = bytes.as_slice();
        let client = client(&mut left).await?;
        assert_eq!(left, b"{", "what follows belongs to the client");
        Ok(client)
    }

    #[tokio::test]
    async fn the_client_is_read_and_health_checks_have_none() {
        let v4 = [203, 0, 113, 7, 10, 0, 0, 1, 1, 2, 3, 4, 5];
        assert_eq!(read(0x21, 0x11, &v4).await.unwrap(), Some([203, 0, 113, 7].into()));
        let v6 = [[0x20, 1, 0xd, 0xb8, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 7].as_slice(), &[0; 20]].concat();
        assert_eq!(read(0x21, 0x21, &v6).await.unwrap(), Some("2001:db8::7".parse().unwrap()));
        assert_eq!(read(0x20, 0, &[]).await.unwrap(), None);
        assert_eq!(read(0x21, 0x11, &[1]).await.unwrap(), None);
    }

    #[tokio::test]
    async fn other_beginnings_are_errors() {
        assert!(read(0x11, 0x11, &[0; 12]).await.is_err(), "version 1");
        assert!(read(0x21, 0x11, &[0; REST_MAX + 1]).await.is_err(), "too long");
        assert!(client(&mut br#"{"jsonrpc":"2.0","id":1}"#.as_slice()).await.is_err());
    }
}
