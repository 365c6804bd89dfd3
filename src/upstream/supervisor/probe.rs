//! Probe of an upstream: finds the eras that it supports, and the number of connections for them.
//!
//! One connection serves both eras if possible. Some processes break on an unknown message, or accept only
//! the era of their first one; then each era gets its own process.

use std::time::Duration;

use crate::mcp::{Era, code};
use crate::upstream::failure::Failure;
use crate::upstream::pool::connections::{Connections, SharedConnection, given_up};

/// Backoffs before one era is asked for again, if the other is there.
const HIDDEN_BACKOFFS: [Duration; 3] =
    [Duration::from_millis(100), Duration::from_millis(400), Duration::from_secs(2)];

/// Opens the shared connections, one or two, with all handshakes made.
///
/// # Errors
/// The reason why it supports neither era.
pub(crate) async fn probe(connections: &Connections) -> Result<Vec<SharedConnection>, Failure> {
    let mut shared = connections.open_shared().await?;
    let mut modern = shared.discover().await;
    let mut legacy = shared.initialize(connections).await;
    for delay in HIDDEN_BACKOFFS {
        // A proxy's page or an outage says nothing about an era that the upstream may support.
        let is_hidden = |era, made: &Result<(), Failure>| {
            let is_silent = made.as_ref().is_err_and(|failure| !failure.meaning().is_response);
            is_silent && connections.state.catalogs.may_support(era)
        };
        let is_modern_hidden = legacy.is_ok() && is_hidden(Era::Modern, &modern);
        if connections.connector.starts_process()
            || !(is_modern_hidden || modern.is_ok() && is_hidden(Era::Legacy, &legacy))
        {
            break;
        }
        tokio::time::sleep(delay).await;
        if is_modern_hidden {
            modern = shared.discover().await;
        } else {
            legacy = shared.initialize(connections).await;
        }
    }
    if modern.is_err() && is_modern_only(&legacy) {
        // The response to the first server request arrived too late, but it made the upstream modern.
        shared.discover().await?;
    }
    if !connections.connector.starts_process() {
        if shared.modern.is_none() && is_elsewhere(&legacy) && connections.connector.fall_back() {
            return Box::pin(probe(connections)).await;
        }
        return match (modern, legacy) {
            (Err(modern), Err(legacy)) if shared.modern.is_none() => Err(neither(modern, legacy)),
            _ => Ok(vec![shared]),
        };
    }
    if shared.modern.is_some() {
        // One process for both only if both still work on it.
        if legacy.is_ok() && shared.discover().await.is_ok() {
            return Ok(vec![shared]);
        }
        return apart(connections, shared).await;
    }
    if let Err(failure @ Failure::Late(_)) = legacy {
        return Err(given_up(&shared.client, failure).await);
    }
    if legacy.is_err() {
        // Some servers end after an unknown first message.
        shared = connections.open_shared().await?;
        if let Err(failure) = shared.initialize(connections).await {
            return Err(given_up(&shared.client, failure).await);
        }
    }
    Ok(vec![shared])
}

fn is_modern_only(legacy: &Result<(), Failure>) -> bool {
    matches!(legacy, Err(Failure::Refused(error)) if error.code == code::VERSION_UNSUPPORTED)
}

/// Whether the address accepts no messages: the server may use an older transport.
fn is_elsewhere(legacy: &Result<(), Failure>) -> bool {
    matches!(legacy, Err(Failure::Status(refusal)) if [404, 405].contains(&refusal.status.as_u16()))
}

/// The failure of both eras, given once if it is the same.
fn neither(modern: Failure, legacy: Failure) -> Failure {
    let (one, other) = (modern.to_string(), legacy.to_string());
    if one == other || matches!(modern, Failure::Invalid(_)) {
        return legacy;
    }
    Failure::Closed(format!("modern: {one}; legacy: {other}").into())
}

/// A process for the modern era, and a separate one for the other era if that works.
async fn apart(
    connections: &Connections,
    mut modern: SharedConnection,
) -> Result<Vec<SharedConnection>, Failure> {
    if modern.legacy.is_some() {
        modern = connections.open_shared().await?;
        modern.rediscover(connections).await?;
    }
    let mut legacy = connections.open_shared().await?;
    let speaks_legacy = legacy.initialize(connections).await.is_ok();
    Ok(if speaks_legacy { vec![modern, legacy] } else { vec![modern] })
}
