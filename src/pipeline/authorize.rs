//! The phase `authorize`: the rules that depend on what a message was resolved to.
//!
//! `dispatch` needs a [`Permitted`], and only this file can make one.

use std::ops::Deref;

use super::admit::too_fast;
use super::context::Inbound;
use super::parse::Parsed;
use super::{Pipeline, Rejected};
use crate::router::Resolved;

/// A target that has passed the rules.
pub(super) struct Permitted(Resolved);

impl Deref for Permitted {
    type Target = Resolved;

    fn deref(&self) -> &Resolved {
        &self.0
    }
}

impl Pipeline {
    /// Applies the rates of tools and subscriptions, `allow` and `deny`, and the rules on arguments.
    ///
    /// # Errors
    /// A rate is exceeded, or an argument has two readings. A hidden name is no error here: it is unknown from
    /// now on.
    pub(super) fn authorize(
        &self,
        parsed: &Parsed,
        resolved: Resolved,
        from: &Inbound<'_>,
    ) -> Result<Permitted, Rejected> {
        if let Some((rates, request)) = from.rates().zip(parsed.request())
            && !resolved.resumes(request)
        {
            let client = &from.context.client;
            let counted = rates.count_request(client, &request.method, resolved.name());
            counted.map_err(|exceeded| parsed.reject(too_fast(from, exceeded)))?;
        }
        let Permitted(mut resolved) = permit(resolved);
        let checked = parsed.request().map_or(Ok(()), |request| resolved.check_arguments(request));
        checked.map_err(|error| parsed.reject(error))?;
        self.recorder.authorized();
        Ok(Permitted(resolved))
    }
}

/// Applies `allow` and `deny`; also to the subscriptions that the node makes for a listening client.
pub(super) fn permit(mut resolved: Resolved) -> Permitted {
    resolved.drop_hidden();
    Permitted(resolved)
}
