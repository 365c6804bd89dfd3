//! Runs the processes that produce the load, and adds up what they report.

use std::process::{ExitCode, Stdio};
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::process::{Child, ChildStdin, Command};
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::mpsc;
use tokio::time::Instant;

use crate::args::{HoldArgs, LoadArgs, RampArgs, RunArgs};
use crate::plan::{Phase, Plan, Tick};
use crate::process::{Used, kernel_memory_kb, used};
use crate::progress::Progress;
use crate::report::{self, Report};

/// Exit code if the load could not be produced.
pub(crate) const FAILED: u8 = 3;
/// Connections of one process.
const PER_PROCESS: u32 = 18_000;
/// Open files of a process beside its connections.
const OTHER_FILES: u64 = 64;
/// Seconds in which all clients of a run must be let in.
const PATIENCE_S: u64 = 30;
/// New connections per second of `ramp`.
const RAMP_RATE: u32 = 1_000;

/// Resources at one moment.
pub(crate) struct Sample {
    /// Connections that are open.
    pub(crate) open: u64,
    pub(crate) servers: Used,
    /// CPU time of this program.
    pub(crate) own_cpu_s: f64,
    pub(crate) kernel_kb: u64,
}

/// Processes of this run. They end with it, because their input does.
struct Workers {
    children: Vec<Child>,
    orders: Vec<ChildStdin>,
    ticks: mpsc::Receiver<(usize, Tick)>,
}

pub(crate) async fn run(args: &RunArgs) -> Result<ExitCode> {
    let mut plan = plan(&args.load)?;
    plan.duration_s = args.duration;
    plan.interval_s = (!args.closed).then(|| f64::from(args.load.connections) / f64::from(args.rate));
    produce(&args.load, plan, Refusals::End).await
}

pub(crate) async fn hold(args: &HoldArgs) -> Result<ExitCode> {
    let mut plan = plan(&args.load)?;
    plan.duration_s = args.duration;
    plan.interval_s = Some(args.interval.into());
    plan.reconnects = args.reconnect;
    produce(&args.load, plan, Refusals::End).await
}

pub(crate) async fn ramp(args: &RampArgs) -> Result<ExitCode> {
    let mut plan = plan(&args.load)?;
    plan.connects_per_s = plan.connects_per_s.or(Some(RAMP_RATE.into()));
    plan.patience_s = 0;
    produce(&args.load, plan, if args.all { Refusals::Count } else { Refusals::Stop }).await
}

/// Effect of a client that is refused while connections are opened.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Refusals {
    /// The load cannot be produced.
    End,
    /// It is the result.
    Stop,
    /// It is one of many.
    Count,
}

fn plan(args: &LoadArgs) -> Result<Plan> {
    let remote = args.targets.iter().find(|target| !target.address.ip().is_loopback());
    if let Some(target) = remote.filter(|_| !args.allow_remote) {
        bail!("{} is another machine; if you may load it, add --allow-remote", target.host);
    }
    let weights = if args.weights.is_empty() { vec![1; args.targets.len()] } else { args.weights.clone() };
    ensure!(weights.len() == args.targets.len(), "--weights needs one number for each server");
    Ok(Plan {
        workload: args.workload()?,
        targets: args.targets.clone(),
        weights,
        numbers: (0, 0),
        connections: args.connections,
        connects_per_s: args.connect_rate.map(f64::from),
        interval_s: None,
        duration_s: 0,
        patience_s: PATIENCE_S,
        reconnects: false,
    })
}

async fn produce(args: &LoadArgs, plan: Plan, refusals: Refusals) -> Result<ExitCode> {
    let sample = |pids: &[u32], open| {
        let (servers, own_cpu_s) = (used(&args.pid)?, used(pids)?.cpu_s);
        anyhow::Ok(Sample { open, servers, own_cpu_s, kernel_kb: kernel_memory_kb() })
    };
    // One before the connections, one behind those of each transport, and the last at the end.
    let mut samples = vec![sample(&[], 0)?];
    let transports = plan.transports().len();
    let mut workers = Workers::start(&plan).await?;
    let pids: Vec<u32> = workers.children.iter().filter_map(Child::id).collect();
    let (mut interrupt, mut terminate) = (signal(SignalKind::interrupt())?, signal(SignalKind::terminate())?);
    let mut progress = Progress::new(workers.children.len(), args.connections);
    workers.go_on().await?;
    let (opening, mut begun) = (Instant::now(), None);
    while progress.phase() < Phase::Over {
        tokio::select! {
            tick = workers.ticks.recv() => {
                let (worker, tick) = tick.context("a process of this program ended too soon")?;
                progress.take(worker, &tick)?;
            }
            _ = interrupt.recv() => workers.stop(),
            _ = terminate.recv() => workers.stop(),
        }
        if begun.is_some() {
            continue;
        }
        if refusals == Refusals::Stop && !progress.counts.refused.is_empty() {
            workers.stop();
        }
        if let Some(cause) = progress.counts.given_up.keys().next().filter(|_| refusals == Refusals::End) {
            let (open, wanted) = (progress.open(), args.connections);
            bail!("{open} of {wanted} clients are connected, and one gave up: {cause}");
        }
        if progress.phase() >= Phase::Ready(samples.len()) {
            samples.push(sample(&pids, progress.open())?);
            if samples.len() > transports {
                begun = Some((opening.elapsed(), Instant::now()));
            }
            workers.go_on().await?;
        }
    }
    let (connected, start) = begun.unwrap_or((opening.elapsed(), Instant::now()));
    let took = start.elapsed().min(Duration::from_secs(plan.duration_s));
    progress.clear()?;
    samples.push(sample(&pids, progress.open())?);
    let report = Report::new(args, &plan, &progress, (connected, took), &samples);
    report::print(&match (args.json, args.csv) {
        (true, _) => report.to_json(),
        (_, true) => report.to_csv(),
        _ => report.to_text(),
    })?;
    let failed = report.failed(&args.expect);
    for expectation in &failed {
        report::print_error(&format!("not met: {expectation}\n"))?;
    }
    Ok(if failed.is_empty() { ExitCode::SUCCESS } else { ExitCode::from(1) })
}

impl Workers {
    async fn start(plan: &Plan) -> Result<Workers> {
        let per_process = connections_per_process()?;
        let (sender, ticks) = mpsc::channel(16);
        let mut workers = Workers { children: Vec::new(), orders: Vec::new(), ticks };
        let count = plan.connections.div_ceil(per_process);
        for worker in 0..count {
            // Each has its part of all numbers, so that all are equally large.
            let numbers = [worker, worker + 1].map(|at| u64::from(at) * u64::from(plan.connections));
            let numbers = numbers.map(|number| u32::try_from(number / u64::from(count)).unwrap_or(u32::MAX));
            let plan = Plan { numbers: (numbers[0], numbers[1]), ..plan.clone() };
            let mut child = Command::new(std::env::current_exe()?)
                .arg("worker")
                .stdin(Stdio::piped())
                .stdout(Stdio::piped())
                // Ctrl-C ends this process, which then prints what there is.
                .process_group(0)
                .kill_on_drop(true)
                .spawn()?;
            let (mut orders, reports) = child.stdin.take().zip(child.stdout.take()).context("no pipes")?;
            orders.write_all(format!("{}\n", serde_json::to_string(&plan)?).as_bytes()).await?;
            let (sender, mut reports) = (sender.clone(), BufReader::new(reports).lines());
            tokio::spawn(async move {
                while let Ok(Some(line)) = reports.next_line().await {
                    let Ok(tick) = serde_json::from_str(&line) else { return };
                    if sender.send((worker as usize, tick)).await.is_err() {
                        return;
                    }
                }
            });
            workers.children.push(child);
            workers.orders.push(orders);
        }
        Ok(workers)
    }

    /// Lets all begin with their next phase.
    async fn go_on(&mut self) -> Result<()> {
        for orders in &mut self.orders {
            orders.write_all(b"go on\n").await?;
        }
        Ok(())
    }

    /// Lets all end and report what they have.
    fn stop(&mut self) {
        self.orders.clear();
    }
}

/// Raises the limit of open files as far as it goes.
fn connections_per_process() -> Result<u32> {
    let maximum = getrlimit(Resource::Nofile).maximum;
    setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum }).context("the limit of open files")?;
    let files = maximum.unwrap_or(u64::MAX).saturating_sub(OTHER_FILES).max(1);
    Ok(u32::try_from(files).unwrap_or(u32::MAX).min(PER_PROCESS))
}
