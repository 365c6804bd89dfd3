//! Accepts connections, as many as the gate admits; a [`Protocol`] serves them.
//!
//! If the gate refuses a client, an idle connection may be evicted. Otherwise the client gets an
//! error. Without free file descriptors the loop waits instead of spinning. During the drain no client is
//! admitted, running requests may finish in time, the rest is closed, and clients are refused until the port
//! closes.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use futures_util::FutureExt;
use pin_project_lite::pin_project;
use rustix::net::sockopt;
use tokio::net::{TcpListener, TcpSocket, TcpStream, UnixListener};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};
use tokio_util::task::TaskTracker;

use super::Ending;
use super::activity::{Activity, CloseReason};
use super::admitted::Admitted;
use super::open_connections::{Listed, OpenConnections};
use super::stream::Stream;
use crate::admission::{AcceptRate, ClientCounts, Counted, CurrentRates, Gate, Slot, TurnedAway};
use crate::auth::ClientKey;
use crate::config::ServiceConfig;
use crate::mcp::refusal::Refusal;
use crate::monitor::{OpenConnection, Recorder};
use crate::util::clock;

/// Connections that the kernel holds for us to accept.
const BACKLOG: u32 = 2048;
/// Silence after which the kernel asks whether a client is still there.
const KEEPALIVE_TIME: Duration = Duration::from_secs(60);
/// Backoff after `accept` failed for lack of file descriptors or memory.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(100);
/// New clients that may wait at the same time until another connection has closed; more are refused.
const WAITING_MAX: usize = 64;
/// The longest wait of one.
const EVICTION_TIME: Duration = Duration::from_millis(50);
/// Connections of a blocked address that are read at the same time, for responses that calls wait for.
const BLOCKED_MAX: u32 = 16;
/// The longest time between two looks for connections that are to be closed, in milliseconds.
const LOOK_MS: u64 = 1_000;
/// A draining node closes its connections in groups. Number of groups per second.
const TICKS_PER_S: u32 = 100;
/// Time for the last refused clients to be told once the port is closed, if the drain has no more.
const CLOSE_TIME: Duration = Duration::from_millis(100);

/// A connection's part in the count of its address, if that has a limit. It is boxed, so that the task of a
/// connection grows by one pointer.
type OfAddress = Option<Box<Counted>>;

/// A protocol that the connections of a listener speak.
pub trait Protocol: Send + Sync + 'static {
    /// Its name in the metrics of connections.
    const NAME: &str;

    /// Serves an admitted connection until it ends, or until it [leaves](Activity::leaves). If it must
    /// close at once, the future is dropped.
    fn serve(
        self: Arc<Self>,
        stream: Stream,
        remote: SocketAddr,
        connection: Admitted,
    ) -> impl Future<Output = ()> + Send;

    /// Tells a client why it is not admitted, unless it is blocked, and closes the connection soon.
    fn refuse(
        self: Arc<Self>,
        stream: Stream,
        remote: SocketAddr,
        refusal: Refusal,
    ) -> impl Future<Output = ()> + Send;
}

/// Source of connections.
pub enum Listener {
    /// A port.
    Tcp(TcpListener),
    /// A file, for the user of this process and for root. Its clients have the address 127.0.0.1 and port 0.
    Unix(UnixListener),
}

impl Listener {
    async fn accept(&self) -> io::Result<(Stream, SocketAddr)> {
        match self {
            Listener::Tcp(listener) => {
                let (stream, remote) = listener.accept().await?;
                // Without it each response may wait 40 ms. It can only fail on a socket that is closed
                // already.
                let _ = stream.set_nodelay(true);
                Ok((Stream::Tcp(stream), remote))
            }
            Listener::Unix(listener) => loop {
                let (stream, _) = listener.accept().await?;
                // Others can only come before the mode of the file is set.
                let user = stream.peer_cred().map(|remote| remote.uid());
                if user.is_ok_and(|user| user == 0 || user == rustix::process::geteuid().as_raw()) {
                    return Ok((Stream::Unix(stream), ([127, 0, 0, 1], 0).into()));
                }
            },
        }
    }

    /// Closes it, and returns the connections that have arrived by then: the kernel would reset them.
    fn close(self) -> Vec<(Stream, SocketAddr)> {
        let Listener::Tcp(listener) = self else {
            let waiting = std::iter::from_fn(|| self.accept().now_or_never()?.ok());
            return waiting.take(BACKLOG as usize).collect();
        };
        // The runtime learns of connections only now and then, so the kernel is asked.
        let Ok(listener) = listener.into_std() else { return Vec::new() };
        let waiting: Vec<_> = std::iter::from_fn(|| listener.accept().ok()).take(BACKLOG as usize).collect();
        drop(listener);
        let register = |(stream, remote): (std::net::TcpStream, _)| {
            stream.set_nonblocking(true).and_then(|()| stream.set_nodelay(true)).ok()?;
            Some((Stream::Tcp(TcpStream::from_std(stream).ok()?), remote))
        };
        waiting.into_iter().filter_map(register).collect()
    }
}

/// Rules for the connections of a listener.
pub struct ListenerOptions {
    /// Admits its connections.
    pub gate: Gate,
    /// Counts them.
    pub recorder: Arc<Recorder>,
    /// Limits of single addresses, if they are on.
    pub rates: CurrentRates,
    /// Connections that may be told of their refusal at the same time; more are closed without a word.
    pub refused_max: usize,
    /// When it ends.
    pub ending: Ending,
}

/// Binds `address` for the current runtime, with a long queue. Port 0 takes any.
///
/// Its connections get `buffer_bytes` as send buffer and as receive buffer; 0 leaves both to the kernel.
///
/// # Errors
/// The system's own, for instance that the address is in use.
pub fn bind(address: SocketAddr, backlog: u32, buffer_bytes: u32) -> io::Result<TcpListener> {
    let socket = if address.is_ipv4() { TcpSocket::new_v4()? } else { TcpSocket::new_v6()? };
    socket.set_reuseaddr(true)?;
    // Its connections inherit this: a client that has vanished is noticed within two minutes.
    sockopt::set_socket_keepalive(&socket, true)?;
    sockopt::set_tcp_keepidle(&socket, KEEPALIVE_TIME)?;
    sockopt::set_tcp_keepintvl(&socket, KEEPALIVE_TIME / 4)?;
    sockopt::set_tcp_keepcnt(&socket, 4)?;
    // Inherited too. It must be set before `listen`, because the handshake fixes the TCP window scale.
    if buffer_bytes > 0 {
        socket.set_send_buffer_size(buffer_bytes)?;
        socket.set_recv_buffer_size(buffer_bytes)?;
    }
    socket.bind(address)?;
    socket.listen(backlog)
}

/// Lets `protocol` serve the clients that the gate admits, until the listener is drained and closed, see
/// [`Ending`].
pub async fn serve<P: Protocol>(
    listener: Listener,
    protocol: Arc<P>,
    config: &ServiceConfig,
    options: ListenerOptions,
) {
    let clients = Clients::new(config, options);
    clients.serve(clients.accept(listener, protocol)).await;
}

/// The client closed the connection before it was accepted: the next one may be fine.
fn is_of_one_client(error: &io::Error) -> bool {
    use io::ErrorKind::{ConnectionAborted, ConnectionRefused, ConnectionReset, Interrupted};
    matches!(error.kind(), ConnectionAborted | ConnectionRefused | ConnectionReset | Interrupted)
}

/// The connections of all listeners that share a limit.
pub struct Clients {
    options: ListenerOptions,
    pace: AcceptRate,
    /// Time for running requests during the drain.
    drain_time: Duration,
    close_per_second: u32,
    clients: TaskTracker,
    /// Connections of refused clients, which get an error.
    refused: TaskTracker,
    /// Those of each address that has limits: one address gets half.
    refused_by_address: ClientCounts,
    open: Arc<OpenConnections>,
    /// Open connections of each address that has a limit.
    by_address: ClientCounts,
    /// Idle time after which a connection closes, in milliseconds.
    idle_timeout_ms: u64,
    /// Idle time after which a connection may be evicted, in milliseconds.
    evict_idle_ms: u64,
    /// New clients that wait until another connection has closed.
    waiting: Arc<Semaphore>,
}

impl Clients {
    /// None yet.
    #[must_use]
    pub fn new(config: &ServiceConfig, options: ListenerOptions) -> Arc<Clients> {
        let connections = &config.connections;
        Arc::new(Clients {
            pace: AcceptRate::new(connections.accept_per_second),
            drain_time: Duration::from_millis(config.drain.timeout_ms),
            close_per_second: config.drain.close_per_second,
            clients: TaskTracker::new(),
            refused: TaskTracker::new(),
            refused_by_address: ClientCounts::default(),
            open: Arc::default(),
            by_address: ClientCounts::default(),
            idle_timeout_ms: connections.idle_timeout_s * 1000,
            evict_idle_ms: connections.evict_idle_ms,
            waiting: Arc::new(Semaphore::new(WAITING_MAX)),
            options,
        })
    }

    /// Serves until the end, while `accepting` runs: [`Clients::accept`] for each listener.
    pub async fn serve(&self, accepting: impl Future<Output = ()>) {
        let ending = async {
            tokio::select! {
                () = self.drain() => {}
                () = self.close_ended() => {}
            }
        };
        tokio::join!(accepting, ending);
        self.refused.close();
        // Requests that a stopping node forwards are among them.
        let _ = tokio::time::timeout(CLOSE_TIME.max(self.drain_time), self.refused.wait()).await;
    }

    /// Closes connections that are idle, and those whose share has ended. Never returns.
    async fn close_ended(&self) {
        let look_ms = (self.idle_timeout_ms / 10).min(LOOK_MS);
        loop {
            // If this turn ends while the connections are checked, the next round follows at once.
            let turn = self.options.gate.turn();
            let now_ms = clock::monotonic_ms();
            let next_ms = self.open.close_ended(now_ms, self.idle_timeout_ms).unwrap_or(u64::MAX);
            let delay = Duration::from_millis(next_ms.saturating_sub(now_ms).min(look_ms));
            let _ = tokio::time::timeout(delay, turn.ended()).await;
        }
    }

    /// Accepts connections until the port is to close, including those that have arrived by then.
    pub async fn accept<P: Protocol>(self: &Arc<Self>, listener: Listener, protocol: Arc<P>) {
        let mut failures = 0_u64;
        loop {
            let accepted = tokio::select! {
                accepted = listener.accept() => accepted,
                () = self.options.ending.close.cancelled() => break,
            };
            match accepted {
                Ok((stream, remote)) => {
                    self.admit(&protocol, stream, remote);
                    if let Some(delay) = self.pace.delay() {
                        tokio::time::sleep(delay).await;
                    }
                }
                Err(error) if is_of_one_client(&error) => {}
                Err(error) => {
                    failures += 1;
                    // It may go on for hours, ten times a second.
                    if failures.is_power_of_two() {
                        tracing::warn!(%error, failures, "cannot accept connections for now");
                    }
                    tokio::time::sleep(ACCEPT_BACKOFF).await;
                }
            }
        }
        for (stream, remote) in listener.close() {
            self.admit(&protocol, stream, remote);
        }
    }

    /// Waits for the drain, then until all requests have ended or their time is over.
    async fn drain(&self) {
        self.options.ending.drain.cancelled().await;
        self.clients.close();
        let leaving = async {
            let all = self.open.all();
            // Other nodes can take only so many, but half of the time must be enough.
            let least = all.len() as u128 * 2_000 / self.drain_time.as_millis().max(1);
            let per_second = least.max(self.close_per_second.into());
            let at_once = usize::try_from(per_second / u128::from(TICKS_PER_S)).unwrap_or(usize::MAX);
            for part in all.chunks(at_once.max(1)) {
                part.iter().for_each(|activity| activity.close(CloseReason::Drain));
                tokio::time::sleep(Duration::from_secs(1) / TICKS_PER_S).await;
            }
            self.clients.wait().await;
        };
        if tokio::time::timeout(self.drain_time, leaving).await.is_err() {
            self.open.all().iter().for_each(|activity| activity.cut());
            self.clients.wait().await;
        }
        self.options.ending.drained.cancel();
    }

    fn begin<P: Protocol>(
        &self,
        protocol: &Arc<P>,
        stream: Stream,
        remote: SocketAddr,
        slot: Slot,
        of_address: OfAddress,
    ) {
        let counted = self.options.recorder.connection_opened(P::NAME);
        let activity = Arc::new(Activity::at(clock::monotonic_ms()));
        let (slot, arrival) = (Arc::new(slot), self.options.ending.state.arrival());
        let connection = Admitted { slot, activity, arrival };
        let entry = self.open.enter(&connection);
        if self.options.ending.drain.is_cancelled() {
            connection.activity.close(CloseReason::Drain);
        }
        let serving = protocol.clone().serve(stream, remote, connection.clone());
        self.clients.spawn(Served { serving, _counted: counted, _of_address: of_address, entry });
    }

    fn admit<P: Protocol>(self: &Arc<Self>, protocol: &Arc<P>, stream: Stream, remote: SocketAddr) {
        let of_address = match self.admit_address(remote.ip()) {
            Ok(of_address) => of_address,
            Err(refusal) => return self.refuse(protocol, stream, remote, refusal),
        };
        let refusal = match self.take_slot() {
            Ok(slot) => return self.begin(protocol, stream, remote, slot, of_address),
            Err(refusal) => refusal,
        };
        match self.evict_idle(refusal) {
            Some(freed) => {
                let (clients, protocol) = (self.clone(), protocol.clone());
                self.clients.spawn(async move {
                    clients.admit_after(freed, &protocol, stream, remote, of_address).await
                });
            }
            None => self.refuse(protocol, stream, remote, refusal),
        }
    }

    /// Applies the limits of one address to its new connection.
    fn admit_address(&self, address: IpAddr) -> Result<OfAddress, Refusal> {
        let Some(rates) = self.options.rates.get() else { return Ok(None) };
        rates.connect(address).map_err(|turned_away| match turned_away {
            TurnedAway::Blocked => Refusal::Blocked,
            TurnedAway::TooFast => Refusal::ConnectingTooFast,
        })?;
        let Some((client, max)) = rates.open_max(address) else { return Ok(None) };
        let counted = self.by_address.take(client, max).ok_or(Refusal::AddressConnectionsFull)?;
        Ok(Some(Box::new(counted)))
    }

    fn take_slot(&self) -> Result<Slot, Refusal> {
        if self.options.ending.drain.is_cancelled() {
            Err(Refusal::Stopping)
        } else {
            self.options.gate.admit()
        }
    }

    /// Asks an idle connection to close, if a new client would get its slot.
    fn evict_idle(&self, refusal: Refusal) -> Option<FreedSlot> {
        let is_used_up = matches!(refusal, Refusal::LimitReached | Refusal::ConnectionsFull);
        if !is_used_up || !self.options.gate.replaces() {
            return None;
        }
        let turn = self.waiting.clone().try_acquire_owned().ok()?;
        let closed = self.open.evict_one(clock::monotonic_ms(), self.evict_idle_ms)?;
        Some(FreedSlot { closed, _turn: turn })
    }

    /// Admits a new client once the other connection is closed.
    async fn admit_after<P: Protocol>(
        &self,
        freed: FreedSlot,
        protocol: &Arc<P>,
        stream: Stream,
        remote: SocketAddr,
        of_address: OfAddress,
    ) {
        let _ = tokio::time::timeout(EVICTION_TIME, freed.closed).await;
        match self.take_slot() {
            Ok(slot) => self.begin(protocol, stream, remote, slot, of_address),
            Err(refusal) => self.refuse(protocol, stream, remote, refusal),
        }
    }

    fn refuse<P: Protocol>(&self, protocol: &Arc<P>, stream: Stream, remote: SocketAddr, refusal: Refusal) {
        self.options.gate.count_refused(refusal);
        let is_blocked = refusal == Refusal::Blocked;
        let max = if is_blocked {
            BLOCKED_MAX
        } else {
            u32::try_from(self.options.refused_max / 2).unwrap_or(u32::MAX)
        };
        let limited = self.options.rates.get().and_then(|rates| rates.limited_block(remote.ip()));
        let counted = limited.map(|block| self.refused_by_address.take(ClientKey::Address(block), max));
        if self.refused.len() < self.options.refused_max && !matches!(counted, Some(None)) {
            self.refused.spawn(protocol.clone().refuse(stream, remote, refusal).map(|()| drop(counted)));
        }
    }
}

pin_project! {
    /// Task of a connection. The socket is closed before its slot is free, and only then another client is
    /// admitted: the fields are dropped in this order.
    struct Served<F> {
        #[pin]
        serving: F,
        _counted: OpenConnection,
        _of_address: OfAddress,
        entry: Listed,
    }
}

impl<F: Future<Output = ()>> Future for Served<F> {
    type Output = ();

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        let served = self.project();
        // After the end of its slot nothing is served.
        let is_cut = served.entry.activity.has(CloseReason::Cut, cx);
        if is_cut { Poll::Ready(()) } else { served.serving.poll(cx) }
    }
}

/// A slot that will be free soon.
struct FreedSlot {
    closed: oneshot::Receiver<()>,
    _turn: OwnedSemaphorePermit,
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpStream;

    use super::*;

    /// Send and receive buffer of a connection that a port with `buffer_bytes` has accepted.
    async fn accepted_buffers(buffer_bytes: u32) -> [usize; 2] {
        let port = bind(([127, 0, 0, 1], 0).into(), 1, buffer_bytes).unwrap();
        let _client = TcpStream::connect(port.local_addr().unwrap()).await.unwrap();
        let (stream, _) = Listener::Tcp(port).accept().await.unwrap();
        let Stream::Tcp(stream) = stream else { panic!("not TCP") };
        assert!(sockopt::socket_keepalive(&stream).unwrap() && stream.nodelay().unwrap());
        [sockopt::socket_send_buffer_size(&stream), sockopt::socket_recv_buffer_size(&stream)]
            .map(Result::unwrap)
    }

    #[tokio::test]
    async fn a_connection_inherits_the_buffer_size_of_its_port() {
        // Linux reports twice the size, see socket(7).
        assert_eq!(accepted_buffers(50_000).await, [100_000; 2]);
    }

    #[tokio::test]
    async fn a_buffer_size_of_0_is_not_passed_to_the_kernel_as_its_minimum() {
        let (default, least) = (accepted_buffers(0).await, accepted_buffers(1).await);
        assert!(default[0] > least[0] && default[1] > least[1], "{default:?}, {least:?}");
    }
}
