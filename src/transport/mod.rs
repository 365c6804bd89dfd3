//! Transports: framing of messages from and to clients. Their meaning is in `exchange`.

mod answer;
mod answer_body;
mod answer_form;
mod body;
mod body_budget;
mod conversation;
mod event_stream;
mod http;
mod lines;
mod link;
mod proxy_header;
mod service;
mod sse;
mod sse_pair;
mod streamable;
mod tcp;
mod websocket;

pub use http::HttpProtocol;
pub use service::HttpService;
pub use tcp::LineProtocol;
