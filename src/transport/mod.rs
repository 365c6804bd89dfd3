//! Transports: framing of messages from and to clients. Their meaning is in `pipeline`.

mod body;
mod connection_info;
mod conversation;
mod event_stream;
mod filler;
mod http;
mod lines;
mod link;
mod partial;
mod peer;
mod proxy_header;
mod response;
mod response_body;
mod response_form;
mod service;
mod sse;
mod sse_pair;
mod streamable;
mod tcp;
mod websocket;
mod websocket_meter;

pub use http::HttpProtocol;
pub use service::HttpService;
pub use tcp::LineProtocol;
