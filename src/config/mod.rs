//! Configuration: all keys that users may set, checked before anything starts.
//!
//! The sections with one line a key (`cluster`, `clients`, `quota`, `gateway`, `process`), the sources laid
//! over each other (`overlay`), and the proof (`checked`). The rest of the program sees a [`Config`] and
//! never a file.

mod address;
mod checked;
mod clients;
mod cluster;
mod document;
mod error;
mod files;
mod fixed;
mod gateway;
mod in_effect;
mod key;
mod overlay;
mod process;
mod quota;
mod render;
mod sections;
mod tls;

pub use address::{Address, Listen, network, public_url};
pub use checked::{Config, NODE_ID_MAX};
pub use clients::{
    Access, AccessMode, Connections, Drain, Http, Limits, ServiceConfig, Session, Tcp, tool_rate,
};
pub use cluster::{Cluster, KnownNode, Peer, Raft};
pub use document::document;
pub use error::{ConfigError, Problem, ValueSource};
pub use files::FilesPlan;
pub use fixed::FIXED;
pub use gateway::{Gateway, Instances, Transport, Upstream, uri_tag};
pub use in_effect::LimitInEffect;
pub use key::{Fallback, Key, Kind};
pub use overlay::{Settings, Sources};
pub use process::{Admin, Format, Monitor, Runtime, Telemetry};
pub use quota::{Budget, Quota};
pub use render::{explanation, render};
pub use sections::{LISTS, Sections, all as keys, is_listed};
pub use tls::Tls;
