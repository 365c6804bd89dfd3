//! The clock of a test's runtime, made independent of the speed of the machine.
//!
//! Tokio's paused clock jumps to the next timer whenever all tasks wait, also when they wait for a socket or
//! a process. This one never jumps. It needs a runtime with one thread, and leaves `erlmcp::util::clock`
//! alone.

use std::cell::Cell;
use std::time::Duration;

/// Longest time that a test waits for anything. Only a test that fails reaches it.
pub const TEST_TIMEOUT: Duration = Duration::from_secs(60);
const TICK: Duration = Duration::from_millis(1);

#[derive(Clone, Copy, PartialEq, Eq)]
enum Mode {
    Real,
    Steady,
    Stopped,
}

thread_local! {
    static MODE: Cell<Mode> = const { Cell::new(Mode::Real) };
}

/// Resets the mode when the runtime ends, because the next test may run on the same thread.
struct Reset;

impl Drop for Reset {
    fn drop(&mut self) {
        MODE.set(Mode::Real);
    }
}

/// From now on time passes in steps of a millisecond: no faster than real time, and with a poll of the
/// sockets after each step. Time in which the test gets no CPU does not count, so it cannot cause a timeout.
#[allow(clippy::disallowed_methods, reason = "the thread that sleeps is no worker")]
pub fn steady() {
    if MODE.get() != Mode::Real {
        return;
    }
    MODE.set(Mode::Steady);
    let reset = Reset;
    let (tick, mut ticks) = tokio::sync::mpsc::channel(1);
    // Tokio's clock does not jump while a blocking task runs.
    tokio::task::spawn_blocking(move || {
        while tick.blocking_send(()).is_ok() {
            std::thread::sleep(TICK);
        }
    });
    tokio::time::pause();
    tokio::spawn(async move {
        let _reset = reset;
        while ticks.recv().await.is_some() {
            if MODE.get() == Mode::Steady {
                tokio::time::advance(TICK).await;
            }
        }
    });
}

/// Runs `work` while no time passes: no timeout can end it, however slow a child process is, and it fails if
/// it waits for any timer. Afterwards the clock is [`steady`].
pub async fn stopped<T>(work: impl Future<Output = T>) -> T {
    steady();
    let before = MODE.replace(Mode::Stopped);
    let (_hold, held) = std::sync::mpsc::sync_channel::<()>(0);
    let overdue = tokio::task::spawn_blocking(move || held.recv_timeout(TEST_TIMEOUT));
    let output = tokio::select! {
        output = work => output,
        _ = overdue => panic!("it waits for a timer, or hangs"),
    };
    MODE.set(before);
    output
}
