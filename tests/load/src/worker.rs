//! One process of a run: its connections, each with one request at a time.

use std::os::fd::AsFd as _;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow, bail};
use hdrhistogram::Histogram;
use parking_lot::Mutex;
use tokio::io::{AsyncBufReadExt as _, BufReader};
use tokio::net::unix::pipe;
use tokio::sync::{Semaphore, mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::{Instant, interval, sleep, sleep_until, timeout};

use crate::client::Client;
use crate::plan::{Phase, Plan, Tick, histogram};
use crate::report;
use crate::script::{Outcome, Refusal, Script};
use crate::target::Transport;

/// Connections that are opened at the same time.
const OPENING: usize = 256;
/// Time for a server to let a client in.
const OPENING_TIME: Duration = Duration::from_secs(30);
/// Time after the last request for its response.
const PATIENCE: Duration = Duration::from_secs(10);
/// Backoff before a client that was lost or refused connects again.
const BACKOFF: Duration = Duration::from_millis(200);
/// The longest one, after several refusals.
const BACKOFF_MAX: Duration = Duration::from_secs(2);
/// A request that leaves so late although its connection was free is late by the error of this program.
const LATE: Duration = Duration::from_millis(20);

/// Events of one process that are not reported yet.
#[derive(Default)]
struct Tally {
    tick: Tick,
    latency: Option<Histogram<u64>>,
}

struct Worker {
    plan: Plan,
    script: Arc<Script>,
    tally: Mutex<Tally>,
    opening: Semaphore,
    /// Since when requests are sent.
    start: watch::Sender<Option<Instant>>,
}

/// Reads a plan from standard input. With each further line it opens the connections by the next transport,
/// and with the last one it begins to send. It stops early when the input ends. Prints a [`Tick`] each
/// second, and at the end of each phase.
pub(crate) async fn work() -> Result<()> {
    let input = std::io::stdin().as_fd().try_clone_to_owned()?;
    let mut orders = BufReader::new(pipe::Receiver::from_owned_fd(input)?).lines();
    let plan: Plan = serde_json::from_str(&orders.next_line().await?.context("a plan is missing")?)?;
    let worker = Arc::new(Worker {
        script: Arc::new(Script::new(plan.workload.clone(), plan.targets.clone())),
        plan,
        tally: Mutex::default(),
        opening: Semaphore::new(OPENING),
        start: watch::Sender::new(None),
    });
    let (mut transports, mut ready) = (worker.plan.transports().into_iter(), 0);
    let (mut clients, mut held) = (JoinSet::new(), Vec::new());
    let (mut phase, mut seconds) = (Phase::Opening, interval(Duration::from_secs(1)));
    let (mut is_stopped, mut settled) = (false, None::<mpsc::Receiver<()>>);
    loop {
        tokio::select! {
            biased;
            order = orders.next_line(), if !is_stopped => match order? {
                Some(_) => match transports.next() {
                    Some(transport) => settled = Some(worker.open_all(transport, &mut clients)),
                    None => {
                        worker.start.send_replace(Some(Instant::now()));
                        seconds.reset();
                        phase = Phase::Second(0);
                    }
                },
                None => {
                    is_stopped = true;
                    clients.abort_all();
                    phase = phase.max(Phase::Second(0));
                }
            },
            _ = async { settled.as_mut()?.recv().await }, if settled.is_some() => {
                (ready, settled) = (ready + 1, None);
                phase = phase.max(Phase::Ready(ready));
                worker.report(phase)?;
            }
            _ = seconds.tick() => {
                worker.report(phase)?;
                if let Phase::Second(number) = &mut phase {
                    *number += 1;
                }
            }
            client = clients.join_next(), if phase >= Phase::Second(0) => match client {
                Some(client) => held.push(client),
                None => break,
            },
        }
    }
    worker.report(phase)?;
    worker.report(Phase::Over)?;
    // The connections stay open while the last metrics of the server are read.
    while !is_stopped && orders.next_line().await?.is_some() {}
    Ok(())
}

impl Worker {
    /// Prints what has happened since the last report.
    fn report(&self, phase: Phase) -> Result<()> {
        let mut tally = self.tally.lock();
        let open = tally.tick.open;
        let mut tick = std::mem::replace(&mut tally.tick, Tick { open, ..Tick::default() });
        if let Some(latency) = &mut tally.latency {
            let counted = latency.iter_recorded().map(|one| (one.value_iterated_to(), one.count_at_value()));
            tick.latency = counted.collect();
            latency.reset();
        }
        drop(tally);
        tick.phase = phase;
        report::print(&format!("{}\n", serde_json::to_string(&tick)?))
    }

    /// Starts the clients of one transport. The channel closes once all were let in or refused.
    fn open_all(
        self: &Arc<Self>,
        transport: Transport,
        clients: &mut JoinSet<Option<Client>>,
    ) -> mpsc::Receiver<()> {
        let (plan, (settling, settled)) = (&self.plan, mpsc::channel(1));
        let part = f64::from(plan.numbers.1 - plan.numbers.0) / f64::from(plan.connections);
        let backoff = plan.connects_per_s.map_or(0.0, |per_s| 1.0 / per_s / part);
        let (mut at, backoff) = (Instant::now(), Duration::from_secs_f64(backoff));
        for number in plan.numbers.0..plan.numbers.1 {
            if plan.targets[plan.target(number)].transport == transport {
                clients.spawn(self.clone().live(number, at, settling.clone()));
                at += backoff;
            }
        }
        settled
    }

    /// One client, from its first connection at `at` to the end. `settling` is dropped once it was let in or
    /// refused.
    async fn live(self: Arc<Self>, number: u32, at: Instant, settling: mpsc::Sender<()>) -> Option<Client> {
        sleep_until(at).await;
        let (mut target, first) = (self.plan.target(number), Instant::now());
        let mut client = loop {
            match self.open(number, target).await {
                Ok(client) => break Some(client),
                Err(error)
                    if error.downcast_ref().is_some_and(Refusal::is_for_now)
                        && first.elapsed().as_secs() < self.plan.patience_s =>
                {
                    sleep(BACKOFF).await;
                }
                Err(error) => {
                    *self.tally.lock().tick.counts.given_up.entry(format!("{error:#}")).or_default() += 1;
                    break None;
                }
            }
        };
        drop(settling);
        let (mut due, mut backoff) = (None, BACKOFF);
        loop {
            let Some(open) = &mut client else {
                let start = *self.start.borrow();
                let is_over = start.is_some_and(|start| start.elapsed().as_secs() >= self.plan.duration_s);
                if !self.plan.reconnects || is_over {
                    return None;
                }
                sleep(backoff).await;
                backoff = (2 * backoff).min(BACKOFF_MAX);
                target = self.next_target(target);
                client = self.open(number, target).await.ok();
                continue;
            };
            let Err(error) = self.converse(open, number, &mut due).await else { return client };
            (client, backoff) = (None, BACKOFF);
            let mut tally = self.tally.lock();
            tally.tick.open -= 1;
            *tally.tick.counts.lost.entry(format!("{error:#}")).or_default() += 1;
        }
    }

    /// Opens a connection, and counts it.
    async fn open(&self, number: u32, target: usize) -> Result<Client> {
        let _turn = self.opening.acquire().await;
        let opened = timeout(OPENING_TIME, Client::open(self.script.clone(), target, number)).await;
        let opened = opened.unwrap_or_else(|_| Err(anyhow!("no response")));
        let mut tally = self.tally.lock();
        match &opened {
            Ok(_) => {
                tally.tick.open += 1;
                tally.tick.counts.opened += 1;
            }
            Err(error) => *tally.tick.counts.refused.entry(format!("{error:#}")).or_default() += 1,
        }
        opened
    }

    /// The next server with the same transport.
    fn next_target(&self, target: usize) -> usize {
        let all = &self.plan.targets;
        let others = (1..=all.len()).map(|step| (target + step) % all.len());
        others.into_iter().find(|other| all[*other].transport == all[target].transport).unwrap_or(target)
    }

    /// Waits for the start, then sends requests until the end. `due` is the time of the next one, also over
    /// several connections.
    async fn converse(&self, client: &mut Client, number: u32, due: &mut Option<Instant>) -> Result<()> {
        let mut starts = self.start.subscribe();
        let start = tokio::select! {
            biased;
            start = starts.wait_for(Option::is_some) => *start?,
            error = client.idle() => return Err(error),
        };
        let start = start.context("no start")?;
        let end = start + Duration::from_secs(self.plan.duration_s);
        let interval = self.plan.interval_s.map(Duration::from_secs_f64);
        // The first requests are spread over one interval.
        let place = f64::from(number) / f64::from(self.plan.connections);
        let mut next = due.unwrap_or(start + interval.unwrap_or_default().mul_f64(place));
        let mut free = Instant::now();
        // One timer for all requests.
        let mut patience = pin!(sleep_until(end + PATIENCE));
        loop {
            *due = Some(next);
            // A timer waits a moment even for what is due.
            if next.min(end) > Instant::now() {
                tokio::select! {
                    biased;
                    () = sleep_until(next.min(end)) => {}
                    error = client.idle() => return Err(error),
                }
            }
            if next >= end {
                return Ok(());
            }
            let sent = Instant::now();
            let is_late = interval.is_some() && sent - next.max(free) > LATE;
            // A timer may be 2 ms late, which is not the server's error; a late response before is.
            let from = if free > next { next } else { sent };
            let outcome = tokio::select! {
                biased;
                response = client.send_request() => response?,
                () = &mut patience => bail!("no response"),
            };
            free = Instant::now();
            let mut tally = self.tally.lock();
            tally.tick.counts.late += u64::from(is_late);
            match outcome {
                Outcome::Right => {
                    let took = u64::try_from((free - from).as_micros()).unwrap_or(u64::MAX);
                    tally.latency.get_or_insert_with(histogram).record(took)?;
                }
                Outcome::Wrong => {
                    *tally.tick.counts.errors.entry("wrong response".to_owned()).or_default() += 1
                }
                Outcome::Refused(code) => *tally.tick.counts.errors.entry(code).or_default() += 1,
            }
            next = interval.map_or(free, |interval| next + interval);
        }
    }
}
