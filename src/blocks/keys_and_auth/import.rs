//! Import of roles, users and access control: the cluster is read back from its servers, the rest from etcd.

use super::{error_diagnostic, unrepresentable_name_refusal};
use crate::blocks::import::{import_id, read_cluster};
use crate::config::declare::object;
use crate::config::field::Field;
use crate::config::model::private_state::{PrivateFlag, PrivateState};
use crate::config::schema::access::{AUTH, entity_name};
use crate::config::schema::identity::IDENTITY;
use crate::fleet::servers::connections::Connections;
use crate::plugin::block::{ImportRequest, ImportResponse};
use crate::plugin::diagnostics::Diagnostics;
use crate::plugin::schema::{Attribute, AttributeKind};
use crate::plugin::value::Value;
use crate::plugin::verbatim_user_data::{UnsafeTextError, as_safe_text};

/// Returns the attributes of a resource identity. They include a name, with this description, if a cluster can have
/// several such resources.
pub fn identity_attributes(name: Option<&'static str>) -> Vec<Attribute> {
    let cluster = IDENTITY.cluster().attribute();
    let name = name.map(|description| IDENTITY.name().attribute().describe(description));
    [Some(cluster), name, Some(IDENTITY.servers().attribute())]
        .into_iter()
        .flatten()
        .collect()
}

/// Returns the resource identity for a state. Its `servers` are null: they are only for the import, and change over
/// time.
pub fn identity_from_state(state: &Value, named: bool) -> Value {
    let mut identity = object!(IDENTITY {
        cluster: state.get(AUTH.cluster().name()).clone(),
        servers: Value::Null
    });
    if named {
        identity.set(IDENTITY.name(), entity_name(state).clone());
    }
    identity
}

/// Imports a key, user, role or access control. Returns a partial state, which the following read completes. `named` is
/// the attribute that gets the name.
pub async fn import_resource(
    connections: &Connections,
    what: &'static str,
    request: &ImportRequest,
    named: Option<Field<String>>,
) -> ImportResponse {
    ImportResponse {
        private: PrivateState::default().with_flag(PrivateFlag::JustImported).encode(),
        ..imported_state(connections, what, request, named).await.into()
    }
}

async fn imported_state(
    connections: &Connections,
    what: &'static str,
    request: &ImportRequest,
    named: Option<Field<String>>,
) -> Result<(Value, Diagnostics), Diagnostics> {
    let (given, name) = import_id::parse_key_or_auth_import(request, what, named.is_some())?;
    // Terraform would normalize the name, and then manage another key, user or role.
    if let Some(name) = name
        .as_ref()
        .filter(|name| as_safe_text(name.as_bytes()) == Err(UnsafeTextError::NotUnicodeNfc))
    {
        let refusal = unrepresentable_name_refusal(
            name.as_bytes(),
            UnsafeTextError::NotUnicodeNfc,
            "Manage it with etcdctl",
        );
        return Err(error_diagnostic(&format!("{what} can't be imported"), &refusal.into()).into());
    }
    let found = read_cluster(connections, &given).await?;
    let mut state = object!(AUTH {
        cluster: restrict_to_schema(&AUTH.cluster().attribute(), &found.cluster_attributes),
        id: given.cluster_name.as_str()
    });
    if let Some((name, field)) = name.zip(named) {
        state.set(AUTH.id(), format!("{}/{name}", given.cluster_name));
        state.set(field, name);
    }
    Ok((state, Diagnostics::new()))
}

/// Keeps the parts of a value that the attribute's schema has.
fn restrict_to_schema(attribute: &Attribute, value: &Value) -> Value {
    match (&attribute.kind, value) {
        (AttributeKind::SingleNested(nested), Value::Map(_)) => {
            let entries = nested
                .iter()
                .map(|one| (one.name.to_owned(), restrict_to_schema(one, value.entry(one.name))));
            Value::Map(entries.collect())
        }
        _ => value.clone(),
    }
}
