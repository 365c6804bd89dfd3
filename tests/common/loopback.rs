//! Ports that a test can close and open again. On 127.0.0.1 another test may take a port in between.

use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::time::Duration;

/// Attempts to bind, 10 ms apart.
const ATTEMPTS_MAX: u32 = 6_000;

/// Listens at an address of the loopback network that only this thread uses. Port 0 takes any.
#[allow(clippy::disallowed_methods, reason = "nothing tells when a port is free")]
pub fn listen(port: u16) -> TcpListener {
    // Linux has thread ids of at most 22 bits.
    let thread = rustix::thread::gettid().as_raw_nonzero().get().unsigned_abs();
    let address = SocketAddr::from((Ipv4Addr::from(0x7f40_0000 | thread), port));
    for _ in 0..ATTEMPTS_MAX {
        // A child process that another test is starting holds a copy of each socket until its `exec`.
        match TcpListener::bind(address) {
            Err(error) if error.kind() == std::io::ErrorKind::AddrInUse => {
                std::thread::sleep(Duration::from_millis(10));
            }
            bound => return bound.unwrap(),
        }
    }
    panic!("{address} stays in use");
}
