//! The agent of a node: decides when to renew, how much to request and how much to return.
//!
//! It turns events into requests and actions. It uses a [`Lease`], which contains the rules that keep
//! the limit. A poor choice here wastes connections or commits, but never breaks the limit. One request is on
//! its way at a time. The agent never waits and reads no clock.

use erlmcp_ledger::{Grant, Reason};

use crate::demand::{Demand, HEADROOM_MAX};
use crate::event::{Action, Event, Outlook, Readiness, Refusal, Request, Settings};
use crate::lease::{Lease, PARTING_MS, Permit, Phase, RequestId};

/// The shortest and the longest time after which a request is given up, in milliseconds; the next one has the
/// next number. A slow disk delays the commit, and only the response to the latest request counts: so the
/// node waits for up to a quarter of its lease.
const RESPONSE_MS: (u64, u64) = (1_000, RESPONSE_MS_MAX);

/// The longest wait for the response to a request, in milliseconds.
pub const RESPONSE_MS_MAX: u64 = 7_500;

/// Backoff before the next request after one that was lost, in milliseconds.
const LOST_MS: u64 = 250;

/// The longest time between two renewals, in milliseconds.
pub const RENEWAL_MS_MAX: u64 = 2_500;

/// The most connections requested at once beyond the current share.
pub const ASK_MAX: u32 = 5_000;

/// The fewest connections requested at once, so that slow growth does not need a request for each connection.
/// Also the smallest headroom if little is free.
const ASK_MIN: u32 = 250;

/// Headroom, as the time in milliseconds for whose new clients slots are kept free: if much is free, and if
/// little is free. Closed connections free slots for new ones, so steady use needs little headroom.
const HEADROOM_MS: (u64, u64) = (2_000, 200);

/// The least headroom where the limit allows it.
const FLOOR_MAX: u32 = 50;

/// A share this many times its headroom is too large, once that has lasted for [`RELEASE_AFTER_MS`].
const RELEASE_FACTOR: u32 = 4;

/// See [`RELEASE_FACTOR`]; in milliseconds.
const RELEASE_AFTER_MS: u64 = 5_000;

/// First and longest backoff after a renewal that requested more and got nothing, in milliseconds.
const RETRY_MS: (u64, u64) = (100, RENEWAL_MS_MAX);

/// First and longest backoff after an opening that was refused, in milliseconds.
const REOPEN_MS: (u64, u64) = (500, 5_000);

/// Backoff between two renewals that only give back while connections end, and between two changes of the
/// file, in milliseconds.
const GIVE_BACK_MS: u64 = 250;

/// The shortest time between two renewals that only move shares of budgets, in milliseconds.
const BUDGETS_MS: u64 = 200;

/// The agent of one process.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Agent {
    lease: Lease,
    ceiling: u32,
    demand: Demand,
    outlook: Outlook,
    is_stopping: bool,
    /// Since it is stopping, a renewal was answered: the group can be told what is given back.
    is_heard: bool,
    /// A renewal of the open lease was answered: it has a share, be it of 0.
    has_share: bool,
    has_given_back: bool,
    /// Another process has taken the share over, though this one runs.
    is_replaced: bool,
    sent_ms: u64,
    /// Since when the last request is known to be lost.
    lost_ms: Option<u64>,
    /// The last renewal requested more.
    has_asked: bool,
    /// Free connections at the time of the last request for more.
    free_when_asked: u32,
    /// The share as the last renewal or its response left it.
    granted: u32,
    ask_after_ms: u64,
    ask_pause_ms: u64,
    open_after_ms: u64,
    open_pause_ms: u64,
    /// Since when the share has been too large.
    large_since_ms: Option<u64>,
    /// Earliest time of the next change of the file.
    save_after_ms: u64,
}

impl Agent {
    /// The agent of a process that has just started.
    #[must_use]
    pub fn new(settings: Settings) -> Self {
        Self {
            lease: Lease::new(settings.holder, settings.guaranteed),
            ceiling: settings.ceiling,
            demand: Demand::default(),
            outlook: Outlook::default(),
            is_stopping: false,
            is_heard: false,
            has_share: false,
            has_given_back: false,
            is_replaced: false,
            sent_ms: 0,
            lost_ms: None,
            has_asked: false,
            free_when_asked: 0,
            granted: 0,
            ask_after_ms: 0,
            ask_pause_ms: RETRY_MS.0,
            open_after_ms: 0,
            open_pause_ms: REOPEN_MS.0,
            large_since_ms: None,
            save_after_ms: 0,
        }
    }

    /// The hold on the share.
    #[must_use]
    pub fn lease(&self) -> &Lease {
        &self.lease
    }

    /// Admits a connection at `now_ms`, in milliseconds of a clock that counts suspend.
    ///
    /// # Errors
    /// [`Refusal`]; only the attempt is remembered.
    pub fn admit(&mut self, now_ms: u64) -> Result<Permit, Refusal> {
        self.demand.count(now_ms);
        if let Some(permit) = self.lease.admit(now_ms) {
            return Ok(permit);
        }
        let has_share = self.has_share && self.lease.deadline_ms().is_some() || self.lease.cap() > 0;
        Err(if self.is_draining() {
            Refusal::Draining
        } else if has_share && self.lease.in_use() >= self.lease.cap() {
            Refusal::ShareUsedUp
        } else {
            Refusal::NoShare
        })
    }

    /// Lets a message of a budget through, see [`Lease::take`].
    ///
    /// # Errors
    /// The time to wait, in milliseconds.
    pub fn take(&mut self, now_ms: u64, budget: &str) -> Result<(), u64> {
        self.lease.take(now_ms, budget)
    }

    /// Whether the connection of `permit` may be served on, see [`Lease::stay`].
    pub fn stay(&mut self, now_ms: u64, permit: &mut Permit) -> bool {
        self.lease.stay(now_ms, permit)
    }

    /// Takes back the permit of a connection that has closed.
    pub fn release(&mut self, permit: Permit) {
        self.lease.release(permit);
    }

    fn is_draining(&self) -> bool {
        self.is_stopping || self.outlook.is_draining
    }

    /// Whether clients should be sent here.
    #[must_use]
    pub fn readiness(&self, now_ms: u64) -> Readiness {
        let has_lease = self.has_share && self.lease.deadline_ms().is_some_and(|end_ms| now_ms < end_ms);
        if self.is_draining() {
            Readiness::Draining
        } else if self.is_replaced {
            Readiness::Replaced
        } else if has_lease && now_ms < self.lease.half_ms() || self.lease.in_use() < self.lease.guaranteed()
        {
            Readiness::Ready
        } else if has_lease {
            Readiness::Unrenewed
        } else {
            Readiness::NoShare
        }
    }

    /// Handles an event.
    pub fn handle(&mut self, now_ms: u64, event: Event, actions: &mut Vec<Action>) {
        self.lease.advance(now_ms);
        match event {
            Event::Response(id, response) => self.on_response(now_ms, id, &response, actions),
            Event::Lost(id) => {
                if self.lease.outstanding().is_some_and(|sent| sent.id == id) {
                    self.lost_ms = Some(now_ms);
                }
            }
            Event::Saved => self.lease.saved(),
            Event::View(outlook) => self.view(now_ms, outlook),
            Event::Ceiling(ceiling) => self.ceiling = ceiling,
            Event::Stop => {
                self.is_stopping = true;
                self.lease.set_draining(true);
            }
        }
        self.poll(now_ms, actions);
    }

    fn on_response(
        &mut self,
        now_ms: u64,
        id: RequestId,
        response: &Result<Grant, Reason>,
        actions: &mut Vec<Action>,
    ) {
        if !self.lease.on_response(now_ms, id, response) {
            return;
        }
        match (id, response) {
            (RequestId::Open { .. }, Ok(_)) => {
                (self.has_share, self.is_replaced) = (false, false);
                self.open_pause_ms = REOPEN_MS.0;
            }
            (RequestId::Open { .. }, Err(_)) => {
                self.open_after_ms = now_ms + self.open_pause_ms;
                self.open_pause_ms = (2 * self.open_pause_ms).min(REOPEN_MS.1);
            }
            (RequestId::Renew { .. }, Ok(grant)) => {
                self.has_share = true;
                self.is_heard = self.is_stopping;
                let has_grown = grant.share.connections > self.granted;
                self.granted = grant.share.connections;
                if has_grown {
                    (self.ask_pause_ms, self.ask_after_ms) = (RETRY_MS.0, now_ms);
                } else if self.has_asked {
                    self.ask_after_ms = now_ms + self.ask_pause_ms;
                    self.ask_pause_ms = (2 * self.ask_pause_ms).min(RETRY_MS.1);
                }
                if self.is_stopping && grant.share.connections == 0 && self.lease.in_use() == 0 {
                    self.give_back(actions);
                }
            }
            (RequestId::Renew { .. }, Err(reason)) => {
                self.is_replaced |= matches!(reason, Reason::StaleLease { lease_id, .. } if *lease_id > 0);
            }
        }
    }

    fn give_back(&mut self, actions: &mut Vec<Action>) {
        if !self.has_given_back {
            self.has_given_back = true;
            actions.push(Action::GivenBack);
        }
    }

    fn view(&mut self, now_ms: u64, mut outlook: Outlook) {
        self.lease.budgets_mut().follow(now_ms, std::mem::take(&mut outlook.budgets));
        // Other nodes have returned connections, so another request is worthwhile.
        if outlook.free > self.free_when_asked {
            self.ask_after_ms = self.ask_after_ms.min(now_ms);
        }
        self.lease.set_target(outlook.lease_id, outlook.target);
        self.outlook = outlook;
    }

    /// Does what is due at `now_ms`. Call it after each event, after an admission if [`Agent::is_hungry`],
    /// and at [`Agent::wake_ms`].
    pub fn poll(&mut self, now_ms: u64, actions: &mut Vec<Action>) {
        self.lease.advance(now_ms);
        self.demand.advance(now_ms);
        // A node that stops goes on with what it kept if it could not give that back.
        if self.outlook.is_draining || self.is_heard {
            self.lease.keep_nothing();
        }
        if now_ms >= self.save_ms()
            && let Some(guaranteed) = self.lease.save()
        {
            self.save_after_ms = now_ms + GIVE_BACK_MS;
            actions.push(Action::Save(guaranteed));
        }
        match self.lease.phase() {
            Phase::Closed => self.poll_closed(now_ms, actions),
            Phase::Live => self.poll_live(now_ms, actions),
            Phase::Ended => {}
        }
    }

    /// When the file is to be changed; `u64::MAX` while it is right, or is being written. Without contact
    /// to the cluster it stays as it is: nothing can be given back.
    fn save_ms(&self) -> u64 {
        let is_right = self.lease.on_disk() == self.lease.guaranteed() || self.lease.saving().is_some();
        let has_contact =
            self.has_share && self.lease.deadline_ms().is_some() && self.is_heard == self.is_stopping;
        if is_right || !has_contact { u64::MAX } else { self.save_after_ms }
    }

    fn poll_closed(&mut self, now_ms: u64, actions: &mut Vec<Action>) {
        if self.is_stopping {
            self.give_back(actions);
            return;
        }
        if now_ms < self.given_up_ms().unwrap_or(0).max(self.open_after_ms) {
            return;
        }
        self.lost_ms = None;
        if let Some(opening) = self.lease.open(now_ms, self.ceiling, self.outlook.is_reporting_guarantee) {
            actions.push(Action::Send(Request::Open(opening)));
        }
    }

    fn poll_live(&mut self, now_ms: u64, actions: &mut Vec<Action>) {
        let is_large = self.lease.cap() > self.too_large();
        self.large_since_ms = is_large.then(|| self.large_since_ms.unwrap_or(now_ms));
        if self.has_given_back || self.given_up_ms().is_some_and(|given_up_ms| now_ms < given_up_ms) {
            return;
        }
        let is_asking = self.is_hungry();
        let is_due = self.lease.seq() == 0
            || self.lease.outstanding().is_some()
            || now_ms >= self.sent_ms + self.period_ms()
            || self.is_stopping && !self.is_heard
            || is_asking && now_ms >= self.ask_after_ms
            || self.gives_back(now_ms)
            || now_ms >= self.budgets_ms() && self.lease.budgets_mut().is_due(now_ms);
        if !is_due {
            return;
        }
        let (keep, want) = self.amounts(now_ms, is_asking);
        let is_reporting = self.outlook.is_reporting_guarantee;
        self.lease.budgets_mut().choose(now_ms);
        if let Some(renewal) = self.lease.renew(now_ms, keep, want, self.ceiling, is_reporting) {
            (self.sent_ms, self.lost_ms) = (now_ms, None);
            self.granted = renewal.held.connections;
            self.has_asked = is_asking;
            self.free_when_asked = self.outlook.free;
            actions.push(Action::Send(Request::Renew(renewal)));
        }
    }

    /// When the request that has no response yet is given up.
    fn given_up_ms(&self) -> Option<u64> {
        let patience_ms = self.lease.lease_ms().map_or(RESPONSE_MS.1, |lease| u64::from(lease) / 4);
        let lost_ms = self.lost_ms.map_or(u64::MAX, |lost_ms| lost_ms + LOST_MS);
        let sent_ms = self.lease.outstanding()?.sent_ms;
        Some(lost_ms.min(sent_ms + patience_ms.clamp(RESPONSE_MS.0, RESPONSE_MS.1)))
    }

    /// Connections to keep, and those wanted in all.
    fn amounts(&self, now_ms: u64, is_asking: bool) -> (u32, u32) {
        let (cap, in_use) = (self.lease.cap(), self.lease.in_use());
        let comfortable = in_use.saturating_add(2 * self.headroom());
        if is_asking {
            let least = cap.saturating_add(self.ask_min());
            let most = cap.saturating_add(ASK_MAX).min(self.ceiling.max(cap));
            return (cap, comfortable.max(least).min(most));
        }
        let is_release = self.large_since_ms.is_some_and(|since| now_ms >= since + RELEASE_AFTER_MS);
        let keep = if is_release { cap.min(comfortable.max(self.least())) } else { cap };
        (keep, keep.min(comfortable))
    }

    /// Whether a renewal that only gives back is worth sending.
    fn gives_back(&self, now_ms: u64) -> bool {
        let is_release = self.large_since_ms.is_some_and(|since| now_ms >= since + RELEASE_AFTER_MS);
        // Its member can be removed as soon as the ledger knows that it keeps nothing.
        let is_to_report = self.outlook.is_draining && self.outlook.guaranteed > self.lease.on_disk();
        is_to_report && now_ms >= self.sent_ms + GIVE_BACK_MS
            || is_release && self.lease.on_disk() < self.granted
            || now_ms >= self.give_back_ms()
            || self.is_stopping && self.lease.in_use() == 0 && self.lease.held() < self.granted
    }

    /// When a renewal that gives back is due; `u64::MAX` while there is too little to give.
    fn give_back_ms(&self) -> u64 {
        let given = self.granted.saturating_sub(self.lease.held());
        match self.lease.target() {
            Some(target) if given > 0 && self.lease.cap() <= target => 0,
            Some(_) if given >= self.floor() => self.sent_ms + GIVE_BACK_MS,
            _ => u64::MAX,
        }
    }

    /// When to look whether shares of budgets should move.
    fn budgets_ms(&self) -> u64 {
        self.lease.budgets().look_ms().max(self.sent_ms + BUDGETS_MS)
    }

    /// Whether to request more connections.
    #[must_use]
    pub fn is_hungry(&self) -> bool {
        let (cap, in_use) = (self.lease.cap(), self.lease.in_use());
        self.lease.phase() == Phase::Live
            && self.lease.target().is_none()
            && !self.is_draining()
            && cap < self.ceiling
            && cap.saturating_sub(in_use) < self.headroom()
    }

    fn period_ms(&self) -> u64 {
        self.lease.lease_ms().map_or(RENEWAL_MS_MAX, |lease| RENEWAL_MS_MAX.min(u64::from(lease) / 4))
    }

    /// Connections to hold whatever their use. A drained member holds what it uses, so that its clients can
    /// reconnect.
    fn least(&self) -> u32 {
        if self.is_draining() { 0 } else { self.fair().max(self.lease.guaranteed()) }
    }

    fn fair(&self) -> u32 {
        self.outlook.limit / self.outlook.nodes.max(1)
    }

    fn floor(&self) -> u32 {
        FLOOR_MAX.min(self.fair() / 80).max(1)
    }

    /// Little is free, or another node waits: headroom here is missing there.
    fn is_short(&self) -> bool {
        self.outlook.others_wait || self.outlook.free < self.outlook.limit / 20
    }

    fn headroom(&self) -> u32 {
        let ms = if self.is_short() { HEADROOM_MS.1 } else { HEADROOM_MS.0 };
        self.demand.headroom(ms, self.floor(), HEADROOM_MAX.min(self.fair() / 4))
    }

    fn ask_min(&self) -> u32 {
        if self.is_short() { self.floor() } else { ASK_MIN.min(self.fair() / 4).max(1) }
    }

    /// Connections above which the share is too large for its use.
    fn too_large(&self) -> u32 {
        let guaranteed_free = RELEASE_FACTOR.saturating_mul(self.headroom());
        self.lease.in_use().saturating_add(guaranteed_free).max(self.least())
    }

    /// The next time at which [`Agent::poll`] has work, unless an event happens earlier.
    #[must_use]
    pub fn wake_ms(&self) -> u64 {
        let timeout = self.given_up_ms();
        match self.lease.phase() {
            Phase::Closed if self.is_stopping => u64::MAX,
            Phase::Closed => timeout.unwrap_or(0).max(self.open_after_ms),
            Phase::Ended => u64::MAX,
            Phase::Live => {
                let renewal = timeout.unwrap_or(self.sent_ms + self.period_ms());
                let ask = if self.is_hungry() { self.ask_after_ms } else { u64::MAX };
                let release = self.large_since_ms.map_or(u64::MAX, |since| since + RELEASE_AFTER_MS);
                let next = ask.min(release).min(self.give_back_ms()).min(self.budgets_ms());
                let end =
                    self.lease.deadline_ms().map_or(u64::MAX, |end_ms| end_ms.saturating_sub(PARTING_MS));
                renewal.min(timeout.unwrap_or(0).max(next)).min(end).min(self.save_ms())
            }
        }
    }
}
