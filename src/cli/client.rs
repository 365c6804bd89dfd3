//! Chooses the node to ask: the one named by the user, or every known node in turn until one responds.
//!
//! Nodes of this machine are asked through their sockets. A refusal is a response; only a node that does not
//! respond is skipped.

use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::{Path, PathBuf};

use serde_json::Value;

use crate::api::ErrorBody;
use crate::config::{Config, NODE_ID_MAX};

use super::args::{AdminArgs, ClientArgs, ConfigArgs};
use super::error::CliError;
use super::http::{CallError, Endpoint, HttpResponse, send};
use super::paint;
use super::private::Exposure;
use super::settings;

/// A node that might respond.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Candidate {
    /// Its number, where known.
    pub(super) id: Option<u64>,
    /// Its address, without a path.
    pub(super) url: String,
    /// Its data directory with the socket for operators, if it is on this machine.
    pub(super) node_dir: Option<PathBuf>,
    /// The file with its admin token, if one is known.
    pub(super) token_file: Option<PathBuf>,
}

/// The nodes to ask for a page: those of this machine, then those of the configuration.
pub(super) fn for_view(args: &ClientArgs) -> Result<Vec<Candidate>, CliError> {
    let mut all = views(args.url.as_deref(), args.id, &args.config)?;
    all.iter_mut().filter(|_| args.url.is_some()).for_each(|one| one.token_file.clone_from(&args.token_file));
    Ok(all)
}

pub(super) fn views(
    url: Option<&str>,
    id: Option<u64>,
    args: &ConfigArgs,
) -> Result<Vec<Candidate>, CliError> {
    if let Some(url) = url {
        return Ok(vec![Candidate { id, url: node_url(url)?, ..Candidate::default() }]);
    }
    let mut found = known_nodes(args, id)?;
    found.sort_by_key(|candidate| candidate.node_dir.is_none());
    Ok(found)
}

/// The nodes to ask for an action: the one at --url, or those of this machine; `first` is asked before the
/// others.
pub(super) fn for_action(args: &AdminArgs, first: Option<u64>) -> Result<Vec<Candidate>, CliError> {
    let mut here = known_nodes(&args.config, None)?;
    here.retain(|candidate| candidate.node_dir.is_some());
    here.sort_by_key(|candidate| candidate.id != first);
    let Some(url) = &args.url else {
        return if here.is_empty() { Err(no_node_here(&args.config)?) } else { Ok(here) };
    };
    let url = node_url(url)?;
    // The address of a node of this machine stands for its socket.
    let known =
        here.into_iter().find(|candidate| without_scheme(&candidate.url) == without_scheme(&by_number(&url)));
    let known = Candidate { url, ..known.unwrap_or_default() };
    Ok(vec![match &args.token_file {
        Some(file) => Candidate { node_dir: None, token_file: Some(file.clone()), ..known },
        None => known,
    }])
}

/// The value of `--url`, which messages repeat. So it must not hold a password.
fn node_url(text: &str) -> Result<String, CliError> {
    if text.contains('@') {
        let reason = "--url must not have a user name or password; name the admin token with --token-file";
        return Err(CliError::Found(reason.to_owned()));
    }
    Ok(text.trim_end_matches('/').to_string())
}

/// The error for a machine on which no node was created.
fn no_node_here(args: &ConfigArgs) -> Result<CliError, CliError> {
    let dir = PathBuf::from(settings::load(1, args)?.sections.cluster.data_dir);
    Ok(match std::fs::read_dir(&dir) {
        Err(source) if source.kind() != ErrorKind::NotFound => {
            CliError::File { what: "look for nodes in", path: dir, source }
        }
        _ => CliError::Found(format!(
            "{} contains no node. To create one: erlmcp-node init --id 1. For a node of another machine use \
             --url and --token-file",
            dir.display()
        )),
    })
}

/// The nodes with data on this machine and those of the configuration, or only node `id`.
fn known_nodes(args: &ConfigArgs, id: Option<u64>) -> Result<Vec<Candidate>, CliError> {
    let sources = settings::sources(args, &[]);
    let first = Config::load(id.unwrap_or(1), &sources)?;
    let here = nodes_with_data(Path::new(&first.sections.cluster.data_dir));
    let all: BTreeSet<u64> = first.nodes.iter().map(|node| node.id).chain(here.iter().copied()).collect();
    let mut found = Vec::new();
    for id in all.into_iter().filter(|one| id.is_none_or(|id| *one == id)) {
        let config = Config::load(id, &sources)?;
        let listed = first.nodes.iter().find(|node| node.id == id).and_then(|node| node.http.as_ref());
        let url = listed.map_or_else(|| base_url(config.http_listen), |http| format!("http://{http}"));
        let url = if config.sections.tls.is_on() { url.replacen("http", "https", 1) } else { url };
        found.push(Candidate {
            id: Some(id),
            url,
            node_dir: Some(config.node_dir).filter(|_| here.contains(&id)),
            token_file: Some(config.admin_token_file).filter(|_| here.contains(&id)),
        });
    }
    Ok(found)
}

/// Numbers of the nodes that have a directory in `data_dir`.
fn nodes_with_data(data_dir: &Path) -> BTreeSet<u64> {
    let entries = std::fs::read_dir(data_dir).into_iter().flatten().flatten();
    let number = |name: &str| name.strip_prefix("cluster")?.parse().ok();
    entries
        .filter_map(|entry| number(entry.file_name().to_str()?))
        .filter(|id| (1..=NODE_ID_MAX).contains(id))
        .collect()
}

/// Address at which a listener is reached: one on all addresses is reached by loopback.
fn base_url(listen: SocketAddr) -> String {
    let ip = match listen.ip() {
        IpAddr::V4(ip) if ip.is_unspecified() => IpAddr::V4(Ipv4Addr::LOCALHOST),
        IpAddr::V6(ip) if ip.is_unspecified() => IpAddr::V6(Ipv6Addr::LOCALHOST),
        ip => ip,
    };
    format!("http://{}", SocketAddr::new(ip, listen.port()))
}

/// Copy of the address with a numeric loopback address, as in configurations.
fn by_number(url: &str) -> String {
    url.replacen("://localhost:", "://127.0.0.1:", 1)
}

fn without_scheme(url: &str) -> &str {
    url.strip_prefix("http://").or_else(|| url.strip_prefix("https://")).unwrap_or_default()
}

/// Asks the candidates for a page, in turn, and returns the first response with its URL.
pub(super) async fn get(candidates: &[Candidate], path: &str) -> Result<(String, HttpResponse), CliError> {
    let mut silent = Vec::new();
    for candidate in candidates {
        let token = candidate.token_file.as_deref().map(read_token);
        if let (Some(dir), Some(Ok(token))) = (&candidate.node_dir, &token)
            && let Ok(response) = send(Endpoint::Socket(dir, token), path, None).await
            && response.status != http::StatusCode::UNAUTHORIZED
        {
            return Ok((candidate.url.clone(), response));
        }
        // A user who may not use the socket can still read by HTTP. Any process may have the port of a node
        // that has stopped, so only a token that the user has named goes there.
        let token = token.filter(|_| candidate.node_dir.is_none()).transpose()?;
        match send(Endpoint::Url(&candidate.url, token.as_deref()), path, None).await {
            // The node wants TLS or the token there. It may be about to open its socket.
            Ok(response) if candidate.node_dir.is_some() && matches!(response.status.as_u16(), 400 | 401) => {
                let reason = "its socket or its admin token cannot be used; run this as the user of the node";
                silent.push((candidate.url.clone(), reason.to_owned()));
            }
            Ok(response) => return Ok((candidate.url.clone(), response)),
            Err(CallError::Unreachable { url, reason }) => silent.push((url, reason)),
            Err(other) => return Err(other.into()),
        }
    }
    Err(nobody(candidates, &silent))
}

/// Sends a request of an operator to the first candidate that is there: an action if it has a body, otherwise
/// a view.
pub(super) async fn operate(
    candidates: &[Candidate],
    path: &str,
    body: Option<&Value>,
) -> Result<(String, HttpResponse), CliError> {
    let mut silent = Vec::new();
    for Candidate { url, node_dir, token_file, .. } in candidates {
        let body = body.map(|body| body.to_string().into_bytes());
        let token =
            read_token(token_file.as_ref().ok_or_else(|| CliError::NeedsToken { url: url.clone() })?)?;
        let endpoint =
            node_dir.as_ref().map_or(Endpoint::Url(url, Some(&token)), |dir| Endpoint::Socket(dir, &token));
        let response = send(endpoint, path, body).await;
        match response {
            Ok(response) => return Ok((url.clone(), response)),
            Err(CallError::Unreachable { url, reason }) => silent.push((url, reason)),
            Err(other) => return Err(other.into()),
        }
    }
    Err(nobody(candidates, &silent))
}

fn nobody(candidates: &[Candidate], silent: &[(String, String)]) -> CliError {
    let is_remote =
        |one: &Candidate| one.id.is_none() && !without_scheme(&by_number(&one.url)).starts_with("127.");
    let hint = match candidates.first() {
        Some(first) if is_remote(first) => "Check --url".to_owned(),
        first => {
            let id = first.and_then(|first| first.id).unwrap_or(1);
            format!("To start one: erlmcp-node start --id {id}")
        }
    };
    let tried = match silent {
        [] => "any known address".to_string(),
        [(url, reason)] => format!("{url} ({reason})"),
        [(url, reason), rest @ ..] => format!("{url} ({reason}), nor at {} more", rest.len()),
    };
    CliError::NoNode { tried, hint }
}

/// The response as JSON text if the node accepted; otherwise its reason.
pub(super) fn accepted(url: &str, response: &HttpResponse) -> Result<Value, CliError> {
    let refused =
        |message| CliError::Refused { url: url.to_string(), status: response.status.as_u16(), message };
    if !response.status.is_success() {
        let has_path = url.parse::<http::Uri>().is_ok_and(|uri| uri.path() != "/");
        return Err(refused(match &response.location {
            Some(to) => format!("it redirects to {}; redirects are not followed", paint::printable(to)),
            None if has_path && response.status == http::StatusCode::NOT_FOUND => {
                "no node responds below this path; leave the path out of --url".to_owned()
            }
            None if response.status == http::StatusCode::UNAUTHORIZED => {
                format!("{}. Name its file with --token-file", error_message(&response.body))
            }
            None => error_message(&response.body),
        }));
    }
    if response.body.is_empty() {
        return Ok(Value::Null);
    }
    serde_json::from_slice(&response.body).map_err(|error| {
        CliError::Call(CallError::Broken {
            url: url.to_string(),
            reason: format!("the response is not JSON: {error}"),
        })
    })
}

/// The node's reason for a refusal: its message if it can be read, otherwise the start of the body.
fn error_message(body: &[u8]) -> String {
    /// Enough to recognise a proxy's error page.
    const SHOWN_CHARS: usize = 200;
    let said = serde_json::from_slice::<ErrorBody>(body).unwrap_or_default().into_text();
    if !said.is_empty() {
        return paint::printable(&said);
    }
    let start: String = String::from_utf8_lossy(body).trim().chars().take(SHOWN_CHARS).collect();
    if start.is_empty() { "no reason given".to_string() } else { paint::printable(&start) }
}

/// Reads a token. Refuses a file that other users can read, unless its mode cannot be changed here.
fn read_token(path: &Path) -> Result<String, CliError> {
    let fail = |source| CliError::Token { path: path.to_path_buf(), source };
    let exposure = Exposure::of(path).map_err(fail)?;
    if exposure.is_careless() {
        return Err(CliError::TokenMode { path: path.to_path_buf(), mode: exposure.mode });
    }
    if exposure.is_to_everyone() {
        let (path, remedy) = (path.display(), exposure.remedy());
        paint::print_error(&format!("every user of this machine can read {path}: {remedy}"));
    }
    Ok(std::fs::read_to_string(path).map_err(fail)?.trim().to_string())
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    fn args(set: &[(&str, &str)]) -> ConfigArgs {
        // A directory without files keeps the configuration of the working directory out of the test.
        let set = set.iter().map(|(k, v)| ((*k).to_string(), (*v).to_string())).collect();
        ConfigArgs { config: vec![std::env::temp_dir().join("")], data_dir: Some("/d".into()), set }
    }

    fn operate(set: &[(&str, &str)]) -> AdminArgs {
        AdminArgs { config: args(set), ..AdminArgs::default() }
    }

    /// A data directory with nodes 1 and 3 of four.
    fn two_of_four() -> (tempfile::TempDir, AdminArgs) {
        let folder = tempfile::tempdir().unwrap();
        for name in ["cluster1", "cluster3", "cluster.secret", "cluster0", "clusterx"] {
            std::fs::create_dir(folder.path().join(name)).unwrap();
        }
        let mut args = operate(&[("cluster.port_base", "18080"), ("cluster.nodes_expected", "4")]);
        args.config.data_dir = Some(folder.path().to_path_buf());
        (folder, args)
    }

    #[test]
    fn an_action_goes_to_the_nodes_of_this_machine_and_to_its_own_first() {
        let (folder, args) = two_of_four();
        let ids = |first| for_action(&args, first).unwrap().iter().map(|one| one.id).collect::<Vec<_>>();
        assert_eq!((ids(None), ids(Some(3))), (vec![Some(1), Some(3)], vec![Some(3), Some(1)]));
        assert_eq!(for_action(&args, None).unwrap()[1].node_dir, Some(folder.path().join("cluster3")));
    }

    #[test]
    fn a_page_may_come_from_every_known_node_but_from_this_machine_first() {
        let (_folder, args) = two_of_four();
        let ids = |id| {
            let found = for_view(&ClientArgs { id, config: args.config.clone(), ..Default::default() });
            found.unwrap().iter().filter_map(|one| one.id).collect::<Vec<_>>()
        };
        assert_eq!((ids(None), ids(Some(2))), (vec![1, 3, 2, 4], vec![2]));
    }

    #[test]
    fn the_address_of_a_node_of_this_machine_stands_for_its_socket_unless_a_token_is_given() {
        let (folder, args) = two_of_four();
        let dir = |url: &str, token_file: Option<&str>| {
            let (url, token_file) = (Some(url.to_string()), token_file.map(PathBuf::from));
            for_action(&AdminArgs { url, token_file, ..args.clone() }, None).unwrap()[0].node_dir.clone()
        };
        for url in ["http://127.0.0.1:18082/", "http://localhost:18082"] {
            assert_eq!(dir(url, None), Some(folder.path().join("cluster3")), "{url}");
            assert_eq!(dir(url, Some("t")), None);
        }
        assert_eq!(dir("http://127.0.0.1:18081", None), None, "its data is not here");
    }

    #[test]
    fn without_a_node_on_this_machine_an_action_says_so() {
        let error = for_action(&operate(&[]), None).unwrap_err().to_string();
        assert!(error.starts_with("/d contains no node."), "{error}");
    }

    #[test]
    fn a_listener_on_all_addresses_is_reached_by_loopback() {
        let url = |text: &str| base_url(text.parse().unwrap());
        assert_eq!(url("0.0.0.0:80"), "http://127.0.0.1:80");
        assert_eq!(url("[::]:80"), "http://[::1]:80");
        assert_eq!(url("10.0.0.1:80"), "http://10.0.0.1:80");
    }

    #[test]
    fn a_refusal_is_printed_with_the_nodes_own_reason() {
        assert_eq!(error_message(br#"{"error":"no such node"}"#), "no such node");
        assert_eq!(error_message(br#"{"error":{"code":1,"message":"no leader"}}"#), "no leader");
        assert_eq!(error_message(b"<html>"), "<html>");
        assert_eq!(error_message(b""), "no reason given");
    }

    #[test]
    fn a_token_that_others_can_read_is_refused() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("admin.token");
        std::fs::write(&path, "secret\n").unwrap();
        let mode = |mode| std::fs::set_permissions(&path, std::fs::Permissions::from_mode(mode)).unwrap();
        mode(0o644);
        assert!(matches!(read_token(&path), Err(CliError::TokenMode { mode: 0o644, .. })));
        mode(0o600);
        assert_eq!(read_token(&path).unwrap(), "secret");
    }

    #[tokio::test]
    async fn silence_everywhere_names_the_first_address_and_the_way_out() {
        let closed = || {
            let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
            let url = base_url(listener.local_addr().unwrap());
            Candidate { id: Some(7), url, ..Candidate::default() }
        };
        let candidates = [closed(), closed()];
        let error = get(&candidates, "/").await.unwrap_err().to_string();
        let url = &candidates[0].url;
        assert_eq!(
            error,
            format!(
                "no node responds at {url} (connection refused), nor at 1 more. \
                 To start one: erlmcp-node start --id 7"
            )
        );
    }
}
