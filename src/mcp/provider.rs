//! The interface between transports and tools: the node's own tools and upstreams look alike from here.

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;

use tokio::sync::{broadcast, watch};

use super::{
    Caller, Catalog, Era, ListKind, Method, Notification, RawJson, RawObject, Request, Responder, RpcError,
    SessionPort,
};
use crate::auth::Principal;

/// `result` of one served request, raw, or the error.
pub type CallResult = Result<RawJson, RpcError>;
/// The future of one served request: its `result`, raw, or the error.
pub type Served<'a> = Pin<Box<dyn Future<Output = CallResult> + Send + 'a>>;

/// The extension's name in capabilities (2026-07-28).
pub const TASKS_EXTENSION: &str = "io.modelcontextprotocol/tasks";

/// Name of the provider with the node's own tools.
pub const NODE_PROVIDER: &str = "erlmcp";

/// One task, as its server names it.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct TaskName {
    /// The upstream that runs the task.
    pub upstream: Arc<str>,
    /// Its id there.
    pub upstream_id: Arc<str>,
}

/// Something that happened outside any request.
#[derive(Clone, Debug)]
pub enum Event {
    /// The contents of this resource changed.
    ResourceUpdated {
        /// As the provider names it.
        uri: Arc<str>,
    },
    /// The same from the router, which says whose resource it is.
    UpstreamResourceUpdated {
        /// As clients name it.
        uri: Arc<str>,
        /// The provider.
        upstream: Arc<str>,
        /// As the provider names it.
        upstream_uri: Arc<str>,
    },
    /// A new roles file is in effect.
    RolesChanged,
    /// A task changed: the raw params of `notifications/tasks`, for clients that listen for that task.
    TaskChanged {
        /// Which one.
        task: TaskName,
        /// The notification's method.
        method: Method,
        /// The notification's params.
        params: RawJson,
    },
    /// An upstream serves for the first time. It may have taken the place of one with subscriptions.
    UpstreamStarted,
}

/// Names of a provider's resources and tasks, as its clients know them.
pub trait Names: Send + Sync {
    /// `params` of a notification or server request for `caller`, with these names in place of the provider's
    /// own.
    fn expose(&self, caller: &Caller, method: &Method, params: RawObject) -> RawObject;
}

/// Name of the extension MCP Apps.
pub const APPS_EXTENSION: &str = "io.modelcontextprotocol/ui";

/// A source of tools, prompts and resources.
pub trait Provider: Send + Sync + 'static {
    /// Short name: `[a-z0-9-]`, unique in the node; prefix of its names where they collide.
    fn name(&self) -> &str;

    /// The newest catalog for clients of `era`.
    fn catalog(&self, era: Era) -> watch::Receiver<Arc<Catalog>>;

    /// Prefix that its names have for clients; `None` for the node's own.
    fn prefix(&self) -> Option<&str> {
        None
    }

    /// Whether the operator hides this tool, prompt or resource from clients. A hidden one is not in the
    /// catalog.
    fn hides(&self, _: ListKind, _upstream_name: &str) -> bool {
        false
    }

    /// Names of the HTTP headers of clients that it gets.
    fn forwarded_headers(&self) -> &[String] {
        &[]
    }

    /// Whether it is a process of this node, whose tasks no other node knows.
    fn is_process(&self) -> bool {
        false
    }

    /// Whether `request` can only continue a suspended call.
    fn resumes(&self, _: &Request) -> bool {
        false
    }

    /// The names for messages that the provider sends by itself. Those in its results are replaced already.
    fn learn_names(&self, _: Arc<dyn Names>) {}

    /// Resolves when the first start is over: the provider's lists are in its catalog, or the start failed.
    fn first_start(&self) -> Pin<Box<dyn Future<Output = ()> + Send>> {
        Box::pin(std::future::ready(()))
    }

    /// Whether the provider has listed its tools since the node started. Until then an unknown name may
    /// belong to it.
    fn is_listed(&self) -> bool {
        true
    }

    /// Events outside requests; a receiver that lags must take it as "anything may have changed".
    fn events(&self) -> broadcast::Receiver<Event>;

    /// Serves one request (`tools/call`, `prompts/get`, `resources/read`, `completion/complete`,
    /// `resources/subscribe`, `tasks/*`, ...; never a list). Names in `request` are the provider's own.
    /// Messages that precede the result go through `responder`. Dropping the future, or
    /// `responder.cancelled()`, cancels the request.
    fn serve<'a>(&'a self, request: &'a Request, caller: &'a Caller, responder: &'a Responder) -> Served<'a>;

    /// A client's notification that concerns this provider (`notifications/roots/list_changed`, ...). Must
    /// not wait.
    fn notify(&self, notification: &Notification, caller: &Caller);

    /// Keys or endpoints were removed: free what belongs to principals that `exists` denies. Must not wait.
    fn retain_principals(&self, _exists: &dyn Fn(&Principal) -> bool) {}

    /// Another node serves a legacy session from now on. Its running calls go on here. Must not wait.
    fn session_moved(&self, _session_key: &str) {}

    /// A legacy session is about to end: end what it has inherited and not used. Must not wait.
    fn end_inherited(&self, _: &dyn SessionPort) {}

    /// A legacy session ended: free its resources. Must not wait.
    fn session_ended(&self, session_key: &str);
}
