use proptest::prelude::*;

use super::*;

const SAMPLE_COMPANION_NAMES: CompanionAttributeNames = CompanionAttributeNames {
    revision_label_attribute: "name",
    revision_text_attribute: "place_revision",
    state_upgrade_carry_over_attribute: "place_carried",
    attribute_whose_changes_are_ignored: "weather",
    renewed_map_attribute: None,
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
            Attribute::object("place", place).required().write_only_kept_in_private_state(SAMPLE_COMPANION_NAMES),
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

fn arbitrary_write_only_objects() -> impl Strategy<Value = Value> {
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
        Value::object([("name", name), ("houses", houses), ("key", Value::Null), ("roads", roads)])
    })
}

fn state_with_write_only_object(place: Value) -> Value {
    Value::object([
        ("place", place),
        ("place_revision", Value::Null),
        ("place_carried", Value::Null),
        ("note", "n".into()),
    ])
}

/// Whether two states are equal in the way that Terraform compares them.
fn states_equal(one: &Value, other: &Value) -> bool {
    plan::values_equal(&object_type_of_attributes(&schema().attributes), one, other)
}

proptest! {
    #[test]
    fn remembered_values_come_back_unchanged(
        place in arbitrary_write_only_objects(), private in prop::collection::vec(any::<u8>(), 0..40)
    ) {
        let (schema, state) = (schema(), state_with_write_only_object(place));
        let mut stored = state.clone();
        update_revision_attributes(&schema, &mut stored, &[]);
        let revised = stored.clone();
        let sealed = encode_private_state(&take_values_for_private_state(&schema, &mut stored), &private);
        prop_assert!(stored.get("place").is_null());
        let back = restore_values_from_private_state(&schema, stored, &sealed);
        prop_assert!(states_equal(&back.state, &revised), "{:?}", back.state);
        prop_assert_eq!(&back.block_private_state, &private);
        prop_assert_eq!(back.attribute_with_lost_value, None);
        // Again, and sealed again: nothing piles up.
        let mut again = back.state.clone();
        prop_assert_eq!(encode_private_state(&take_values_for_private_state(&schema, &mut again), &back.block_private_state), sealed);
    }

    #[test]
    fn an_older_state_is_read_without_private_state(place in arbitrary_write_only_objects(), private in "[a-z= ]{0,9}") {
        let (schema, state) = (schema(), state_with_write_only_object(place));
        let mut upgraded = state.clone();
        move_values_to_carry_over_attributes(&schema, &mut upgraded);
        prop_assert!(upgraded.get("place").is_null());
        let back = restore_values_from_private_state(&schema, upgraded.clone(), private.as_bytes());
        prop_assert!(states_equal(&Value::object([("place", back.state.get("place").clone())]),
            &Value::object([("place", state.get("place").clone())])));
        prop_assert_eq!(back.block_private_state, private.as_bytes());
        prop_assert_eq!(back.attribute_with_lost_value, None);
        // An upgrade of what was upgraded changes nothing: Terraform asks for it at each run.
        let mut twice = upgraded.clone();
        move_values_to_carry_over_attributes(&schema, &mut twice);
        prop_assert_eq!(twice, upgraded);
    }

    #[test]
    fn the_revision_changes_with_the_value(one in arbitrary_write_only_objects(), other in arbitrary_write_only_objects()) {
        let schema = schema();
        let (mut before, mut after) = (state_with_write_only_object(one), state_with_write_only_object(other));
        update_revision_attributes(&schema, &mut before, &[]);
        let known = before.clone();
        update_revision_attributes(&schema, &mut after, &[&known]);
        let same = before.get("place") == after.get("place");
        prop_assert_eq!(before.get("place_revision") == after.get("place_revision"), same);
    }
}

#[test]
fn a_revision_is_human_readable() {
    let house = || Value::object([("number", 1.into())]);
    let with = |houses: Vec<&str>| {
        let houses = houses.into_iter().map(|name| (name.to_owned(), house())).collect();
        let mut state =
            state_with_write_only_object(Value::object([("name", "main".into()), ("houses", Value::Map(houses))]));
        update_revision_attributes(&schema(), &mut state, &[]);
        state.get("place_revision").as_str().unwrap().to_owned()
    };
    assert!(with(vec!["a", "b", "c"]).starts_with("main, 3 houses, "));
    assert!(with(vec!["a"]).starts_with("main, 1 house, "));
    assert_eq!(with(vec![]).len(), "main, 0 houses, ".len() + 8);
}

#[test]
fn values_with_the_same_short_digest_get_different_revisions() {
    let place = |name: &str| Value::object([("name", name.into())]);
    let mut other = state_with_write_only_object(place("b"));
    update_revision_attributes(&schema(), &mut other, &[]);
    let text = other.get("place_revision").clone();
    let mut before = state_with_write_only_object(place("a"));
    before.set("place_revision", text.clone());
    update_revision_attributes(&schema(), &mut other, &[&before]);
    assert_ne!(other.get("place_revision"), &text);
}

#[test]
fn an_unknown_value_has_no_revision() {
    let mut state = state_with_write_only_object(Value::object([("name", Value::Unknown)]));
    update_revision_attributes(&schema(), &mut state, &[]);
    assert!(state.get("place_revision").is_unknown());
}

#[test]
fn values_from_the_config_get_defaults_and_lose_secrets() {
    let house = Value::object([("number", Value::Null), ("door", "d".into())]);
    let config = state_with_write_only_object(Value::object([
        ("name", "main".into()),
        ("houses", Value::object([("a", house)])),
        ("key", "hush".into()),
        ("roads", Value::Null),
    ]));
    let mut planned = state_with_write_only_object(Value::Null);
    assert!(terraform_nulled_write_only_values(&schema(), &config, &planned));
    fill_planned_values_from_config(&schema(), &mut planned, &config);
    assert_eq!(planned.at_path(&["place", "key"]), &Value::Null);
    assert_eq!(planned.at_path(&["place", "houses", "a", "number"]), &1.into());
    assert!(!terraform_nulled_write_only_values(&schema(), &config, &planned));
}

#[test]
fn a_value_in_neither_state_nor_private_state_is_reported_missing() {
    let state = state_with_write_only_object(Value::Null);
    assert_eq!(
        restore_values_from_private_state(&schema(), state.clone(), b"x").attribute_with_lost_value,
        Some("place")
    );
    assert_eq!(restore_values_from_private_state(&schema(), Value::Null, b"x").attribute_with_lost_value, None);
    // A damaged remembered value counts as missing. The block's own private state survives.
    for private in [&b"remembered=!!\nx"[..], b"remembered=e30=\nx"] {
        let recalled = restore_values_from_private_state(&schema(), state.clone(), private);
        assert_eq!((recalled.attribute_with_lost_value, recalled.block_private_state), (Some("place"), b"x".to_vec()));
    }
}
