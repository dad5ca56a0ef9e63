//! The section "Schema" of each page. If it differs from the schema, `DOCS_UPDATE=1 cargo test --test docs` writes it
//! again.

use std::collections::BTreeMap;

use terraform_provider_etcd::config::field::MAX_FIELD_NESTING_DEPTH;
use terraform_provider_etcd::plugin::block::{
    Action as _, DataSource as _, EphemeralResource as _, ListResource as _, Provider, Resource as _,
};
use terraform_provider_etcd::plugin::schema::{Attribute, AttributeKind, Presence, Type};
use terraform_provider_etcd::provider;

use super::{read, repository_root};

/// Each attribute's section and label, by the path of its object ("" at the top) and its name.
type AttributeListing = BTreeMap<String, BTreeMap<String, (String, String)>>;

pub(super) fn type_label(r#type: &Type) -> String {
    match r#type {
        Type::Bool => "Boolean".to_owned(),
        Type::Number => "Number".to_owned(),
        Type::String => "String".to_owned(),
        Type::Dynamic => "Dynamic".to_owned(),
        Type::List(of) => format!("List of {}", type_label(of)),
        Type::Set(of) => format!("Set of {}", type_label(of)),
        Type::Map(of) => format!("Map of {}", type_label(of)),
        Type::Object(_) => "Object".to_owned(),
        Type::Tuple(_) => "Tuple".to_owned(),
    }
}

fn label(attribute: &Attribute) -> String {
    let mut label = match &attribute.kind {
        AttributeKind::Plain(r#type) => type_label(r#type),
        AttributeKind::SingleNested(_) => "Attributes".to_owned(),
        AttributeKind::ListNested(_) => "Attributes List".to_owned(),
        AttributeKind::SetNested(_) => "Attributes Set".to_owned(),
        AttributeKind::MapNested(_) => "Attributes Map".to_owned(),
    };
    if attribute.sensitive {
        label.push_str(", Sensitive");
    }
    if attribute.write_only || attribute.kept_in_private_state.is_some() {
        label.push_str(", Write-only");
    }
    label
}

fn section(attribute: &Attribute) -> &'static str {
    match attribute.presence {
        Presence::Required => "Required",
        Presence::Optional | Presence::OptionalComputed => "Optional",
        Presence::Computed => "Read-Only",
    }
}

/// For an object that several blocks take whole: the resource page that describes it, and the object's path on that
/// page. `None` for other attributes, and on that page itself.
fn documenting_page(page: &str, attribute: &Attribute) -> Option<(&'static str, &'static str)> {
    let (home, path) = match attribute.name {
        "cluster" if page.contains("k3s") => ("resources/k3s_cluster.md", ""),
        "cluster" => ("resources/cluster.md", ""),
        "servers" => ("resources/server.md", ""),
        _ => return None,
    };
    (nested_attributes(attribute).is_some() && page != format!("docs/{home}")).then_some((home, path))
}

fn nested_attributes(attribute: &Attribute) -> Option<&[Attribute]> {
    match &attribute.kind {
        AttributeKind::Plain(_) => None,
        AttributeKind::SingleNested(nested)
        | AttributeKind::ListNested(nested)
        | AttributeKind::SetNested(nested)
        | AttributeKind::MapNested(nested) => Some(nested),
    }
}

fn link_to(page: &str, (home, _): (&str, &str)) -> String {
    let target = match home.strip_prefix("resources/") {
        Some(name) if page.starts_with("docs/resources/") => name.to_owned(),
        _ => format!("{}docs/{home}", super::GITHUB_FILES_URL),
    };
    let owner = if home == "resources/server.md" { "their" } else { "its" };
    format!("(see [{owner} attributes]({target}#schema))")
}

/// Checks that the page `home` lists these attributes at `path`, with their types.
fn assert_described_at(home: &str, path: &str, attributes: &[Attribute]) {
    let page = format!("docs/{home}");
    let listing = list_documented_attributes(&read(&page));
    let bare = |label: &str| label.split(',').next().map(str::to_owned);
    for attribute in attributes {
        if (home, path) == ("resources/cluster.md", "") && ["pool", "datastore", "addresses"].contains(&attribute.name)
        {
            assert_described_at("resources/k3s_cluster.md", "", std::slice::from_ref(attribute));
            continue;
        }
        let listed = listing.get(path).and_then(|here| here.get(attribute.name));
        let found = listed.and_then(|(_, label)| bare(label));
        assert_eq!(found, bare(&label(attribute)), "{page}: {path}: {}", attribute.name);
        let below = format!("{path}.{}", attribute.name);
        let (home, below) = self::documenting_page(&page, attribute).unwrap_or((home, below.trim_start_matches('.')));
        assert_described_at(home, below, nested_attributes(attribute).unwrap_or_default());
    }
}

/// Lists the attributes in the page's section "Schema".
fn list_documented_attributes(page: &str) -> AttributeListing {
    let mut listing = AttributeListing::new();
    let Some((_, schema)) = page.split_once("\n## Schema\n") else {
        return listing;
    };
    let schema = schema.split("\n## ").next().unwrap_or_default();
    let (mut path, mut list) = (String::new(), String::new());
    for line in schema.lines() {
        if let Some(nested) = line.strip_prefix("### Nested Schema for `") {
            path = nested.trim_end_matches('`').to_owned();
        } else if let Some(name) = line.strip_prefix("### ") {
            list = name.to_owned();
        } else if let Some(name) = line.strip_suffix(':').filter(|name| !name.contains(' ')) {
            list = name.to_owned();
        } else if let Some((name, rest)) = line.strip_prefix("- `").and_then(|line| line.split_once("` (")) {
            let label = rest.split(')').next().unwrap_or_default();
            let here = listing.entry(path.clone()).or_default();
            here.insert(name.to_owned(), (list.clone(), label.to_owned()));
        }
    }
    listing
}

/// Renders the attribute lists of one object, and then those of its nested objects.
fn render(page: &str, path: &[&str], attributes: &[Attribute]) -> String {
    let anchor = |path: &[&str]| format!("nestedatt--{}", path.join("--"));
    let mut text = match path {
        [] => String::new(),
        _ => format!("\n<a id=\"{}\"></a>\n### Nested Schema for `{}`\n", anchor(path), path.join(".")),
    };
    let mut below = String::new();
    for list in ["Required", "Optional", "Read-Only"] {
        let mut heading = match path {
            [] => format!("\n### {list}\n\n"),
            _ => format!("\n{list}:\n\n"),
        };
        for attribute in attributes.iter().filter(|one| section(one) == list) {
            let mut description = attribute.description.to_owned();
            if let Some(home) = documenting_page(page, attribute) {
                description += &format!(" {}", link_to(page, home));
            } else if let Some(nested) = nested_attributes(attribute) {
                let path = [path, &[attribute.name]].concat();
                description += &format!(" (see [below for nested schema](#{}))", anchor(&path));
                below += &render(page, &path, nested);
            }
            text += &std::mem::take(&mut heading);
            text += &format!("- `{}` ({}) {description}\n", attribute.name, label(attribute));
        }
    }
    text + &below
}

fn with_regenerated_schema(page: &str, text: &str, attributes: &[Attribute]) -> String {
    let (before, rest) = text.split_once("\n## Schema\n").unwrap_or((text, ""));
    let after = rest.find("\n## ").map_or("", |start| &rest[start..]);
    format!("{before}\n## Schema\n{}{after}", render(page, &[], attributes))
}

/// The greatest number of names in the path of a field. The elements of a collection start their own paths.
fn max_nesting_depth(attributes: &[Attribute], around: usize) -> usize {
    let each = attributes.iter().map(|one| match &one.kind {
        AttributeKind::Plain(_) => 0,
        AttributeKind::SingleNested(nested) => max_nesting_depth(nested, around + 1),
        AttributeKind::ListNested(nested) | AttributeKind::SetNested(nested) | AttributeKind::MapNested(nested) => {
            max_nesting_depth(nested, 0)
        }
    });
    each.fold(around + 1, usize::max)
}

fn assert_documented(page: &str, attributes: &[Attribute]) {
    assert!(max_nesting_depth(attributes, 0) <= MAX_FIELD_NESTING_DEPTH, "{page}: raise DEEPEST");
    let generated = with_regenerated_schema(page, &read(page), attributes);
    if std::env::var_os("DOCS_UPDATE").is_some() {
        std::fs::write(repository_root().join(page), &generated).unwrap();
    }
    let text = read(page);
    let first_difference = text.lines().zip(generated.lines()).find(|(written, generated)| written != generated);
    assert!(text == generated, "{page} differs from its schema; DOCS_UPDATE=1 writes it: {first_difference:#?}");
    for attribute in attributes {
        if let Some(home) = documenting_page(page, attribute) {
            assert_described_at(home.0, home.1, nested_attributes(attribute).unwrap_or_default());
        }
    }
}

#[test]
fn pages_list_exactly_what_the_schemas_have() {
    let provider = provider::provider();
    assert_documented("docs/index.md", &provider.schema().attributes);
    for resource in provider.resources() {
        let name = resource.name().trim_start_matches("etcd_");
        assert_documented(&format!("docs/resources/{name}.md"), &resource.schema().attributes);
    }
    for data_source in provider.data_sources() {
        let name = data_source.name().trim_start_matches("etcd_");
        assert_documented(&format!("docs/data-sources/{name}.md"), &data_source.schema().attributes);
    }
    let short = |name: &'static str| name.trim_start_matches("etcd_");
    for one in provider.actions() {
        let page = format!("docs/actions/{}.md", short(one.name()));
        assert_documented(&page, &one.schema().attributes);
    }
    for one in provider.ephemeral_resources() {
        let page = format!("docs/ephemeral-resources/{}.md", short(one.name()));
        assert_documented(&page, &one.schema().attributes);
    }
    for one in provider.list_resources() {
        let page = format!("docs/list-resources/{}.md", short(one.name()));
        assert_documented(&page, &one.schema().attributes);
    }
}
