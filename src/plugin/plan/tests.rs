//! Tests for each rule of the shared planning.

use super::*;

fn nested_set_attribute(name: &'static str, attributes: Vec<Attribute>) -> Attribute {
    Attribute { kind: AttributeKind::SetNested(attributes), ..Attribute::string(name) }
}

fn schema(attributes: Vec<Attribute>) -> Schema {
    Schema { attributes, ..Schema::default() }
}

fn key_value_object(key: &str, value: impl Into<Value>) -> Value {
    Value::object([("key", key.into()), ("value", value.into())])
}

fn object_with_tags(items: Vec<Value>) -> Value {
    Value::object([("tags", items.into())])
}

#[test]
fn set_elements_are_matched_by_their_configured_values() {
    let value = || Attribute::string("value").optional_computed().use_state_for_unknown();
    let schema = schema(vec![
        nested_set_attribute("tags", vec![Attribute::string("key").required(), value()]),
        Attribute::string("note"),
    ]);
    let config = object_with_tags(vec![key_value_object("a", Value::Null), key_value_object("b", "given")]);
    let created = plan_from_schema(&schema, &Value::Null, config.clone(), &config);
    assert_eq!(
        created.get("tags").as_list().unwrap(),
        [key_value_object("a", Value::Unknown), key_value_object("b", "given")]
    );
    let prior = object_with_tags(vec![key_value_object("b", "given"), key_value_object("a", "made")]);
    assert_eq!(
        plan_from_schema(
            &schema,
            &prior,
            object_with_tags(vec![key_value_object("a", "made"), key_value_object("b", "given")]),
            &config
        ),
        prior
    );
    let mut changed = object_with_tags(vec![key_value_object("a", Value::Null), key_value_object("b", "given")]);
    changed.set("note", "new");
    let planned = plan_from_schema(&schema, &prior, changed.clone(), &changed);
    assert_eq!(planned.get("tags").as_list().unwrap(), [key_value_object("a", "made"), key_value_object("b", "given")]);
}

#[test]
fn the_order_in_sets_is_no_change() {
    let of = Type::Set(Box::new(Type::String));
    let set = |items: [&str; 2]| Value::List(items.map(Value::from).to_vec());
    assert!(values_equal(&of, &set(["a", "b"]), &set(["b", "a"])));
    assert!(!values_equal(&of, &set(["a", "a"]), &set(["a", "b"])));
    assert!(!values_equal(&Type::List(Box::new(Type::String)), &set(["a", "b"]), &set(["b", "a"])));
}

#[test]
fn a_default_object_gets_its_nested_defaults() {
    let inner = vec![Attribute::number("port").default(22), Attribute::string("made").computed()];
    let mut ssh = Attribute::object("ssh", inner);
    ssh = ssh.default(Value::object([]));
    let config = Value::object([("ssh", Value::Null)]);
    let planned = plan_from_schema(&schema(vec![ssh]), &Value::Null, config.clone(), &config);
    let expected = Value::object([("port", 22.into()), ("made", Value::Unknown)]);
    assert_eq!(planned.get("ssh"), &expected);
}

#[test]
fn unknown_values_are_left_alone() {
    let schema =
        schema(vec![Attribute::new("servers", AttributeKind::MapNested(vec![Attribute::number("port").default(22)]))]);
    let config = Value::object([("servers", Value::Unknown)]);
    assert_eq!(plan_from_schema(&schema, &Value::Null, config.clone(), &config), config);
    let config = Value::object([("servers", Value::object([("a1", Value::Unknown)]))]);
    assert_eq!(plan_from_schema(&schema, &Value::Null, config.clone(), &config), config);
}

#[test]
fn replacement_is_detected_in_collections_and_added_or_removed_items() {
    let key = || Attribute::string("key").requires_replace();
    let schema = schema(vec![
        Attribute::new("list", AttributeKind::ListNested(vec![key()])),
        nested_set_attribute("tags", vec![key(), Attribute::string("value")]),
        Attribute::new("map", AttributeKind::MapNested(vec![key()])),
    ]);
    let one = |key: &str| Value::object([("key", key.into())]);
    let prior = Value::object([
        ("list", vec![one("a"), one("b")].into()),
        ("tags", vec![one("a")].into()),
        ("map", Value::object([("gone", one("a")), ("same", one("a"))])),
    ]);
    let planned = Value::object([
        ("list", vec![one("a"), one("c"), one("d")].into()),
        ("tags", vec![one("b")].into()),
        ("map", Value::object([("new", one("a")), ("same", one("a"))])),
    ]);
    let paths: Vec<String> =
        paths_requiring_replace(&schema, &prior, &planned).iter().map(ToString::to_string).collect();
    assert_eq!(paths, ["list[1].key", "list[2].key", "tags", "map[\"gone\"].key", "map[\"new\"].key"]);
    assert_eq!(paths_requiring_replace(&schema, &prior, &prior), []);
    assert_eq!(paths_requiring_replace(&schema, &Value::Null, &planned), []);
}

#[test]
fn write_only_values_are_found_and_taken_out_at_any_depth() {
    let secret = || Attribute::string("secret").write_only();
    let schema = schema(vec![
        secret(),
        Attribute::object("one", vec![secret()]),
        Attribute::new("many", AttributeKind::MapNested(vec![secret()])),
        Attribute::new("list", AttributeKind::ListNested(vec![secret()])),
    ]);
    let hush = || Value::object([("secret", "hush".into())]);
    let mut config = Value::object([
        ("secret", "hush".into()),
        ("one", hush()),
        ("many", Value::object([("a", hush())])),
        ("list", vec![hush()].into()),
    ]);
    let found = errors_for_write_only_values(&schema, &config);
    let paths: Vec<String> = found.iter().filter_map(|one| one.path.as_ref().map(ToString::to_string)).collect();
    assert_eq!(paths, ["secret", "one.secret", "many[\"a\"].secret", "list[0].secret"]);
    set_write_only_to_null(&schema.attributes, &mut config);
    assert!(errors_for_write_only_values(&schema, &config).is_empty());
}

/// A search for each element would not end before the test is killed.
#[test]
fn a_large_set_of_arguments_is_planned_in_any_order() {
    let attributes = vec![Attribute::string("key").required(), Attribute::string("value").required()];
    let schema = schema(vec![nested_set_attribute("tags", attributes)]);
    let tag = |number: u32| key_value_object(&number.to_string(), "same");
    let prior = object_with_tags((0..100_000).map(tag).collect());
    let reversed = object_with_tags((0..100_000).rev().map(tag).collect());
    assert!(plan_from_schema(&schema, &prior, reversed.clone(), &reversed) == prior);
    let shifted = object_with_tags((1..100_001).map(tag).collect());
    assert!(plan_from_schema(&schema, &prior, shifted.clone(), &shifted) == shifted);
}
