//! Compares the pages in `docs/` with the schemas, and the examples with the pages.

#[path = "docs/citations.rs"]
mod citations;
#[path = "docs/schema.rs"]
mod schema;

use std::fs;
use std::path::{Path, PathBuf};

use schema::type_label;
use terraform_provider_etcd::plugin::block::{
    Action as _, DataSource as _, EphemeralResource as _, ListResource as _, Provider, Resource as _,
};
use terraform_provider_etcd::provider;

fn repository_root() -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR"))
}

fn read(path: impl AsRef<Path>) -> String {
    let path = repository_root().join(path);
    fs::read_to_string(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}

/// All files below a directory of the repository whose names end with `ending`.
fn files_with_suffix(dir: &str, ending: &str) -> Vec<PathBuf> {
    let mut found = Vec::new();
    let mut folders = vec![repository_root().join(dir)];
    while let Some(dir) = folders.pop() {
        for entry in fs::read_dir(&dir).unwrap_or_else(|error| panic!("{}: {error}", dir.display())) {
            let path = entry.unwrap().path();
            let hidden = path.file_name().is_some_and(|name| name.as_encoded_bytes()[0] == b'.');
            if path.is_dir() && !hidden {
                folders.push(path);
            } else if path.to_string_lossy().ends_with(ending) {
                found.push(path);
            }
        }
    }
    found.sort();
    found
}

#[test]
fn functions_have_pages_with_their_parameters() {
    for function in provider::provider().functions() {
        let page = read(format!("docs/functions/{}.md", function.name()));
        for parameter in function.parameters().into_iter().chain(function.optional_last_parameter()) {
            let listed = format!("`{}` ({})", parameter.name, type_label(&parameter.r#type));
            assert!(page.contains(&listed), "{}: {listed}", function.name());
        }
        let returns = format!("`{}`", function.name());
        assert!(page.contains(&returns), "{}", function.name());
    }
}

#[test]
fn every_environment_variable_is_on_the_providers_page() {
    let variables = |text: &str| {
        let mut found: Vec<String> = text
            .split(|c: char| !(c.is_ascii_uppercase() || c.is_ascii_digit() || c == '_'))
            .filter(|word| word.starts_with("ETCD_SSH_") && word.len() > "ETCD_SSH_".len())
            .map(str::to_owned)
            .collect();
        found.sort();
        found.dedup();
        found
    };
    let read_by_the_code =
        variables(&(read("src/config/ssh_settings.rs") + &read("src/config/ssh_settings/environment.rs")));
    assert!(read_by_the_code.len() > 5, "{read_by_the_code:?}");
    assert_eq!(variables(&read("docs/index.md")), read_by_the_code);
}

/// Where GitHub shows the repository's files.
const GITHUB_FILES_URL: &str = concat!(env!("CARGO_PKG_REPOSITORY"), "/blob/main/");

/// The pages that the registries don't show.
const NOT_IN_THE_REGISTRY: [&str; 3] = ["docs/architecture.md", "docs/benchmarks.md", "docs/earlier-builds.md"];

/// The registries show pages of `docs/` and nothing else of the repository, and no pictures of it. Only a link within
/// one directory is the same for both and for GitHub: OpenTofu's may keep `.md` in a path with a slash, and the URL of
/// Terraform's front page is one directory above its links.
#[test]
fn links_and_pictures_work_in_the_registry() {
    const REPOSITORY: &str = concat!(env!("CARGO_PKG_REPOSITORY"), "/");
    let raw = REPOSITORY.replace("//github.com/", "//raw.githubusercontent.com/");
    let mut wrong = Vec::new();
    for page in files_with_suffix("docs", ".md") {
        let name = page.strip_prefix(repository_root()).unwrap().display().to_string();
        if NOT_IN_THE_REGISTRY.contains(&name.as_str()) {
            continue;
        }
        let text = read(&page);
        let mut before = "";
        for (at, rest) in text.split("](").enumerate() {
            let link = rest.split(')').next().unwrap_or_default();
            let picture = before.rsplit_once('[').is_some_and(|(before, _)| before.ends_with('!'));
            let is_wrapped = before.rsplit_once('[').is_some_and(|(_, text)| text.contains('\n'));
            before = rest;
            if at == 0 || link.starts_with('#') {
                continue;
            }
            let ours = [(REPOSITORY, "blob/main/"), (REPOSITORY, "tree/main/"), (&raw, "main/")]
                .into_iter()
                .find_map(|(place, branch)| link.strip_prefix(place)?.strip_prefix(branch));
            let file = link.split('#').next().unwrap_or_default();
            let fault = match ours {
                Some(path) if !repository_root().join(path.split('#').next().unwrap_or_default()).exists() => {
                    "leads to no file"
                }
                None if link.starts_with(REPOSITORY) || link.starts_with(&raw) => "is not on the branch main",
                None if link.contains("://") => "",
                None if picture => "is a picture with a relative path",
                None if is_wrapped => "has a line break in its text, and OpenTofu's registry then keeps `.md`",
                None if file.contains('/') || name == "docs/index.md" => "needs the repository's URL",
                _ => "",
            };
            if !fault.is_empty() {
                wrong.push(format!("{name}: {link} {fault}"));
            }
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[test]
fn pages_of_the_registry_have_front_matter() {
    for page in files_with_suffix("docs", ".md") {
        let name = page.strip_prefix(repository_root()).unwrap().display().to_string();
        if NOT_IN_THE_REGISTRY.contains(&name.as_str()) {
            continue;
        }
        let text = read(&page);
        let front = text.strip_prefix("---\n").and_then(|text| text.split_once("\n---\n"));
        let (front, _) = front.unwrap_or_else(|| panic!("{name} has no front matter"));
        for key in ["page_title: \"", "description: |-\n  "] {
            assert!(front.contains(key), "{name}: {key}");
        }
        // The provider's own page has none.
        assert_eq!(
            front.contains("subcategory: \"") && !front.contains("subcategory: \"\""),
            name != "docs/index.md",
            "{name}: subcategory"
        );
    }
}

#[test]
fn links_between_files_resolve() {
    let mut pages = files_with_suffix("docs", ".md");
    pages.extend(files_with_suffix("examples", ".md"));
    pages.extend(
        ["README.md", "CHANGELOG.md", "CONTRIBUTING.md", "SECURITY.md"].map(|name| repository_root().join(name)),
    );
    let mut broken = Vec::new();
    for page in pages {
        let text = read(&page);
        for link in text.split("](").skip(1).filter_map(|rest| rest.split(')').next()) {
            let (file, anchor) = link.split_once('#').unwrap_or((link, ""));
            let target = if let Some(path) = file.strip_prefix(GITHUB_FILES_URL) {
                repository_root().join(path)
            } else if file.contains("://") {
                continue;
            } else if file.is_empty() {
                page.clone()
            } else {
                page.parent().unwrap_or(&page).join(file)
            };
            let known = target.exists() && (anchor.is_empty() || anchors(&read(&target)).contains(&anchor.to_owned()));
            if !known {
                broken.push(format!("{}: {link}", page.display()));
            }
        }
    }
    assert!(broken.is_empty(), "{}", broken.join("\n"));
}

/// The link targets within a page: explicit anchors, and headings as GitHub and the registry name them.
fn anchors(page: &str) -> Vec<String> {
    let explicit = page.split("<a id=\"").skip(1).filter_map(|rest| rest.split('"').next()).map(str::to_owned);
    let headings = page.lines().filter_map(|line| line.strip_prefix('#')).map(|line| {
        line.trim_start_matches('#')
            .trim()
            .to_lowercase()
            .chars()
            .filter(|c| c.is_alphanumeric() || matches!(c, ' ' | '-' | '_'))
            .map(|c| if c == ' ' { '-' } else { c })
            .collect()
    });
    explicit.chain(headings).collect()
}

#[test]
fn pages_show_the_examples_as_they_are() {
    let mut shown = vec![("examples/provider/provider.tf".to_owned(), "docs/index.md".to_owned())];
    let provider = provider::provider();
    for resource in provider.resources() {
        let name = resource.name();
        // A resource without an identity can't be imported.
        let examples = match resource.identity_attributes().is_empty() {
            true => &["resource.tf"][..],
            false => &["resource.tf", "import-by-identity.tf", "import.sh"],
        };
        for example in examples {
            shown.push((
                format!("examples/resources/{name}/{example}"),
                format!("docs/resources/{}.md", name.trim_start_matches("etcd_")),
            ));
        }
    }
    for data_source in provider.data_sources() {
        let name = data_source.name();
        shown.push((
            format!("examples/data-sources/{name}/data-source.tf"),
            format!("docs/data-sources/{}.md", name.trim_start_matches("etcd_")),
        ));
    }
    let mut add = |dir: &str, name: &str, example: &str| {
        let page = format!("docs/{dir}/{}.md", name.trim_start_matches("etcd_"));
        shown.push((format!("examples/{dir}/{name}/{example}"), page));
    };
    for one in provider.actions() {
        add("actions", one.name(), "action.tf");
    }
    for one in provider.ephemeral_resources() {
        add("ephemeral-resources", one.name(), "ephemeral-resource.tf");
    }
    for one in provider.list_resources() {
        add("list-resources", one.name(), "list-resource.tfquery.hcl");
    }
    for function in provider.functions() {
        let name = function.name();
        shown.push((format!("examples/functions/{name}/function.tf"), format!("docs/functions/{name}.md")));
    }
    for (example, page) in shown {
        let language = if example.ends_with(".sh") { "shell" } else { "terraform" };
        let block = format!("```{language}\n{}```\n", read(&example));
        assert!(read(&page).contains(&block), "{page} does not show {example} as it is");
    }
}

#[test]
fn the_readmes_of_modules_list_their_inputs_and_outputs() {
    let names = |text: &str, block: &str| -> Vec<String> {
        let found = text.lines().filter_map(|line| line.strip_prefix(block)?.split('"').nth(1));
        let mut found: Vec<String> = found.map(str::to_owned).collect();
        found.sort();
        found
    };
    let listed = |readme: &str, heading: &str| -> Vec<String> {
        let section = readme.split(heading).nth(1).unwrap_or_default();
        let section = section.split("\n## ").next().unwrap_or_default();
        let rows = section.lines().filter_map(|line| line.strip_prefix("| ")?.split(' ').next());
        // The table's own heading comes first.
        rows.skip(1).map(str::to_owned).collect()
    };
    for module in ["examples/modules/region", "examples/modules/cluster", "examples/modules/k3s-agent"] {
        let readme = read(format!("{module}/README.md"));
        let inputs = names(&read(format!("{module}/variables.tf")), "variable ");
        let outputs = names(&read(format!("{module}/outputs.tf")), "output ");
        assert!(!inputs.is_empty() && !outputs.is_empty(), "{module}");
        assert_eq!(listed(&readme, "\n## Inputs\n"), inputs, "{module}");
        assert_eq!(listed(&readme, "\n## Outputs\n"), outputs, "{module}");
    }
}

#[test]
fn examples_have_balanced_brackets() {
    for path in files_with_suffix("examples", ".tf") {
        if let Err(problem) = check_brackets_balanced(&read(&path)) {
            panic!("{}: {problem}", path.display());
        }
    }
}

/// The acceptance tests follow the README.
#[test]
fn get_started_has_the_readmes_first_cluster() {
    let (readme, guide) = (read("README.md"), read("docs/guides/get-started.md"));
    let (_, section) = readme.split_once("## First cluster").unwrap();
    let section = section.split("\n## ").next().unwrap();
    let blocks = section.split("```").skip(1).step_by(2).filter(|block| !block.starts_with("text"));
    let parts: Vec<&str> = blocks.flat_map(|block| block.split_once('\n').unwrap().1.split("\n\n")).collect();
    assert!(parts.len() > 5);
    for part in parts {
        assert!(guide.contains(part), "get-started.md lacks:\n{part}");
    }
}

#[test]
fn the_readmes_configuration_has_balanced_brackets() {
    let readme = read("README.md");
    let blocks: Vec<&str> = readme.split("```hcl\n").skip(1).filter_map(|rest| rest.split("```").next()).collect();
    assert!(!blocks.is_empty());
    for block in blocks {
        assert_eq!(check_brackets_balanced(block), Ok(()), "{block}");
    }
}

/// Whether brackets and quotes match outside comments. Checking more would need a parser.
fn check_brackets_balanced(text: &str) -> Result<(), String> {
    let mut open = Vec::new();
    for (number, line) in (1..).zip(text.lines()) {
        let mut quoted = false;
        let mut characters = line.chars().peekable();
        while let Some(character) = characters.next() {
            match character {
                '\\' if quoted => drop(characters.next()),
                '"' => quoted = !quoted,
                _ if quoted => {}
                '#' => break,
                '/' if characters.peek() == Some(&'/') => break,
                '{' | '[' | '(' => open.push((character, number)),
                '}' | ']' | ')' => {
                    let fits = open
                        .pop()
                        .is_some_and(|(opened, _)| matches!((opened, character), ('{', '}') | ('[', ']') | ('(', ')')));
                    if !fits {
                        return Err(format!("line {number}: {character} closes nothing"));
                    }
                }
                _ => {}
            }
        }
        if quoted {
            return Err(format!("line {number}: a quote is not closed"));
        }
    }
    match open.pop() {
        Some((character, line)) => Err(format!("line {line}: {character} is not closed")),
        None => Ok(()),
    }
}

#[test]
fn the_guide_has_the_consent_sentence_of_a_recovery() {
    let guide = read("docs/guides/quorum-loss.md");
    let lost = ["b1", "c1"].map(str::to_owned).into();
    let words =
        terraform_provider_etcd::core::membership::data::loss_acknowledgement::required_recovery_acknowledgement(
            "main", "a1", &lost,
        );
    assert!(guide.contains(&format!("accept_data_loss = {words:?}")), "{words}");
    assert!(guide.contains("survivor         = \"a1\"") && guide.contains("lost             = [\"b1\", \"c1\"]"));
}
