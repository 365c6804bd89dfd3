//! Limits for names and descriptions in a message: everything that is stored, compared or forwarded has its
//! own limit, far below that of a whole message.

use crate::mcp::{ID_BYTES_MAX, RawJson, RawObject, Request, RpcError};

/// Longest name, URI, cursor or task id in a request, as JSON. Many of them are kept and compared.
const NAME_BYTES_MAX: usize = 8_192;
/// Members of params that name something.
const NAMES: [&str; 5] = ["uri", "name", "cursor", "taskId", "ref"];

/// Checks the names in `request`.
///
/// # Errors
/// -32602 with status 400, naming the value that is too long.
pub(super) fn check_names(request: &Request) -> Result<(), RpcError> {
    // Every progress notification repeats it.
    if let Some(token) = request.meta.progress_token.as_ref().filter(|token| token.get().len() > ID_BYTES_MAX)
    {
        return Err(too_long("params._meta.progressToken", token.get().len(), ID_BYTES_MAX));
    }
    // Hardly any message is that long.
    let long = request.params.iter().filter(|(_, value)| value.get().len() > NAME_BYTES_MAX);
    for (member, value) in long {
        if NAMES.contains(&member) {
            return Err(too_long(&format!("params.{member}"), value.get().len(), NAME_BYTES_MAX));
        }
    }
    Ok(())
}

/// Checks one entry of a list of names.
///
/// # Errors
/// As [`check_names`].
pub(super) fn check_name(member: &str, name: &str) -> Result<(), RpcError> {
    if name.len() > NAME_BYTES_MAX {
        let what = format!("an entry of params.notifications.{member}");
        return Err(too_long(&what, name.len(), NAME_BYTES_MAX));
    }
    Ok(())
}

/// The member of `params` if it has at most `bytes_max` bytes.
///
/// # Errors
/// -32602 under 400.
pub(super) fn described<'a>(
    params: &'a RawObject,
    member: &str,
    bytes_max: usize,
) -> Result<Option<&'a RawJson>, RpcError> {
    let Some(value) = params.present(member) else { return Ok(None) };
    match value.get().len() {
        length if length > bytes_max => Err(too_long(&format!("params.{member}"), length, bytes_max)),
        _ => Ok(Some(value)),
    }
}

fn too_long(what: &str, length: usize, bytes_max: usize) -> RpcError {
    let text = format!("{what} has {length} bytes; at most {bytes_max} are allowed");
    RpcError::invalid_params(text).with_status(400)
}
