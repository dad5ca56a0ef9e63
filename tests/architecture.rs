//! Checks which modules of the crate may import which. See the code map in `src/lib.rs`.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

/// Each layer, which is a top-level module or a crate, and the other layers that it may use.
const LAYERS: &[(&str, &[&str])] = &[
    ("core", &[]),
    ("ambient", &[]),
    ("input", &[]),
    ("plugin", &["ambient", "input"]),
    ("host", &["core", "ambient", "input"]),
    ("etcd", &["core", "ambient", "input", "host"]),
    ("store", &["core", "ambient", "input", "host", "etcd"]),
    ("config", &["core", "ambient", "input", "plugin", "host", "etcd", "store"]),
    ("fleet", &["core", "ambient", "input", "plugin", "host", "etcd", "store", "config"]),
    ("backend", &["core", "ambient", "input", "host", "etcd", "store", "config", "fleet"]),
    ("blocks", &["core", "ambient", "input", "plugin", "host", "etcd", "store", "config", "fleet", "backend"]),
    ("provider", &["plugin", "config", "fleet", "blocks"]),
];

/// The layers that are crates. The compiler enforces what they use.
const CRATES: [&str; 4] = ["ambient", "core", "input", "plugin"];

/// The directories of `blocks` that have one file or directory for each block.
const BLOCK_KIND_DIRS: [&str; 6] = ["resource", "data_source", "action", "ephemeral", "list", "function"];

fn collect_rust_files(path: &Path, found: &mut Vec<PathBuf>) {
    if path.is_dir() {
        for entry in std::fs::read_dir(path).unwrap() {
            collect_rust_files(&entry.unwrap().path(), found);
        }
    } else if path.extension().is_some_and(|e| e == "rs") {
        found.push(path.to_owned());
    }
}

/// The names that directly follow `crate::` in code, in a group (`crate::{a::B, c}`) too.
fn used_layers(code: &str) -> BTreeSet<String> {
    let code: String =
        code.lines().map(|line| line.split("//").next().unwrap_or_default()).collect::<Vec<_>>().join("\n");
    let word =
        |text: &str| -> String { text.trim_start().chars().take_while(|c| c.is_alphanumeric() || *c == '_').collect() };
    let mut names = BTreeSet::new();
    for (place, mark) in code.match_indices("crate::") {
        let rest = &code[place + mark.len()..];
        let Some(group) = rest.strip_prefix('{') else {
            names.insert(word(rest));
            continue;
        };
        names.insert(word(group));
        let mut depth = 0;
        for (at, c) in group.char_indices() {
            match c {
                '{' => depth += 1,
                '}' if depth == 0 => break,
                '}' => depth -= 1,
                ',' if depth == 0 => {
                    names.insert(word(&group[at + 1..]));
                }
                _ => {}
            }
        }
    }
    names
}

#[test]
fn layers_use_only_what_they_may() {
    let src = Path::new(env!("CARGO_MANIFEST_DIR")).join("src");
    let mut wrong = Vec::new();
    for (layer, allowed) in LAYERS {
        let mut files = Vec::new();
        for place in [src.join(layer), src.join(format!("{layer}.rs"))] {
            if place.exists() {
                collect_rust_files(&place, &mut files);
            }
        }
        assert!(!files.is_empty(), "the layer {layer} has no source");
        for file in files {
            for name in used_layers(&std::fs::read_to_string(&file).unwrap()) {
                let other_layer = LAYERS.iter().any(|(r, _)| *r == name) && name != *layer;
                if other_layer && !allowed.contains(&name.as_str()) {
                    wrong.push(format!("{}: {layer} must not use {name}", file.display()));
                }
            }
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[test]
fn no_block_uses_the_code_or_the_scripts_of_another() {
    let src = Path::new(env!("CARGO_MANIFEST_DIR")).join("src");
    let mut files = Vec::new();
    collect_rust_files(&src, &mut files);
    files.retain(|file| !file.ends_with("src/provider.rs") && !file.ends_with("blocks/resource/tests.rs"));
    files.retain(|file| *file != src.join("tests.rs"));
    let mut wrong = Vec::new();
    let src = src.join("blocks");
    for layer in BLOCK_KIND_DIRS.into_iter().filter(|kind| *kind != "function") {
        for entry in std::fs::read_dir(src.join(layer)).unwrap() {
            let block = entry.unwrap().path().with_extension("");
            let name = block.file_name().unwrap().to_string_lossy();
            // `invocation` is no block: it has the code that all actions share.
            if name == "invocation" {
                continue;
            }
            for file in files.iter().filter(|file| !file.with_extension("").starts_with(&block)) {
                let text = std::fs::read_to_string(file).unwrap();
                let mut marks = vec![format!("../{layer}/{name}"), format!("crate::blocks::{layer}::{name}")];
                if file.starts_with(src.join(layer)) {
                    marks.extend([format!("../{name}/"), format!("{layer}::{{")]);
                    // In a block's directory, `super` is that block.
                    let is_root = file.parent() == Some(&src.join(layer));
                    marks.push(format!("{}::{name}::", if is_root { "super" } else { "super::super" }));
                }
                marks.retain(|mark| text.contains(mark));
                wrong.extend(marks.iter().map(|mark| format!("{}: {mark}", file.display())));
            }
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

/// A block has schema, validation, plan and messages. It calls a backend for all that runs on a server.
#[test]
fn no_block_has_a_script() {
    let has_script = |code: &str| ["Script::", ".run_checked(", ".sh\")"].iter().any(|mark| code.contains(mark));
    let mut files = files_with(has_script);
    assert!(files.iter().any(|file| file.starts_with("backend/")), "the test sees no script");
    files.retain(|file| BLOCK_KIND_DIRS.iter().any(|kind| file.starts_with(&format!("blocks/{kind}/"))));
    assert!(files.is_empty(), "move the script to `backend`: {files:#?}");
}

#[test]
fn every_layer_has_a_dependency_rule() {
    let lib = std::fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join("src/lib.rs")).unwrap();
    let layers: BTreeSet<&str> =
        lib.lines().filter_map(|line| line.strip_prefix("pub mod ")?.strip_suffix(';')).chain(CRATES).collect();
    let known: BTreeSet<&str> = LAYERS.iter().map(|(layer, _)| *layer).collect();
    assert_eq!(layers, known);
}

#[test]
fn every_form_of_import_is_detected() {
    let code = "use crate::topology::Server; // crate::resource\nuse crate::{etcd::{config, unit}, host};\nfn f() { crate::plugin::run() }";
    let names = used_layers(code);
    let names: Vec<&str> = names.iter().map(String::as_str).collect();
    assert_eq!(names, ["etcd", "host", "plugin", "topology"]);
}

#[test]
fn only_the_transport_uses_the_ssh_library() {
    let src = Path::new(env!("CARGO_MANIFEST_DIR")).join("src");
    let mut files = Vec::new();
    collect_rust_files(&src, &mut files);
    files.retain(|file| !file.with_extension("").starts_with(src.join("host/ssh/libssh2")));
    files.retain(|file| std::fs::read_to_string(file).unwrap().replace("libssh2::", "").contains("ssh2::"));
    assert!(files.is_empty(), "{files:?}");
}

/// The code of a file without its tests and without white space.
fn compact_product_code(file: &Path) -> String {
    let relative = file.strip_prefix(env!("CARGO_MANIFEST_DIR")).unwrap();
    if relative.iter().any(|part| part == "tests") || file.ends_with("tests.rs") {
        return String::new();
    }
    let text = std::fs::read_to_string(file).unwrap();
    let product = text.split("mod tests {").next().unwrap_or_default();
    product.split_whitespace().collect()
}

/// Code outside the init module describes a service as a value (`host/init/unit_file_builder.rs`).
#[test]
fn only_the_init_module_writes_unit_files() {
    let src = Path::new(env!("CARGO_MANIFEST_DIR")).join("src");
    let mut files = Vec::new();
    collect_rust_files(&src, &mut files);
    let writes_unit = |file: &PathBuf| {
        // `&[Service]` is a slice.
        let code = compact_product_code(file).replace("&[", "");
        let sections = ["[Unit]", "[Service]", "[Timer]", "[Path]", "[Install]", "WantedBy=", "CapabilityBoundingSet="];
        sections.iter().any(|section| code.contains(section))
    };
    files.retain(writes_unit);
    assert_eq!(files.len(), 2, "{files:#?}");
    assert!(files.iter().all(|file| file.starts_with(src.join("host/init"))), "{files:#?}");
}

/// The ways to name an attribute by a string. The compiler refuses a string in `Value::get` and `Value::set`.
const ATTRIBUTE_STRING_PATTERNS: &[&str] =
    &["Attribute::", "Path::from_attribute", "Type::Object", "Value::object", ".at_path(&", ".set_entry(\""];

fn names_attribute_by_string(code: &str) -> bool {
    // Without an argument, `attribute` gives the schema of a field. The `entry` of Rust's maps takes an owned key.
    let code = code.replace(".attribute()", "");
    // Each preflight check declares its own switch.
    let code = code.replace("Attribute::bool(check.name)", "");
    let owned = |rest: &str| rest.split_once('"').is_some_and(|(_, rest)| rest.starts_with(".to_owned()"));
    code.contains(".attribute(")
        || code.split(".entry(\"").skip(1).any(|rest| !owned(rest))
        || ATTRIBUTE_STRING_PATTERNS.iter().any(|way| code.contains(way))
}

#[test]
fn only_declarations_name_attributes() {
    let src = Path::new(env!("CARGO_MANIFEST_DIR")).join("src");
    let mut files = vec![src.join("provider.rs")];
    for (layer, _) in LAYERS.iter().filter(|(_, used)| used.contains(&"plugin")) {
        collect_rust_files(&src.join(layer), &mut files);
    }
    files.retain(|file| !file.ends_with("config/declare.rs") && !file.ends_with("config/field.rs"));
    files.retain(|file| names_attribute_by_string(&compact_product_code(file)));
    assert!(files.is_empty(), "use `attributes!` and its fields: {files:#?}");
    let wrong = ["state.entry(\"id\")", "at.attribute(name)", "Path::from_attribute(\"id\")"];
    assert!(wrong.into_iter().all(names_attribute_by_string), "the test sees no string");
}

/// Patterns of code that reads the product's own messages, which is forbidden. Without white space, as lines may break
/// anywhere.
const MESSAGE_PARSING_PATTERNS: &[&str] = &[
    ".to_string().contains(",
    ".to_string().starts_with(",
    ".to_string().ends_with(",
    ".detail.contains(",
    ".detail.starts_with(",
    ".detail==",
    ".summary.contains(",
    ".summary.starts_with(",
    ".summary==",
];

/// Errors, findings and drift are values. One place renders each of them, and the only text that is read again is the
/// code in the attribute `drift`.
#[test]
fn no_decision_parses_a_message() {
    let src = Path::new(env!("CARGO_MANIFEST_DIR")).join("src");
    let mut files = Vec::new();
    collect_rust_files(&src, &mut files);
    let mut wrong = Vec::new();
    for file in files {
        let code = compact_product_code(&file);
        let drift = !file.with_extension("").starts_with(src.join("blocks/resource/member/drift"))
            && code.contains("(MEMBER.drift())");
        let found = MESSAGE_PARSING_PATTERNS.iter().filter(|one| code.contains(**one)).copied();
        let found = found.chain(drift.then_some("MEMBER.drift()")).collect::<Vec<_>>();
        if !found.is_empty() {
            wrong.push(format!("{}: {}", file.display(), found.join(", ")));
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

/// The lines of a file without its tests and comments.
fn product_code(file: &Path) -> String {
    if compact_product_code(file).is_empty() {
        return String::new();
    }
    let text = std::fs::read_to_string(file).unwrap();
    let mut lines: Vec<&str> = text.split("mod tests {").next().unwrap().lines().collect();
    lines.retain(|line| !line.trim_start().starts_with("//"));
    lines.join("\n")
}

/// The files below `src` for whose product code `has` is true.
fn files_with(has: impl Fn(&str) -> bool) -> Vec<String> {
    let src = Path::new(env!("CARGO_MANIFEST_DIR")).join("src");
    let mut files = Vec::new();
    collect_rust_files(&src, &mut files);
    files.retain(|file| has(&product_code(file)));
    files.sort();
    let name = |file: &PathBuf| file.strip_prefix(&src).unwrap().to_string_lossy().replace('\\', "/");
    files.iter().map(name).collect()
}

/// Code that searches a text for a phrase counts as reading a message. Only one file may do that for each external
/// program.
#[test]
fn each_foreign_program_has_one_reader_of_its_messages() {
    let is_phrase = |rest: &str| rest.split('"').next().unwrap().split_whitespace().count() > 1;
    let ways = [".contains(\"", ".starts_with(\"", ".ends_with(\"", " has(\""];
    let reads = |code: &str| ways.iter().any(|way| code.split(*way).skip(1).any(is_phrase));
    let readers = [
        // The upgrade of old states, which have sentences without a code.
        "blocks/resource/member/drift/v0_state_upgrade.rs",
        "core/topology/dial_result.rs",
        "etcd/api/rejection_reason.rs",
        "host/connection/shell_tunnel.rs",
        // The C library's texts for a failed disk.
        "host/errors.rs",
        "host/root_shell/protocol.rs",
        "host/ssh/libssh2/key_login_failure.rs",
    ];
    assert_eq!(files_with(reads), readers);
}

#[test]
fn the_wall_clock_and_randomness_have_one_place_each() {
    let with_any = |marks: &[&str]| files_with(|code| marks.iter().any(|mark| code.contains(mark)));
    let clock = ["SystemTime::now", "DateTime::now", "EPOCH.elapsed"];
    assert_eq!(with_any(&clock), ["ambient/clock.rs"]);
    assert_eq!(with_any(&["getrandom", "rand::", "RandomState"]), ["ambient/random.rs"]);
}

#[test]
fn the_loops_share_one_survey_and_one_lock() {
    let has_no_body = |signature: &str| signature.chars().find(|c| ";{".contains(*c)) == Some(';');
    let declares = |code: &str| {
        ["fn survey_members(", "fn acquire_cluster_lock("].iter().any(|name| code.split(name).skip(1).any(has_no_body))
    };
    let declared = files_with(declares);
    assert_eq!(declared, ["core/reconcile/backend_traits/etcd_admin.rs"]);
    let taken = files_with(|code| code.contains(".acquire_cluster_lock_unless_held("));
    assert_eq!(taken, ["core/reconcile/backend_traits/etcd_admin.rs"]);
}

/// A scenario of the simulation has to repeat exactly. The layer rules already keep this code from `ambient`.
#[test]
fn decisions_and_loops_do_not_differ_between_runs() {
    let differs = |code: &str| {
        let unpaused = ["std::time::Instant", "std::time::SystemTime", "std::thread"];
        let dense: String = code.split_whitespace().collect();
        qualified_paths(code).iter().any(|path| unpaused.iter().any(|one| path.starts_with(one)))
            || code.contains("HashMap")
            || code.contains("HashSet")
            // Without `biased`, tokio picks a branch at random.
            || dense.matches("select!").count() != dense.matches("select!{biased;").count()
    };
    let mut wrong = files_with(differs);
    wrong.retain(|file| file.starts_with("core/"));
    assert!(wrong.is_empty(), "{wrong:#?}");
    let samples = ["use std::time::{Duration, Instant};", "select! { () = one => {} }"];
    assert!(samples.into_iter().all(differs), "the test sees nothing");
}

/// Code outside the files for warnings only makes a value of an enum `Warning`, so each warning has a code. The
/// protocol has two of its own.
#[test]
fn warnings_are_rendered_in_their_own_files() {
    let src = Path::new(env!("CARGO_MANIFEST_DIR")).join("src");
    let mut files = Vec::new();
    collect_rust_files(&src, &mut files);
    files.retain(|file| {
        let code = compact_product_code(file);
        let ways = ["Diagnostic::warning(", ".into_warning(", "severity:Severity::Warning", ".severity=Severity::"];
        ways.iter().any(|way| code.contains(way))
    });
    assert!(files.contains(&src.join("config/warnings.rs")), "the test sees no warning");
    files.retain(|file| {
        !file.ends_with("warnings.rs")
            && !file.with_file_name("").ends_with("warnings")
            && !file.starts_with(src.join("plugin"))
    });
    assert!(files.is_empty(), "add a function in `warnings.rs`: {files:#?}");
}

/// An error that says "This step changed nothing" or the like is a refusal, so its function gives it a code.
#[test]
fn refusals_have_a_code() {
    let exempt = [
        // The caller gives the code.
        "other_cluster_files_error(",
        // These report a timeout, and an invalid configuration of the provider.
        "take_snapshot(",
        "run(&self) -> Result<TakenSnapshot",
        "report_connection_error(self, error: &ConnectionError)",
    ];
    let lacks_code = |code: &str| {
        // A delete says this if the provider is not configured.
        let code = code.replace("(error.to_string(), \"This step changed nothing.\")", "");
        code.split("fn ").any(|function| {
            let refuses = function.contains("Diagnostic::error(")
                && ["othing was ", "changed nothing"].iter().any(|words| function.contains(words));
            refuses && !function.contains("_code(") && !exempt.iter().any(|one| function.starts_with(one))
        })
    };
    let sample = "fn refuse() { Diagnostic::error(summary, \"This step changed nothing.\") }";
    assert!(lacks_code(sample), "the test sees no refusal");
    let files = files_with(lacks_code);
    assert!(files.is_empty(), "add a function in `refusals.rs`: {files:#?}");
}

/// All paths with `::` in code, with groups such as `a::{b, c}` spelt out.
fn qualified_paths(code: &str) -> Vec<String> {
    let (mut found, mut groups, mut word) = (Vec::new(), Vec::<String>::new(), String::new());
    let lines = code.lines().map(|line| line.split("//").next().unwrap_or_default());
    for letter in lines.flat_map(|line| line.chars().chain(['\n'])) {
        if letter.is_alphanumeric() || "_:".contains(letter) {
            word.push(letter);
        } else if letter == '{' && word.ends_with("::") {
            groups.push(std::mem::take(&mut word));
        } else {
            if !word.is_empty() {
                found.push(groups.concat() + &std::mem::take(&mut word));
            }
            if letter == '}' {
                groups.pop();
            }
        }
    }
    found.retain(|path| path.contains("::"));
    found
}

/// The modules that each module imports, but those that contain it.
type Imports = BTreeMap<PathBuf, BTreeSet<PathBuf>>;

/// The product's code, by the module's path from `src`.
fn code_by_module() -> BTreeMap<PathBuf, String> {
    let src = Path::new(env!("CARGO_MANIFEST_DIR")).join("src");
    let mut files = Vec::new();
    collect_rust_files(&src, &mut files);
    let modules = files.iter().map(|file| {
        let mut module = file.strip_prefix(&src).unwrap().with_extension("");
        if module.ends_with("mod") || module.ends_with("lib") {
            module.pop();
        }
        let text = std::fs::read_to_string(file).unwrap();
        (module, text.split("mod tests {").next().unwrap().to_owned())
    });
    let mut code: BTreeMap<PathBuf, String> = modules.collect();
    code.retain(|module, _| !module.iter().any(|part| part == "tests" || part == "simulation"));
    code
}

fn import_graph(code: &BTreeMap<PathBuf, String>) -> Imports {
    let resolve = |from: &Path, path: &str| {
        let mut at = from.to_owned();
        for part in path.split("::") {
            match part {
                "crate" => at = CRATES.iter().find(|name| from.starts_with(name)).into_iter().collect(),
                "super" => drop(at.pop()),
                name => at.push(name),
            }
        }
        let module = at.ancestors().find(|module| code.contains_key(*module))?;
        (!from.starts_with(module)).then(|| module.to_owned())
    };
    let of_module = |(from, text): (&PathBuf, &String)| {
        (from.clone(), qualified_paths(text).iter().filter_map(|path| resolve(from, path)).collect())
    };
    code.iter().map(of_module).collect()
}

/// Reduces the imports to those between the parts of layers. A part is a file directly in a layer, or a directory with
/// all that is in it.
fn imports_between_parts(imports: &Imports) -> Imports {
    let part = |module: &PathBuf| module.iter().take(2).collect::<PathBuf>();
    let mut parts = Imports::new();
    for (from, used) in imports {
        let others = used.iter().map(part).filter(|other| *other != part(from));
        parts.entry(part(from)).or_default().extend(others);
    }
    parts
}

/// The modules that are part of an import cycle, or lead to one.
fn modules_in_cycles(mut imports: Imports) -> Imports {
    while let Some(leaf) = imports.iter().find_map(|(leaf, used)| used.is_empty().then(|| leaf.clone())) {
        imports.remove(&leaf);
        for used in imports.values_mut() {
            used.remove(&leaf);
        }
    }
    imports
}

#[test]
fn files_have_no_import_cycle() {
    let mut code = code_by_module();
    assert_eq!(modules_in_cycles(import_graph(&code)), Imports::new());
    code.insert(
        "backend/etcd/member/derived_settings".into(),
        "use super::{desired_file, observe::ObserveOptions};".into(),
    );
    assert!(!modules_in_cycles(import_graph(&code)).is_empty(), "the test sees no cycle");
}

#[test]
fn the_parts_of_a_layer_have_no_import_cycle() {
    let mut code = code_by_module();
    assert_eq!(modules_in_cycles(imports_between_parts(&import_graph(&code))), Imports::new());
    code.insert("fleet/servers/new".into(), "use crate::fleet::members::observe_service;".into());
    assert!(modules_in_cycles(import_graph(&code)).is_empty());
    assert!(!modules_in_cycles(imports_between_parts(&import_graph(&code))).is_empty(), "the test sees no cycle");
}

#[test]
fn only_the_loops_use_another_part_of_the_core() {
    let mut parts = imports_between_parts(&import_graph(&code_by_module()));
    parts.retain(|part, used| part.parent() == Some(Path::new("core")) && !used.is_empty());
    let loops = ("core/reconcile".into(), ["core/access".into(), "core/membership".into()].into());
    assert_eq!(parts, Imports::from([loops]));
}
