//! The provider's blocks by name, with their schemas worked out once.

use std::collections::HashMap;
use std::sync::Arc;

use crate::block::{
    Action, DataSource, DynAction, DynDataSource, DynEphemeralResource, DynListResource, DynResource,
    EphemeralResource, Function, ListResource, Provider, Resource,
};
use crate::codec::{decode_optional, object_type_of_attributes};
use crate::diagnostics::{Diagnostic, Diagnostics};
use crate::proto::tfplugin6 as pb;
use crate::schema::{Attribute, AttributeKind, Presence, Schema, Type};
use crate::value::Value;

use super::schema_mismatch_error;

/// The catalog entries for one kind of block, by type name.
pub(super) type EntriesByName<B> = HashMap<&'static str, Arc<BlockEntry<B>>>;

pub(super) struct Catalog {
    pub(super) provider_schema: Schema,
    pub(super) provider_config_type: Type,
    pub(super) resources: HashMap<&'static str, Arc<ResourceEntry>>,
    pub(super) data_sources: EntriesByName<DynDataSource<'static>>,
    pub(super) actions: EntriesByName<DynAction<'static>>,
    pub(super) ephemeral_resources: EntriesByName<DynEphemeralResource<'static>>,
    pub(super) list_resources: EntriesByName<DynListResource<'static>>,
    pub(super) functions: HashMap<&'static str, FunctionEntry>,
}

pub(super) struct ResourceEntry {
    index_in_provider: usize,
    pub(super) name: &'static str,
    pub(super) schema: Schema,
    pub(super) r#type: Type,
    pub(super) identity_attributes: Vec<Attribute>,
    pub(super) identity_type: Type,
}

/// The catalog entry of a block that has only a name and a schema: a data source, an action, an ephemeral resource or a
/// list resource.
pub(super) struct BlockEntry<B: ?Sized + 'static> {
    index_in_provider: usize,
    get_blocks_of_this_kind: fn(&dyn Provider) -> &[Box<B>],
    pub(super) name: &'static str,
    pub(super) schema: Schema,
    pub(super) r#type: Type,
}

#[derive(Clone)]
pub(super) struct FunctionEntry {
    index_in_provider: usize,
    pub(super) parameter_types: Vec<Type>,
    pub(super) optional_parameter_type: Option<Type>,
    pub(super) return_type: Type,
}

impl Catalog {
    pub(super) fn from_provider(provider: &dyn Provider) -> Self {
        let schema = provider.schema();
        let resources = provider.resources().iter().enumerate();
        let functions = provider.functions().iter().enumerate();
        Self {
            provider_config_type: object_type_of_attributes(&schema.attributes),
            provider_schema: schema,
            resources: resources
                .map(|(index, block)| (block.name(), Arc::new(ResourceEntry::new(index, block))))
                .collect(),
            data_sources: index_by_name(
                provider,
                |provider| provider.data_sources(),
                |block| (block.name(), block.schema()),
            ),
            actions: index_by_name(
                provider,
                |provider| provider.actions(),
                |block| (block.name(), with_computed_made_optional(block.schema())),
            ),
            ephemeral_resources: index_by_name(
                provider,
                |provider| provider.ephemeral_resources(),
                |block| (block.name(), block.schema()),
            ),
            list_resources: index_by_name(
                provider,
                |provider| provider.list_resources(),
                |block| (block.name(), with_computed_made_optional(block.schema())),
            ),
            functions: functions.map(|(index, block)| (block.name(), FunctionEntry::new(index, &**block))).collect(),
        }
    }

    pub(super) fn resource(&self, name: &str) -> Result<Arc<ResourceEntry>, Diagnostics> {
        self.resources.get(name).cloned().ok_or_else(|| unknown_block_type_error("resource", name))
    }

    pub(super) fn data_source(&self, name: &str) -> Result<Arc<BlockEntry<DynDataSource<'static>>>, Diagnostics> {
        find_entry(&self.data_sources, "data source", name)
    }

    pub(super) fn action(&self, name: &str) -> Result<Arc<BlockEntry<DynAction<'static>>>, Diagnostics> {
        find_entry(&self.actions, "action", name)
    }

    pub(super) fn ephemeral(&self, name: &str) -> Result<Arc<BlockEntry<DynEphemeralResource<'static>>>, Diagnostics> {
        find_entry(&self.ephemeral_resources, "ephemeral resource", name)
    }

    pub(super) fn list(&self, name: &str) -> Result<Arc<BlockEntry<DynListResource<'static>>>, Diagnostics> {
        find_entry(&self.list_resources, "list resource", name)
    }
}

fn find_entry<B: ?Sized>(
    entries: &EntriesByName<B>,
    kind: &str,
    name: &str,
) -> Result<Arc<BlockEntry<B>>, Diagnostics> {
    entries.get(name).cloned().ok_or_else(|| unknown_block_type_error(kind, name))
}

fn index_by_name<B: ?Sized>(
    provider: &dyn Provider,
    get_blocks_of_this_kind: fn(&dyn Provider) -> &[Box<B>],
    name_and_schema: impl Fn(&B) -> (&'static str, Schema),
) -> EntriesByName<B> {
    let entries = get_blocks_of_this_kind(provider).iter().enumerate().map(|(index_in_provider, block)| {
        let (name, schema) = name_and_schema(block);
        let entry = BlockEntry {
            index_in_provider,
            get_blocks_of_this_kind,
            name,
            r#type: object_type_of_attributes(&schema.attributes),
            schema,
        };
        (name, Arc::new(entry))
    });
    entries.collect()
}

/// Makes all optional-computed attributes merely optional, for blocks that compute nothing. The provider applies their
/// defaults itself.
fn with_computed_made_optional(schema: Schema) -> Schema {
    fn convert_attributes(attributes: Vec<Attribute>) -> Vec<Attribute> {
        attributes.into_iter().map(convert_attribute).collect()
    }
    fn convert_attribute(mut attribute: Attribute) -> Attribute {
        if attribute.presence == Presence::OptionalComputed {
            attribute.presence = Presence::Optional;
        }
        attribute.kind = match attribute.kind {
            AttributeKind::Plain(r#type) => AttributeKind::Plain(r#type),
            AttributeKind::SingleNested(nested) => AttributeKind::SingleNested(convert_attributes(nested)),
            AttributeKind::ListNested(nested) => AttributeKind::ListNested(convert_attributes(nested)),
            AttributeKind::SetNested(nested) => AttributeKind::SetNested(convert_attributes(nested)),
            AttributeKind::MapNested(nested) => AttributeKind::MapNested(convert_attributes(nested)),
        };
        attribute
    }
    Schema { attributes: convert_attributes(schema.attributes), ..schema }
}

impl ResourceEntry {
    fn new(index_in_provider: usize, resource: &DynResource<'static>) -> Self {
        let schema = resource.schema();
        let identity_attributes = resource.identity_attributes();
        Self {
            index_in_provider,
            name: resource.name(),
            r#type: object_type_of_attributes(&schema.attributes),
            identity_type: object_type_of_attributes(&identity_attributes),
            schema,
            identity_attributes,
        }
    }

    pub(super) fn implementation<'a>(&self, provider: &'a dyn Provider) -> &'a DynResource<'static> {
        &provider.resources()[self.index_in_provider]
    }
}

impl<B: ?Sized> BlockEntry<B> {
    pub(super) fn implementation<'a>(&self, provider: &'a dyn Provider) -> &'a B {
        &(self.get_blocks_of_this_kind)(provider)[self.index_in_provider]
    }

    /// Decodes the block's configuration from a request, without applying defaults.
    pub(super) fn decode_config(&self, message: Option<&pb::DynamicValue>) -> Result<Value, Diagnostics> {
        decode_optional(message, &self.r#type)
            .map_err(|error| schema_mismatch_error(self.name, "configuration", &error))
    }
}

impl FunctionEntry {
    fn new(index_in_provider: usize, function: &dyn Function) -> Self {
        Self {
            index_in_provider,
            parameter_types: function.parameters().into_iter().map(|parameter| parameter.r#type).collect(),
            optional_parameter_type: function.optional_last_parameter().map(|parameter| parameter.r#type),
            return_type: function.return_type(),
        }
    }

    pub(super) fn implementation<'a>(&self, provider: &'a dyn Provider) -> &'a dyn Function {
        &*provider.functions()[self.index_in_provider]
    }
}

/// The error for a block that the provider doesn't have.
pub(super) fn unknown_block_type_error(kind: &str, name: &str) -> Diagnostics {
    Diagnostic::error(
        format!("Unknown {kind} type {name:?}"),
        format!("This version of the provider has no {kind} of this name. A newer version may have one: see its documentation."),
    )
    .into()
}
