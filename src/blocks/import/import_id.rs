//! The input of an import: an ID in JSON, or an identity (Terraform 1.12 and later).

use super::import_error;
use crate::config::declare::object;
use crate::config::field::Field;
use crate::config::model::server::{DEFAULT_CLIENT_PORT, DEFAULT_PEER_PORT};
use crate::config::schema::identity::IDENTITY;
use crate::config::schema::member::MEMBER;
use crate::config::schema::server::{SERVER, configurable_attributes};
use crate::plugin::block::ImportRequest;
use crate::plugin::codec::{decode_json_strictly, object_type_of_attributes};
use crate::plugin::diagnostics::Diagnostics;
use crate::plugin::schema::{Attribute, Type};
use crate::plugin::value::Value;

/// The cluster and the member that the user wants to import.
#[derive(Debug)]
pub(crate) struct ImportTarget {
    pub cluster_name: String,
    /// The server of the member; empty for the cluster itself.
    pub member_server_name: String,
    /// All servers of the cluster by name, as `etcd_cluster.servers` has them, without host keys.
    pub servers: Value,
    /// The service that runs the cluster's members, if this provider did not create the cluster.
    pub pre_adoption_service: Option<String>,
}

/// The identity attributes of a resource that runs on one server of a cluster.
pub(crate) fn member_identity_attributes() -> Vec<Attribute> {
    vec![IDENTITY.cluster().attribute(), IDENTITY.server().attribute(), IDENTITY.servers().attribute()]
}

/// Returns the resource identity of a member or a k3s server from its state. Its `servers` are null: they are only for
/// the import, and change over time.
pub(crate) fn member_identity_from_state(state: &Value) -> Value {
    object!(IDENTITY {
        cluster: state.get(MEMBER.cluster().name()).clone(),
        server: state.get(MEMBER.server()).clone(),
        servers: Value::Null
    })
}

/// Parses the import ID or identity of an `etcd_server` into its arguments.
///
/// # Errors
///
/// If the ID is invalid.
pub(crate) fn parse_server_import(request: &ImportRequest) -> Result<Value, Diagnostics> {
    let example = r#"jsonencode({ name = "a1", network = "office", private_address = "10.0.0.11", public_address = "203.0.113.11" })"#;
    let resource_type = "etcd_server";
    let mut arguments = match &request.id {
        Some(id) => decode_json(id, &object_type_of_attributes(&configurable_attributes()), resource_type, example)?,
        None => request.identity.clone(),
    };
    for field in [SERVER.name(), SERVER.network(), SERVER.private_address()] {
        if arguments.known(field).is_none_or(str::is_empty) {
            return Err(import_error(
                resource_type,
                &format!("The import ID has no {field}. It has the form {example}."),
            ));
        }
    }
    fill_default_ports(&mut arguments);
    Ok(arguments)
}

/// Parses the import of a cluster: `resource_type` is `etcd_cluster` or `etcd_k3s_cluster`.
///
/// # Errors
/// If the ID or identity is invalid.
pub(crate) fn parse_cluster_import(request: &ImportRequest, resource_type: &str) -> Result<ImportTarget, Diagnostics> {
    let example = r#"jsonencode({ name = "main", servers = local.servers })"#;
    let arguments = decode_id_or_identity(request, &[IDENTITY.name()], resource_type, example)?;
    Ok(ImportTarget {
        cluster_name: required_string(&arguments, IDENTITY.name(), resource_type, example)?,
        member_server_name: String::new(),
        servers: servers_with_defaults(arguments.get(IDENTITY.servers()), resource_type, example)?,
        pre_adoption_service: parse_adopted_from_as_unit_name(&arguments, resource_type)?,
    })
}

/// Parses the import of one server of a cluster: `resource_type` is `etcd_member` or `etcd_k3s_server`.
///
/// # Errors
/// If the ID or identity is invalid, or the server is not among the servers.
pub(crate) fn parse_member_import(request: &ImportRequest, resource_type: &str) -> Result<ImportTarget, Diagnostics> {
    let example = r#"jsonencode({ cluster = "main", server = "a1", servers = local.servers })"#;
    let arguments = decode_id_or_identity(request, &[IDENTITY.cluster(), IDENTITY.server()], resource_type, example)?;
    let target = ImportTarget {
        cluster_name: required_string(&arguments, IDENTITY.cluster(), resource_type, example)?,
        member_server_name: required_string(&arguments, IDENTITY.server(), resource_type, example)?,
        servers: servers_with_defaults(arguments.get(IDENTITY.servers()), resource_type, example)?,
        pre_adoption_service: parse_adopted_from_as_unit_name(&arguments, resource_type)?,
    };
    if target.servers.entry(&target.member_server_name).is_null() {
        let problem = format!(
            "The `servers` of the import have no server {:?}. Correct `server` of the import, or add that server to \
            `servers`.",
            target.member_server_name
        );
        return Err(import_error(resource_type, &problem));
    }
    Ok(target)
}

/// Parses the import of a key, user, role or access control. With `has_name`, it also returns the entity's name.
///
/// # Errors
///
/// If the ID or identity is invalid.
pub(crate) fn parse_key_or_auth_import(
    request: &ImportRequest,
    resource_type: &'static str,
    has_name: bool,
) -> Result<(ImportTarget, Option<String>), Diagnostics> {
    let (example, string_fields): (_, &[_]) = if has_name {
        let example = r#"jsonencode({ cluster = "main", name = "app", servers = local.servers })"#;
        (example, &[IDENTITY.cluster(), IDENTITY.name()])
    } else {
        let example = r#"jsonencode({ cluster = "main", servers = local.servers })"#;
        (example, &[IDENTITY.cluster()])
    };
    let arguments = decode_id_or_identity(request, string_fields, resource_type, example)?;
    let name = has_name.then(|| required_string(&arguments, IDENTITY.name(), resource_type, example)).transpose()?;
    let target = ImportTarget {
        cluster_name: required_string(&arguments, IDENTITY.cluster(), resource_type, example)?,
        member_server_name: String::new(),
        servers: servers_with_defaults(arguments.get(IDENTITY.servers()), resource_type, example)?,
        pre_adoption_service: parse_adopted_from_as_unit_name(&arguments, resource_type)?,
    };
    Ok((target, name))
}

/// Returns the fields of the import: its JSON ID decoded, or else its identity with `servers` decoded.
fn decode_id_or_identity(
    request: &ImportRequest,
    string_fields: &[Field<String>],
    resource_type: &str,
    example: &str,
) -> Result<Value, Diagnostics> {
    let servers_type = Type::Map(Box::new(object_type_of_attributes(&SERVER.attributes())));
    let Some(id) = &request.id else {
        let mut arguments = request.identity.clone();
        let json = required_string(&arguments, IDENTITY.servers(), resource_type, example)?;
        arguments.set(IDENTITY.servers(), decode_json(&json, &servers_type, resource_type, example)?);
        return Ok(arguments);
    };
    let mut attributes: Vec<Attribute> = string_fields.iter().map(|field| field.attribute()).collect();
    attributes.push(IDENTITY.servers().attribute().with_type(servers_type));
    attributes.push(IDENTITY.adopted_from().attribute());
    decode_json(id, &object_type_of_attributes(&attributes), resource_type, example)
}

fn decode_json(json: &str, expected_type: &Type, resource_type: &str, example: &str) -> Result<Value, Diagnostics> {
    let parsed = serde_json::from_str(json).map_err(|error| {
        let problem = format!("{json:?} is not valid JSON ({error}). The import ID has the form {example}. See the guide \"Rebuild a lost state\".");
        import_error(resource_type, &problem)
    })?;
    decode_json_strictly(&parsed, expected_type).map_err(|error| {
        let problem =
            format!("{error}. The import ID has the form {example}, and each server has the arguments of etcd_server.");
        import_error(resource_type, &problem)
    })
}

fn required_string(
    arguments: &Value,
    field: Field<String>,
    resource_type: &str,
    example: &str,
) -> Result<String, Diagnostics> {
    let text = arguments.known(field).filter(|text| !text.is_empty());
    text.map(str::to_owned).ok_or_else(|| {
        import_error(resource_type, &format!("{field} is missing. The import ID has the form {example}."))
    })
}

/// Whether `name` is a valid service name that `systemctl` would not take for an option.
pub(crate) fn is_valid_service_name(name: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"._-@:".contains(&byte);
    !name.is_empty() && !name.starts_with('-') && name.bytes().all(is_allowed)
}

/// Returns the import's `adopted_from` as a unit name that ends in `.service`, or `None` if it is not set.
fn parse_adopted_from_as_unit_name(arguments: &Value, resource_type: &str) -> Result<Option<String>, Diagnostics> {
    let Some(name) = arguments.known(IDENTITY.adopted_from()) else {
        return Ok(None);
    };
    if !is_valid_service_name(name) {
        let problem =
            format!("adopted_from is {name:?}, which is not the name of a service, such as \"etcd.service\".");
        return Err(import_error(resource_type, &problem));
    }
    let suffix = if name.ends_with(".service") { "" } else { ".service" };
    Ok(Some(format!("{name}{suffix}")))
}

/// Returns the import's `servers` with the default ports filled in. A server's name defaults to its key.
fn servers_with_defaults(argument: &Value, resource_type: &str, example: &str) -> Result<Value, Diagnostics> {
    let mut servers = argument.as_map().cloned().unwrap_or_default();
    if servers.is_empty() {
        return Err(import_error(resource_type, &format!("servers is missing. The import ID has the form {example}.")));
    }
    for (name, server) in &mut servers {
        if server.get(SERVER.name()).is_null() {
            server.set(SERVER.name(), name.as_str());
        }
        fill_default_ports(server);
    }
    Ok(servers.into())
}

fn fill_default_ports(server: &mut Value) {
    for (field, port) in [(SERVER.peer_port(), DEFAULT_PEER_PORT), (SERVER.client_port(), DEFAULT_CLIENT_PORT)] {
        if server.get(field).is_null() {
            server.set(field, port);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn request_with_id(id: &str) -> ImportRequest {
        ImportRequest { id: Some(id.to_owned()), identity: Value::Null }
    }

    #[test]
    fn an_id_and_an_identity_parse_to_the_same_import() {
        let servers = r#"{"a1": {"network": "a", "private_address": "10.0.0.11", "public_address": "203.0.113.11"}}"#;
        let id = format!(r#"{{"cluster": "main", "server": "a1", "servers": {servers}}}"#);
        let one = parse_member_import(&request_with_id(&id), "etcd_member").unwrap();
        let identity = [("cluster", "main".into()), ("server", "a1".into()), ("servers", servers.into())];
        let by_identity = ImportRequest { id: None, identity: Value::object(identity) };
        let other = parse_member_import(&by_identity, "etcd_member").unwrap();
        assert_eq!(one.servers, other.servers);
        assert_eq!((one.cluster_name, one.member_server_name), (other.cluster_name, other.member_server_name));
        let server = one.servers.get("a1");
        assert_eq!(server.get("name").as_str(), Some("a1"));
        assert_eq!(server.get("peer_port").as_i64(), Some(2380));
    }

    #[test]
    fn an_invalid_import_id_is_refused_with_its_problem() {
        let said = |id: &str| {
            parse_member_import(&request_with_id(id), "etcd_member")
                .unwrap_err()
                .iter()
                .map(|one| one.detail.clone())
                .collect::<String>()
        };
        assert!(said("main/a1").contains("is not valid JSON"), "{}", said("main/a1"));
        let misspelt = r#"{"cluster": "main", "server": "a1", "servers": {"a1": {"private": "10.0.0.11"}}}"#;
        assert!(said(misspelt).contains(r#"no attribute "private""#), "{}", said(misspelt));
        let other = r#"{"cluster": "main", "server": "b1", "servers": {"a1": {"private_address": "10.0.0.11"}}}"#;
        assert!(said(other).contains(r#"no server "b1""#), "{}", said(other));
        let without = r#"{"cluster": "main", "server": "a1"}"#;
        assert!(said(without).contains("servers is missing"), "{}", said(without));
    }
}
