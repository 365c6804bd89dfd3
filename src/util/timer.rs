//! Time limits that share the one timer of their connection.
//!
//! A call has six time limits and almost never reaches one. Setting and removing a timer of the runtime takes
//! a lock that all threads share. So a [`Deadline`] only reports its time to the [`shared`] future around it,
//! which keeps one timer for the earliest. Elsewhere a deadline sets a timer of its own.

use std::cell::Cell;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use pin_project_lite::pin_project;
use tokio::time::{Instant, Sleep, sleep_until};

thread_local! {
    /// Set while this thread polls a [`SharedTimer`].
    static POLLED: Cell<Option<TimerPoll>> = const { Cell::new(None) };
}

#[derive(Clone, Copy)]
struct TimerPoll {
    /// Identifies the task's waker. A future with another one, as in `FuturesUnordered`, is not polled again
    /// when the task is woken, so it cannot use the task's timer.
    waker: *const (),
    now: Instant,
    earliest: Option<Instant>,
}

/// Resolves at a certain time.
#[derive(Debug)]
pub struct Deadline {
    at: Instant,
    own: Option<Pin<Box<Sleep>>>,
}

impl Deadline {
    /// Resolves when `time` has passed.
    #[must_use]
    pub fn after(time: Duration) -> Deadline {
        Deadline { at: POLLED.get().map_or_else(Instant::now, |poll| poll.now) + time, own: None }
    }
}

impl Future for Deadline {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        let at = self.at;
        let Some(poll) = POLLED.get().filter(|poll| poll.waker == cx.waker().data()) else {
            return self.own.get_or_insert_with(|| Box::pin(sleep_until(at))).as_mut().poll(cx);
        };
        if at <= poll.now {
            return Poll::Ready(());
        }
        if poll.earliest.is_none_or(|earliest| at < earliest) {
            POLLED.set(Some(TimerPoll { earliest: Some(at), ..poll }));
        }
        Poll::Pending
    }
}

pin_project! {
    /// The future of [`shared`].
    pub struct SharedTimer<F> {
        #[pin]
        future: F,
        timer: Option<Pin<Box<Sleep>>>,
    }
}

/// Runs `future` with one timer for all its deadlines.
pub fn shared<F: Future>(future: F) -> SharedTimer<F> {
    SharedTimer { future, timer: None }
}

/// Restores [`POLLED`], also after a panic.
struct OuterPoll(Option<TimerPoll>);

impl Drop for OuterPoll {
    fn drop(&mut self) {
        POLLED.set(self.0);
    }
}

impl<F: Future> Future for SharedTimer<F> {
    type Output = F::Output;

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<F::Output> {
        let (this, now) = (self.project(), Instant::now());
        let _outer =
            OuterPoll(POLLED.replace(Some(TimerPoll { waker: cx.waker().data(), now, earliest: None })));
        let polled = this.future.poll(cx);
        let Some(earliest) = POLLED.get().and_then(|poll| poll.earliest) else {
            return polled;
        };
        let timer = this.timer.get_or_insert_with(|| Box::pin(sleep_until(earliest)));
        // A timer that is too early stays: it costs one poll, and most deadlines are dropped before.
        if earliest < timer.deadline() || timer.deadline() <= now {
            timer.as_mut().reset(earliest);
        }
        if timer.as_mut().poll(cx).is_ready() {
            cx.waker().wake_by_ref();
        }
        polled
    }
}

#[cfg(test)]
mod tests {
    use futures_util::stream::{FuturesUnordered, StreamExt as _};

    use super::*;

    /// Seconds that a deadline of `seconds` really takes.
    async fn waited(seconds: u64) -> u64 {
        let began = Instant::now();
        Deadline::after(Duration::from_secs(seconds)).await;
        began.elapsed().as_secs()
    }

    /// Runs `test` with a shared timer, and fails if it is not woken.
    async fn run(test: impl Future<Output = ()> + Send + 'static) {
        tokio::time::timeout(Duration::from_secs(100), tokio::spawn(shared(test))).await.unwrap().unwrap();
    }

    #[tokio::test(start_paused = true)]
    async fn deadlines_before_and_after_the_one_that_set_the_timer_are_on_time() {
        run(async {
            let later = async {
                tokio::time::sleep(Duration::from_secs(1)).await;
                (waited(2).await, waited(20).await)
            };
            assert_eq!(tokio::join!(waited(10), later), (10, (2, 20)));
        })
        .await;
    }

    #[tokio::test(start_paused = true)]
    async fn a_deadline_with_another_waker_or_in_another_task_is_on_time() {
        run(async {
            assert_eq!(FuturesUnordered::from_iter([waited(3)]).next().await, Some(3));
            let mut moved = Box::pin(waited(5));
            assert!(futures_util::poll!(&mut moved).is_pending());
            assert_eq!(tokio::spawn(moved).await.unwrap(), 5);
        })
        .await;
    }
}
