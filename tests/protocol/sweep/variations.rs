//! The places of a schema, and the odd values for each.

use std::collections::BTreeSet;

use terraform_provider_etcd::plugin::schema::{Attribute, AttributeKind, Presence, Type};
use terraform_provider_etcd::plugin::value::Value;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Odd {
    Null,
    Unknown,
    Empty,
    LastNewline,
}

#[derive(Clone)]
enum Step {
    Entry(String),
    /// The first element of a list or a set.
    First,
}

#[derive(Clone)]
struct Place {
    steps: Vec<Step>,
    /// Such as `servers[*].ssh.user`.
    name: String,
    is_text: bool,
    is_required_or_element: bool,
    /// What the sample has there.
    value: Value,
}

pub(super) struct Variation {
    pub name: String,
    pub odd: Odd,
    pub is_required_or_element: bool,
    place: Place,
}

impl Variation {
    pub(super) fn applied_to(&self, config: &Value) -> Value {
        let value = match self.odd {
            Odd::Null => Value::Null,
            Odd::Unknown => Value::Unknown,
            Odd::Empty => "".into(),
            Odd::LastNewline => format!("{}\n", self.place.value.as_str().unwrap_or("text")).into(),
        };
        with_value(config, &self.place.steps, value)
    }

    /// The configurations in which an unknown value turns out as in the sample, and as a similar value.
    pub(super) fn outcomes_in(&self, config: &Value) -> Vec<Value> {
        let similar = match &self.place.value {
            Value::String(text) => Some(format!("{text}1").into()),
            number => number.as_i64().map(|number| (number + 1).into()),
        };
        let values = [self.place.value.clone()].into_iter().chain(similar);
        values.map(|value| with_value(config, &self.place.steps, value)).collect()
    }
}

/// Makes up the objects and collections on the way that are null.
fn with_value(outer: &Value, steps: &[Step], value: Value) -> Value {
    match steps {
        [] => value,
        [Step::Entry(key), rest @ ..] => {
            let mut entries = outer.as_map().cloned().unwrap_or_default();
            entries.insert(key.clone(), with_value(outer.entry(key), rest, value));
            Value::Map(entries)
        }
        [Step::First, rest @ ..] => {
            let items = outer.as_list().unwrap_or_default();
            let first = with_value(items.first().unwrap_or(&Value::Null), rest, value);
            Value::List([first].into_iter().chain(items.iter().skip(1).cloned()).collect())
        }
    }
}

impl Place {
    fn child(&self, step: Step, suffix: &str, is_required_or_element: bool) -> Self {
        let value = match &step {
            Step::Entry(key) => self.value.entry(key).clone(),
            Step::First => self.value.as_list().and_then(<[Value]>::first).cloned().unwrap_or_default(),
        };
        let name = format!("{}{suffix}", self.name).trim_start_matches('.').to_owned();
        Self { steps: [&self.steps[..], &[step]].concat(), name, is_text: false, is_required_or_element, value }
    }

    fn first_entry(&self) -> Self {
        let key = self.value.as_map().and_then(|entries| entries.keys().next());
        self.child(Step::Entry(key.map_or("name", String::as_str).to_owned()), "[*]", true)
    }

    fn first_element(&self) -> Self {
        self.child(Step::First, "[*]", true)
    }

    /// This place, and all places in it.
    fn with_parts(mut self, kind: &AttributeKind) -> Vec<Self> {
        let object = |attributes: &Vec<Attribute>| AttributeKind::SingleNested(attributes.clone());
        let plain = |r#type: &Type| AttributeKind::Plain(r#type.clone());
        self.is_text = matches!(kind, AttributeKind::Plain(Type::String));
        let parts = match kind {
            AttributeKind::SingleNested(attributes) => self.attributes(attributes),
            AttributeKind::MapNested(attributes) => self.first_entry().with_parts(&object(attributes)),
            AttributeKind::ListNested(attributes) | AttributeKind::SetNested(attributes) => {
                self.first_element().with_parts(&object(attributes))
            }
            AttributeKind::Plain(Type::Map(element)) => self.first_entry().with_parts(&plain(element)),
            AttributeKind::Plain(Type::List(element) | Type::Set(element)) => {
                self.first_element().with_parts(&plain(element))
            }
            AttributeKind::Plain(_) => Vec::new(),
        };
        [self].into_iter().chain(parts).collect()
    }

    fn attributes(&self, attributes: &[Attribute]) -> Vec<Self> {
        let arguments = attributes.iter().filter(|attribute| attribute.presence != Presence::Computed);
        let places = arguments.flat_map(|attribute| {
            let step = Step::Entry(attribute.name.to_owned());
            let is_required = attribute.presence == Presence::Required;
            self.child(step, &format!(".{}", attribute.name), is_required).with_parts(&attribute.kind)
        });
        places.collect()
    }

    fn variations(self) -> Vec<Variation> {
        let odd_values: &[Odd] = if self.is_text {
            &[Odd::Null, Odd::Unknown, Odd::Empty, Odd::LastNewline]
        } else {
            &[Odd::Null, Odd::Unknown]
        };
        let variation = |odd: &Odd| Variation {
            name: self.name.clone(),
            odd: *odd,
            is_required_or_element: self.is_required_or_element,
            place: self.clone(),
        };
        odd_values.iter().map(variation).collect()
    }
}

/// The variations of each sample. A place belongs to the first sample that has a value there, or else to the first one.
pub(super) fn of_samples(attributes: &[Attribute], samples: &[Value]) -> Vec<Vec<Variation>> {
    let places = |sample: &Value| {
        let name = String::new();
        Place { steps: Vec::new(), name, is_text: false, is_required_or_element: false, value: sample.clone() }
            .attributes(attributes)
    };
    let mut covered = BTreeSet::new();
    let mut by_sample: Vec<Vec<Place>> = samples.iter().map(places).collect();
    for places in &mut by_sample {
        places.retain(|place| !place.value.is_null() && covered.insert(place.name.clone()));
    }
    by_sample[0].extend(places(&samples[0]).into_iter().filter(|place| !covered.contains(&place.name)));
    by_sample.into_iter().map(|places| places.into_iter().flat_map(Place::variations).collect()).collect()
}
