//! Which provider serves a request, and the lists of all providers as one.
//!
//! Providers publish whole catalogs; the router merges the newest ones and routes by the merged names. Of a
//! client it remembers only which tasks of upstreams it created.

mod by_task;
mod created;
mod dispatch;
mod follow;
mod listing;
mod merge;
mod names;
#[cfg(test)]
mod names_tests;
mod owner;
mod request;
mod resolve;
mod rewrite;
#[allow(clippy::module_inception, reason = "it is the noun of the module")]
mod router;
mod routes;
mod task_ids;
mod task_key;
mod task_list;
mod task_memory;
#[cfg(test)]
mod task_tests;

pub use resolve::Resolved;
pub use router::Router;
pub use routes::Routes;
pub use task_key::TaskKey;
