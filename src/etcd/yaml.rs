//! Parses the YAML configuration files that servers have.
//!
//! A server may send any file, so its cost is bounded: its length, how deep it nests, and how much its aliases repeat.
//! An alias repeats all of its anchor, so a file of ten kilobytes can expand to gigabytes. No real file for etcd or k3s
//! is written in this way.
//!
//! serde-saphyr can't replace the tree: it lets `'1'` overwrite `1`, decodes `!!binary`, and rejects a file for one
//! large number.
//!
//! etcd converts its file to JSON and reads that. So does this module: [`Options`] is a JSON object.

mod scalar;

use std::collections::HashMap;

use saphyr_parser::{Event, Parser, ScalarStyle, ScanError, Tag};
use serde_json::Value;

/// The options of a file, by name.
pub type Options = serde_json::Map<String, Value>;

/// The size limit of a YAML file. A large one of etcd's has a few kilobytes.
const MAX_FILE_BYTES: usize = 256 << 10;
/// How deep lists and sections may nest. etcd's nest two levels deep.
const MAX_NESTING_DEPTH: usize = 32;

/// By how much aliases may multiply the size of a file.
const MAX_EXPANSION_FACTOR: usize = 4;
const MIN_SIZE_BUDGET: usize = 64;

#[derive(Debug, thiserror::Error)]
pub enum YamlError {
    #[error("it has {0} bytes, and the limit is {MAX_FILE_BYTES}")]
    TooLong(usize),
    #[error("{0}")]
    InvalidSyntax(#[from] ScanError),
    #[error("its lists and sections nest deeper than {MAX_NESTING_DEPTH} levels")]
    TooDeep,
    /// The file's aliases expand to too much data.
    #[error("its YAML aliases expand to too much text")]
    AliasesExpandTooMuch,
    /// The file has two values for one option.
    #[error("the option {0:?} appears twice")]
    DuplicateKey(String),
    /// The file merges one mapping into another with `<<`.
    #[error("it merges sections with \"<<\", which is not supported: write the options out")]
    UnsupportedMergeKey,
    /// An option's name is a list or a section.
    #[error("an option's name is a list or a section instead of a string")]
    KeyIsNotAString,
    /// A value has a tag that is not in YAML's core schema.
    #[error("a value has the tag {0:?}, which is not supported")]
    UnsupportedTag(String),
    #[error("it has more than one document")]
    MultipleDocuments,
    /// The file is valid YAML, but its top level is not a mapping of options.
    #[error("it is not a map of options and their values")]
    NotAMapping,
}

/// Parses a YAML file into its options. An empty file has none.
pub fn parse_options(text: &str) -> Result<Options, YamlError> {
    if text.len() > MAX_FILE_BYTES {
        return Err(YamlError::TooLong(text.len()));
    }
    match ValueBuilder::new(text.len()).parse_document(text)? {
        Some(Value::Object(options)) => Ok(options),
        None | Some(Value::Null) => Ok(Options::new()),
        Some(_) => Err(YamlError::NotAMapping),
    }
}

/// A sequence or mapping whose end the parser has not reached yet.
struct OpenCollection {
    contents: CollectionContents,
    anchor_id: usize,
    /// The remaining budget when the collection began.
    size_budget_at_start: usize,
}

enum CollectionContents {
    List(Vec<Value>),
    /// The entries so far, and the key whose value comes next.
    Mapping(Options, Option<String>),
}

/// A value that aliases can repeat, and its cost in the budget.
struct AnchoredValue {
    value: Value,
    expanded_size: usize,
}

struct ValueBuilder {
    open_collections: Vec<OpenCollection>,
    anchors: HashMap<usize, AnchoredValue>,
    /// How much data may still be produced. It starts at a few times the file's length, which limits the expansion of
    /// aliases.
    remaining_size_budget: usize,
    root_value: Option<Value>,
}

impl ValueBuilder {
    fn new(length: usize) -> Self {
        Self {
            open_collections: Vec::new(),
            anchors: HashMap::new(),
            remaining_size_budget: MAX_EXPANSION_FACTOR * length + MIN_SIZE_BUDGET,
            root_value: None,
        }
    }

    fn parse_document(mut self, text: &str) -> Result<Option<Value>, YamlError> {
        let mut parser = Parser::new_from_str(text);
        let mut documents = 0;
        while let Some(event) = parser.next_event() {
            let (event, _span) = event?;
            match event {
                Event::DocumentStart(_) => {
                    documents += 1;
                    if documents > 1 {
                        return Err(YamlError::MultipleDocuments);
                    }
                }
                Event::Scalar(text, style, anchor, tag) => self.add_scalar(&text, style, anchor, tag.as_deref())?,
                Event::SequenceStart(anchor, tag) => {
                    self.begin_collection(CollectionContents::List(Vec::new()), anchor, tag.as_deref(), "seq")?
                }
                Event::MappingStart(anchor, tag) => {
                    self.begin_collection(
                        CollectionContents::Mapping(Options::new(), None),
                        anchor,
                        tag.as_deref(),
                        "map",
                    )?;
                }
                Event::SequenceEnd | Event::MappingEnd => self.end_collection(),
                Event::Alias(anchor) => self.add_alias(anchor)?,
                Event::Nothing | Event::StreamStart | Event::StreamEnd | Event::DocumentEnd => {}
            }
        }
        Ok(self.root_value)
    }

    fn add_scalar(
        &mut self,
        text: &str,
        style: ScalarStyle,
        anchor: usize,
        tag: Option<&Tag>,
    ) -> Result<(), YamlError> {
        let budget_at_start = self.remaining_size_budget;
        self.spend_size_budget(1 + text.len())?;
        if self.expects_key() {
            if text == "<<" && style == ScalarStyle::Plain {
                return Err(YamlError::UnsupportedMergeKey);
            }
            self.record_anchor(anchor, || Value::from(text), budget_at_start);
            self.set_pending_key(text.to_owned())?;
        } else {
            let value = scalar::resolve_scalar(text, style, tag)?;
            self.record_anchor(anchor, || value.clone(), budget_at_start);
            self.add_value(value);
        }
        Ok(())
    }

    fn add_alias(&mut self, anchor_id: usize) -> Result<(), YamlError> {
        // An alias inside its own anchor would expand forever.
        let anchor = self.anchors.get(&anchor_id).ok_or(YamlError::AliasesExpandTooMuch)?;
        let value = anchor.value.clone();
        self.spend_size_budget(1 + anchor.expanded_size)?;
        match value {
            Value::String(name) if self.expects_key() => self.set_pending_key(name)?,
            _ if self.expects_key() => return Err(YamlError::KeyIsNotAString),
            value => self.add_value(value),
        }
        Ok(())
    }

    fn spend_size_budget(&mut self, size: usize) -> Result<(), YamlError> {
        self.remaining_size_budget =
            self.remaining_size_budget.checked_sub(size).ok_or(YamlError::AliasesExpandTooMuch)?;
        Ok(())
    }

    fn record_anchor(&mut self, anchor: usize, value: impl FnOnce() -> Value, budget_at_start: usize) {
        if anchor > 0 {
            let value = value();
            let expanded_size = budget_at_start - self.remaining_size_budget;
            self.anchors.insert(anchor, AnchoredValue { value, expanded_size });
        }
    }

    fn expects_key(&self) -> bool {
        let innermost = self.open_collections.last();
        innermost.is_some_and(|collection| matches!(collection.contents, CollectionContents::Mapping(_, None)))
    }

    fn set_pending_key(&mut self, name: String) -> Result<(), YamlError> {
        if let Some(CollectionContents::Mapping(options, pending_key)) =
            self.open_collections.last_mut().map(|collection| &mut collection.contents)
        {
            if options.contains_key(&name) {
                return Err(YamlError::DuplicateKey(name));
            }
            *pending_key = Some(name);
        }
        Ok(())
    }

    fn add_value(&mut self, value: Value) {
        match self.open_collections.last_mut().map(|collection| &mut collection.contents) {
            None => self.root_value = Some(value),
            Some(CollectionContents::List(items)) => items.push(value),
            Some(CollectionContents::Mapping(options, name)) => {
                if let Some(name) = name.take() {
                    options.insert(name, value);
                }
            }
        }
    }

    fn begin_collection(
        &mut self,
        contents: CollectionContents,
        anchor_id: usize,
        tag: Option<&Tag>,
        allowed_tag: &str,
    ) -> Result<(), YamlError> {
        if self.expects_key() {
            return Err(YamlError::KeyIsNotAString);
        }
        if let Some(tag) = tag.filter(|tag| !(tag.is_yaml_core_schema() && tag.suffix == allowed_tag)) {
            return Err(YamlError::UnsupportedTag(tag.to_string()));
        }
        if self.open_collections.len() == MAX_NESTING_DEPTH {
            return Err(YamlError::TooDeep);
        }
        let size_budget_at_start = self.remaining_size_budget;
        self.spend_size_budget(1)?;
        self.open_collections.push(OpenCollection { contents, anchor_id, size_budget_at_start });
        Ok(())
    }

    fn end_collection(&mut self) {
        let Some(OpenCollection { contents, anchor_id, size_budget_at_start }) = self.open_collections.pop() else {
            return;
        };
        let value = match contents {
            CollectionContents::List(items) => Value::Array(items),
            CollectionContents::Mapping(options, _) => Value::Object(options),
        };
        self.record_anchor(anchor_id, || value.clone(), size_budget_at_start);
        self.add_value(value);
    }
}

#[cfg(test)]
mod tests;
