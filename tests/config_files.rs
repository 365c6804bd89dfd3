//! The shipped configuration files, `docs/reference/configuration.md` and `docs/reference/metrics.md` say
//! exactly what the program does.
//!
//! The two pages are made from the table of keys and the table of metrics: after a change of one,
//! `ERLMCP_REWRITE=1 cargo test --test config_files` writes them anew.
#![allow(clippy::unwrap_used, reason = "a test that cannot read its files has failed")]

use std::path::{Path, PathBuf};

use erlmcp::config::{self, Config, Key, Kind, Settings, Sources, ValueSource};
use erlmcp_ledger::Limits;

fn shipped(name: &str) -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("config").join(name)
}

fn read(files: &[&str]) -> Settings {
    let files = files.iter().map(|name| shipped(name)).collect();
    Settings::read(&Sources { files, ..Sources::default() }).unwrap()
}

/// Text of `cluster.toml`, without the upstreams that a user has appended as the README says.
fn cluster_toml() -> String {
    let text = std::fs::read_to_string(shipped("cluster.toml")).unwrap();
    text.split("\n[[upstream]]").next().unwrap().to_owned()
}

/// Configuration of node 1 from a file with this text.
fn load(text: &str) -> Config {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, text).unwrap();
    Config::load(1, &Sources { files: vec![file.path().to_owned()], ..Sources::default() }).unwrap()
}

#[track_caller]
fn is_rendered(name: &str, rendered: &str) {
    let path = PathBuf::from(env!("CARGO_MANIFEST_DIR")).join(name);
    if std::env::var_os("ERLMCP_REWRITE").is_some() {
        std::fs::write(&path, rendered).unwrap();
    }
    let found = std::fs::read_to_string(&path).unwrap_or_default();
    let line = found.lines().zip(rendered.lines()).position(|(a, b)| a != b);
    assert_eq!(found, rendered, "{name} differs from its table at line {line:?}");
}

#[test]
fn the_page_of_the_configuration_is_the_table_of_keys() {
    is_rendered("docs/reference/configuration.md", &config::document());
}

#[test]
fn the_page_of_the_metrics_is_the_table_of_metrics() {
    is_rendered("docs/reference/metrics.md", &erlmcp::telemetry::metrics::Metric::document());
}

#[test]
fn the_shipped_files_change_no_default() {
    for text in [cluster_toml(), std::fs::read_to_string(shipped("runtime.toml")).unwrap()] {
        assert_eq!(format!("{:#?}", load(&text).sections), format!("{:#?}", load("").sections));
    }
}

#[test]
fn the_shipped_file_does_not_override_the_variables_of_opentelemetry() {
    let environment = vec![("OTEL_EXPORTER_OTLP_ENDPOINT".to_owned(), "http://other:4318".to_owned())];
    let sources = Sources { files: vec![shipped("cluster.toml")], environment, ..Sources::default() };
    assert_eq!(Config::load(1, &sources).unwrap().sections.telemetry.otlp_endpoint, "http://other:4318");
}

#[test]
fn bench_toml_is_valid_and_changes_each_key_it_names() {
    let bench = read(&["bench.toml"]);
    Config::check(1, bench.clone()).unwrap();
    let default = read(&[]);
    let mut named = 0;
    for key in config::keys().filter(|key| !config::is_listed(key)) {
        let (value, origin) = bench.value(key.path).unwrap();
        if *origin != ValueSource::Default {
            named += 1;
            assert_ne!(value, default.value(key.path).unwrap().0, "{} is the default", key.path);
        }
    }
    assert!(named > 0);
}

#[test]
fn cluster_toml_is_valid_with_every_example_uncommented() {
    let text = cluster_toml();
    let is_example = |line: &&str| line.starts_with("[[") || line.contains(" = ");
    let lines = text.lines().map(|line| line.strip_prefix("# ").filter(is_example).unwrap_or(line));
    let config = load(&lines.collect::<Vec<_>>().join("\n"));
    let upstreams = config.sections.upstream.iter().map(|one| (one.command.is_some(), one.url.is_some()));
    assert_eq!(upstreams.collect::<Vec<_>>(), [(true, false), (false, true)]);
    assert_eq!((config.nodes.len(), config.sections.limits.tools.len()), (3, 2));
}

/// Keys that `config` resolves and hands on under another name: what of a `Config` stands for each.
const HANDED_ON: &[(&str, &str)] = &[
    ("cluster.port_base", "http_listen"),
    ("cluster.data_dir", "node_dir"),
    ("cluster.secret_file", "secret_file"),
    ("http.listen", "http_listen"),
    ("peer.listen", "peer_listen"),
    ("tcp.listen", "tcp_listen"),
    ("admin.listen", "admin_listen"),
    ("peer.advertise", "peer_advertise"),
    ("connections.insecure", "is_insecure_bind"),
    ("access.mode", "is_access_required"),
    ("admin.token_file", "admin_token_file"),
];

/// The code of every source file that may read a key: no comments, no tests, not the configuration itself.
fn readers(folder: &Path, found: &mut Vec<String>) {
    for entry in std::fs::read_dir(folder).unwrap() {
        let path = entry.unwrap().path();
        let is_ours = path.ends_with("src/config") || path.ends_with("src/config/mod.rs");
        if is_ours || path.to_string_lossy().ends_with("tests.rs") {
            continue;
        }
        if path.is_dir() {
            readers(&path, found);
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            let source = std::fs::read_to_string(&path).unwrap();
            let code = source.split("#[cfg(test)]\nmod ").next().unwrap();
            let lines = code.lines().filter(|line| !line.trim_start().starts_with("//"));
            found.push(lines.flat_map(|line| [line, "\n"]).collect());
        }
    }
}

/// Whether the code reads a field of this name, of whatever it may be.
fn names(code: &str, field: &str) -> bool {
    let is_word = |c: char| c.is_alphanumeric() || c == '_';
    code.match_indices(&format!(".{field}")).any(|(at, found)| !code[at + found.len()..].starts_with(is_word))
}

#[test]
fn every_key_has_a_reader() {
    let mut files = Vec::new();
    readers(&PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("src"), &mut files);
    let is_read = |key: &Key| match HANDED_ON.iter().find(|(path, _)| *path == key.path) {
        Some((_, field)) => files.iter().any(|code| names(code, field)),
        None => {
            // Fields of one name are many: who reads this one also names its section.
            let section = key.section().rsplit('.').next().unwrap();
            files.iter().any(|code| names(code, section) && names(code, key.name()))
        }
    };
    let ignored: Vec<_> = config::keys().filter(|key| !is_read(key)).map(|key| key.path).collect();
    assert!(ignored.is_empty(), "nothing reads these; read them, or remove them: {ignored:#?}");
}

#[test]
fn the_error_of_a_fixed_key_has_the_value_that_the_program_uses() {
    let root = PathBuf::from(env!("CARGO_MANIFEST_DIR"));
    let mut files = vec![std::fs::read_to_string(root.join("src/config/clients.rs")).unwrap()];
    readers(&root.join("src"), &mut files);
    let code = files.concat();
    let limits = Limits::default();
    for key in config::FIXED {
        let Kind::Fixed(value) = key.kind else { panic!("{} is not fixed", key.path) };
        let used = match key.path {
            "connections.tcp_nodelay" => code.contains("set_nodelay(true)").to_string(),
            "quota.drift_ppm" => limits.drift_ppm.to_string(),
            "quota.margin_ms" => limits.margin_ms.to_string(),
            _ => {
                let name = format!("const {}: ", key.name().to_uppercase());
                let (_, constant) = code.split_once(&name).unwrap_or_else(|| panic!("no {name}"));
                let (_, number) = constant.split_once(';').unwrap().0.split_once(" = ").unwrap();
                number.replace('_', "")
            }
        };
        assert_eq!(used, value, "{}", key.path);
    }
}
