//! The cost of the gate, beside that of the accept that it follows.

use std::net::{TcpListener, TcpStream};
use std::time::{Duration, Instant};

use erlmcp::admission::Gate;

use crate::measurement::Measurement;

/// Time of one `act`, the best of some rounds.
fn best(times: u32, mut act: impl FnMut()) -> Duration {
    let round = |_| {
        let start = Instant::now();
        (0..times).for_each(|_| act());
        start.elapsed()
    };
    (0..5).map(round).min().unwrap() / times
}

pub(crate) fn admission() -> Vec<Measurement> {
    let gate = Gate::alone(100_000);
    let alone = best(1_000_000, || drop(gate.admit()));
    let two = std::thread::scope(|scope| {
        let both = [0, 1].map(|_| scope.spawn(|| best(1_000_000, || drop(gate.admit()))));
        both.map(|thread| thread.join().unwrap()).into_iter().max().unwrap()
    });
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    let mut clients = Vec::with_capacity(100);
    let mut accepts = Duration::ZERO;
    for _ in 0..100 {
        clients.extend((0..100).map(|_| TcpStream::connect(address).unwrap()));
        let start = Instant::now();
        (0..100).for_each(|_| drop(listener.accept().unwrap()));
        accepts += start.elapsed();
        clients.clear();
    }
    let accept = accepts / 10_000;
    vec![
        Measurement { what: "kernel: accept and close", time: accept, limit: None },
        Measurement { what: "gate: admit and release", time: alone, limit: Some(accept) },
        Measurement { what: "gate: the same by two threads at once", time: two, limit: None },
    ]
}
