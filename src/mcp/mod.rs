//! The Model Context Protocol: messages, eras, errors, and the interfaces between transports and tools.
//!
//! Only the envelope of a message is parsed. All other members stay raw and are forwarded unchanged.

mod caller;
mod catalog;
mod digest;
mod encode;
mod entry;
mod envelope;
mod era;
mod header_param;
mod id;
#[cfg(test)]
mod message_tests;
mod meta;
mod method;
mod name_filter;
pub mod older;
mod provider;
mod raw_json;
mod raw_object;
pub mod refusal;
mod repair;
mod request_state;
mod responder;
mod response;
mod rpc_error;
mod scan;
mod spelling;
mod task;
pub mod uri;

pub use caller::{Caller, ClientCapabilities, SessionHandle, SessionPort, UpstreamSession};
pub use catalog::{Catalog, Item, List, ListKind, ServerCapabilities};
pub use digest::JsonDigest;
pub use encode::{
    encode_call, encode_error, encode_error_without_id, encode_modern_result, encode_notification,
    encode_request, encode_result, encode_result_parts, is_notification, one_line,
};
pub use envelope::{
    Message, Notification, Request, Response, parse, parse_from_client, parse_from_upstream, split_batch,
};
pub use era::{Era, LEGACY_LATEST, MODERN_LATEST, Version};
pub use header_param::{HeaderArgument, HeaderParam, header_params, text_argument};
pub use id::{ID_BYTES_MAX, Id};
pub use meta::{LogLevel, META_PREFIX, Meta, TRACE_HEADERS};
pub use method::{METHOD_NAMES, Method, NameHeader, Routing};
pub use name_filter::{Hidden, NameFilter, NamePattern, ResolvedName};
pub use provider::{
    APPS_EXTENSION, CallResult, Event, NODE_PROVIDER, Names, Provider, Served, TASKS_EXTENSION, TaskName,
};
pub use raw_json::{RawJson, raw};
pub use raw_object::RawObject;
pub use repair::parse_repaired;
pub use request_state::RequestStates;
pub use responder::{
    Disconnected, Held, Outbound, Outbox, Responder, SERVER_REQUESTS_MAX, ServerRequest, ServerRequestError,
    ServerRequests,
};
pub use response::{
    INPUT_REQUIRED, add_cache_meta, add_server_meta, input_required, is_tool_error, text_result,
};
pub use rpc_error::{RpcError, code};
pub use scan::{DEPTH_MAX, MEMBERS_MAX};
pub use task::{RELATED_TASK, created_task, is_new_task, may_name_task};
