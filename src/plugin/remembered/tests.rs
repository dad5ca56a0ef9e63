use proptest::prelude::*;

use super::*;

const REMEMBERED_ATTRIBUTES: RememberedSpec = RememberedSpec {
    title_attribute: "name",
    revision_attribute: "place_revision",
    carry_over_attribute: "place_carried",
    change_ignored_attribute: "weather",
};

fn schema() -> Schema {
    let house = vec![Attribute::number("number").default(1), Attribute::string("door")];
    let place = vec![
        Attribute::string("name"),
        Attribute::new("houses", AttributeKind::MapNested(house)),
        Attribute::string("key").write_only(),
        Attribute::list("roads", Type::String),
    ];
    Schema {
        attributes: vec![
            Attribute::object("place", place)
                .required()
                .remembered_in_private_state(REMEMBERED_ATTRIBUTES),
            Attribute::string("place_revision").computed().use_state_for_unknown(),
            Attribute::string("place_carried").computed().sensitive(),
            Attribute::string("note"),
        ],
        ..Schema::default()
    }
}

fn arbitrary_optional_strings() -> impl Strategy<Value = Value> {
    prop_oneof![Just(Value::Null), ".{0,8}".prop_map(Value::from)]
}

fn arbitrary_place_values() -> impl Strategy<Value = Value> {
    let number = prop_oneof![
        any::<i64>().prop_map(Value::from),
        (-1e9..1e9f64)
            .prop_filter("Terraform has no fraction that is whole", |one| one.fract() != 0.0)
            .prop_map(Value::from),
        Just(Value::Null)
    ];
    let house = (number, arbitrary_optional_strings())
        .prop_map(|(number, door)| Value::object([("number", number), ("door", door)]));
    let houses = prop::collection::btree_map("[a-z]{1,4}", house, 0..4).prop_map(Value::Map);
    let roads = prop::collection::vec(".{0,5}".prop_map(Value::from), 0..3).prop_map(Value::List);
    (arbitrary_optional_strings(), houses, roads).prop_map(|(name, houses, roads)| {
        Value::object([
            ("name", name),
            ("houses", houses),
            ("key", Value::Null),
            ("roads", roads),
        ])
    })
}

fn state_with_place(place: Value) -> Value {
    Value::object([
        ("place", place),
        ("place_revision", Value::Null),
        ("place_carried", Value::Null),
        ("note", "n".into()),
    ])
}

/// Whether two states are equal in the way that Terraform compares them.
fn states_equal(one: &Value, other: &Value) -> bool {
    plan::values_equal(&attributes_type(&schema().attributes), one, other)
}

proptest! {
    #[test]
    fn remembered_values_come_back_unchanged(
        place in arbitrary_place_values(), private in prop::collection::vec(any::<u8>(), 0..40)
    ) {
        let (schema, state) = (schema(), state_with_place(place));
        let mut stored = state.clone();
        update_revisions(&schema, &mut stored, &[]);
        let revised = stored.clone();
        let sealed = encode_private_state(&extract_values(&schema, &mut stored), &private);
        prop_assert!(stored.get("place").is_null());
        let back = restore_values(&schema, stored, &sealed);
        prop_assert!(states_equal(&back.state, &revised), "{:?}", back.state);
        prop_assert_eq!(&back.block_private_state, &private);
        prop_assert_eq!(back.missing_attribute, None);
        // Again, and sealed again: nothing piles up.
        let mut again = back.state.clone();
        prop_assert_eq!(encode_private_state(&extract_values(&schema, &mut again), &back.block_private_state), sealed);
    }

    #[test]
    fn an_older_state_is_read_without_private_state(place in arbitrary_place_values(), private in "[a-z= ]{0,9}") {
        let (schema, state) = (schema(), state_with_place(place));
        let mut upgraded = state.clone();
        carry_over_values(&schema, &mut upgraded);
        prop_assert!(upgraded.get("place").is_null());
        let back = restore_values(&schema, upgraded.clone(), private.as_bytes());
        prop_assert!(states_equal(&Value::object([("place", back.state.get("place").clone())]),
            &Value::object([("place", state.get("place").clone())])));
        prop_assert_eq!(back.block_private_state, private.as_bytes());
        prop_assert_eq!(back.missing_attribute, None);
        // An upgrade of what was upgraded changes nothing: Terraform asks for it at each run.
        let mut twice = upgraded.clone();
        carry_over_values(&schema, &mut twice);
        prop_assert_eq!(twice, upgraded);
    }

    #[test]
    fn the_revision_changes_with_the_value(one in arbitrary_place_values(), other in arbitrary_place_values()) {
        let schema = schema();
        let (mut before, mut after) = (state_with_place(one), state_with_place(other));
        update_revisions(&schema, &mut before, &[]);
        let known = before.clone();
        update_revisions(&schema, &mut after, &[&known]);
        let same = before.get("place") == after.get("place");
        prop_assert_eq!(before.get("place_revision") == after.get("place_revision"), same);
    }
}

#[test]
fn a_revision_is_human_readable() {
    let house = || Value::object([("number", 1.into())]);
    let with = |houses: Vec<&str>| {
        let houses = houses.into_iter().map(|name| (name.to_owned(), house())).collect();
        let mut state = state_with_place(Value::object([("name", "main".into()), ("houses", Value::Map(houses))]));
        update_revisions(&schema(), &mut state, &[]);
        state.get("place_revision").as_str().unwrap().to_owned()
    };
    assert!(with(vec!["a", "b", "c"]).starts_with("main, 3 houses, "));
    assert!(with(vec!["a"]).starts_with("main, 1 house, "));
    assert_eq!(with(vec![]).len(), "main, 0 houses, ".len() + 8);
}

#[test]
fn values_with_the_same_short_digest_get_different_revisions() {
    let place = |name: &str| Value::object([("name", name.into())]);
    let mut other = state_with_place(place("b"));
    update_revisions(&schema(), &mut other, &[]);
    let text = other.get("place_revision").clone();
    let mut before = state_with_place(place("a"));
    before.set("place_revision", text.clone());
    update_revisions(&schema(), &mut other, &[&before]);
    assert_ne!(other.get("place_revision"), &text);
}

#[test]
fn an_unknown_value_has_no_revision() {
    let mut state = state_with_place(Value::object([("name", Value::Unknown)]));
    update_revisions(&schema(), &mut state, &[]);
    assert!(state.get("place_revision").is_unknown());
}

#[test]
fn the_configuration_is_taken_without_secrets_and_with_defaults() {
    let house = Value::object([("number", Value::Null), ("door", "d".into())]);
    let config = state_with_place(Value::object([
        ("name", "main".into()),
        ("houses", Value::object([("a", house)])),
        ("key", "hush".into()),
        ("roads", Value::Null),
    ]));
    let mut planned = state_with_place(Value::Null);
    assert!(terraform_omitted_values(&schema(), &config, &planned));
    fill_from_config(&schema(), &mut planned, &config);
    assert_eq!(planned.at_path(&["place", "key"]), &Value::Null);
    assert_eq!(planned.at_path(&["place", "houses", "a", "number"]), &1.into());
    assert!(!terraform_omitted_values(&schema(), &config, &planned));
}

#[test]
fn a_value_that_is_stored_nowhere_is_missing() {
    let state = state_with_place(Value::Null);
    assert_eq!(
        restore_values(&schema(), state.clone(), b"x").missing_attribute,
        Some("place")
    );
    assert_eq!(restore_values(&schema(), Value::Null, b"x").missing_attribute, None);
    // A damaged remembered value counts as missing. The block's own private state survives.
    for private in [&b"remembered=!!\nx"[..], b"remembered=e30=\nx"] {
        let recalled = restore_values(&schema(), state.clone(), private);
        assert_eq!(
            (recalled.missing_attribute, recalled.block_private_state),
            (Some("place"), b"x".to_vec())
        );
    }
}
