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
    vec![
        IDENTITY.cluster().attribute(),
        IDENTITY.server().attribute(),
        IDENTITY.servers().attribute(),
    ]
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
    let what = "etcd_server";
    let mut given = match &request.id {
        Some(id) => decode_json(
            id,
            &object_type_of_attributes(&configurable_attributes()),
            what,
            example,
        )?,
        None => request.identity.clone(),
    };
    for name in [SERVER.name(), SERVER.network(), SERVER.private_address()] {
        if given.known(name).is_none_or(str::is_empty) {
            return Err(import_error(
                what,
                &format!("The import ID has no {name}. It has the form {example}."),
            ));
        }
    }
    fill_default_ports(&mut given);
    Ok(given)
}

/// Parses the import of a cluster: `what` is `etcd_cluster` or `etcd_k3s_cluster`.
///
/// # Errors
/// If the ID or identity is invalid.
pub(crate) fn parse_cluster_import(request: &ImportRequest, what: &str) -> Result<ImportTarget, Diagnostics> {
    let example = r#"jsonencode({ name = "main", servers = local.servers })"#;
    let given = decode_id_or_identity(request, &[IDENTITY.name()], what, example)?;
    Ok(ImportTarget {
        cluster_name: required_string(&given, IDENTITY.name(), what, example)?,
        member_server_name: String::new(),
        servers: servers_with_defaults(given.get(IDENTITY.servers()), what, example)?,
        pre_adoption_service: parse_adopted_from_as_unit_name(&given, what)?,
    })
}

/// Parses the import of one server of a cluster: `what` is `etcd_member` or `etcd_k3s_server`.
///
/// # Errors
/// If the ID or identity is invalid, or the server is not among the servers.
pub(crate) fn parse_member_import(request: &ImportRequest, what: &str) -> Result<ImportTarget, Diagnostics> {
    let example = r#"jsonencode({ cluster = "main", server = "a1", servers = local.servers })"#;
    let given = decode_id_or_identity(request, &[IDENTITY.cluster(), IDENTITY.server()], what, example)?;
    let given = ImportTarget {
        cluster_name: required_string(&given, IDENTITY.cluster(), what, example)?,
        member_server_name: required_string(&given, IDENTITY.server(), what, example)?,
        servers: servers_with_defaults(given.get(IDENTITY.servers()), what, example)?,
        pre_adoption_service: parse_adopted_from_as_unit_name(&given, what)?,
    };
    if given.servers.entry(&given.member_server_name).is_null() {
        let problem = format!(
            "The `servers` of the import have no server {:?}. Correct `server` of the import, or add that server to \
            `servers`.",
            given.member_server_name
        );
        return Err(import_error(what, &problem));
    }
    Ok(given)
}

/// Parses the import of a key, user, role or access control. With `named`, it also returns the entity's name.
///
/// # Errors
///
/// If the ID or identity is invalid.
pub(crate) fn parse_key_or_auth_import(
    request: &ImportRequest,
    what: &'static str,
    named: bool,
) -> Result<(ImportTarget, Option<String>), Diagnostics> {
    let (example, texts): (_, &[_]) = if named {
        let example = r#"jsonencode({ cluster = "main", name = "app", servers = local.servers })"#;
        (example, &[IDENTITY.cluster(), IDENTITY.name()])
    } else {
        let example = r#"jsonencode({ cluster = "main", servers = local.servers })"#;
        (example, &[IDENTITY.cluster()])
    };
    let given = decode_id_or_identity(request, texts, what, example)?;
    let name = named
        .then(|| required_string(&given, IDENTITY.name(), what, example))
        .transpose()?;
    let given = ImportTarget {
        cluster_name: required_string(&given, IDENTITY.cluster(), what, example)?,
        member_server_name: String::new(),
        servers: servers_with_defaults(given.get(IDENTITY.servers()), what, example)?,
        pre_adoption_service: parse_adopted_from_as_unit_name(&given, what)?,
    };
    Ok((given, name))
}

/// Returns the fields of the import: its JSON ID decoded, or else its identity with `servers` decoded.
fn decode_id_or_identity(
    request: &ImportRequest,
    texts: &[Field<String>],
    what: &str,
    example: &str,
) -> Result<Value, Diagnostics> {
    let of_servers = Type::Map(Box::new(object_type_of_attributes(&SERVER.attributes())));
    let Some(id) = &request.id else {
        let mut given = request.identity.clone();
        let json = required_string(&given, IDENTITY.servers(), what, example)?;
        given.set(IDENTITY.servers(), decode_json(&json, &of_servers, what, example)?);
        return Ok(given);
    };
    let mut attributes: Vec<Attribute> = texts.iter().map(|field| field.attribute()).collect();
    attributes.push(IDENTITY.servers().attribute().with_type(of_servers));
    attributes.push(IDENTITY.adopted_from().attribute());
    decode_json(id, &object_type_of_attributes(&attributes), what, example)
}

fn decode_json(json: &str, of: &Type, what: &str, example: &str) -> Result<Value, Diagnostics> {
    let parsed = serde_json::from_str(json).map_err(|error| {
        let problem = format!("{json:?} is not valid JSON ({error}). The import ID has the form {example}. See the guide \"Import and adoption\".");
        import_error(what, &problem)
    })?;
    decode_json_strictly(&parsed, of).map_err(|error| {
        let problem =
            format!("{error}. The import ID has the form {example}, and each server has the arguments of etcd_server.");
        import_error(what, &problem)
    })
}

fn required_string(given: &Value, name: Field<String>, what: &str, example: &str) -> Result<String, Diagnostics> {
    let text = given.known(name).filter(|text| !text.is_empty());
    text.map(str::to_owned).ok_or_else(|| {
        import_error(
            what,
            &format!("{name} is missing. The import ID has the form {example}."),
        )
    })
}

/// Whether `name` is a valid service name that `systemctl` would not take for an option.
pub(crate) fn is_valid_service_name(name: &str) -> bool {
    let plain = |byte: u8| byte.is_ascii_alphanumeric() || b"._-@:".contains(&byte);
    !name.is_empty() && !name.starts_with('-') && name.bytes().all(plain)
}

/// Returns the import's `adopted_from` as a unit name that ends in `.service`, or `None` if it is not set.
fn parse_adopted_from_as_unit_name(given: &Value, what: &str) -> Result<Option<String>, Diagnostics> {
    let Some(name) = given.known(IDENTITY.adopted_from()) else {
        return Ok(None);
    };
    if !is_valid_service_name(name) {
        let problem =
            format!("adopted_from is {name:?}, which is not the name of a service, such as \"etcd.service\".");
        return Err(import_error(what, &problem));
    }
    let ending = if name.ends_with(".service") { "" } else { ".service" };
    Ok(Some(format!("{name}{ending}")))
}

/// Returns the import's `servers` with the default ports filled in. A server's name defaults to its key.
fn servers_with_defaults(given: &Value, what: &str, example: &str) -> Result<Value, Diagnostics> {
    let mut servers = given.as_map().cloned().unwrap_or_default();
    if servers.is_empty() {
        return Err(import_error(
            what,
            &format!("servers is missing. The import ID has the form {example}."),
        ));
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
    for (name, port) in [
        (SERVER.peer_port(), DEFAULT_PEER_PORT),
        (SERVER.client_port(), DEFAULT_CLIENT_PORT),
    ] {
        if server.get(name).is_null() {
            server.set(name, port);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn request_with_id(id: &str) -> ImportRequest {
        ImportRequest {
            id: Some(id.to_owned()),
            identity: Value::Null,
        }
    }

    #[test]
    fn an_id_and_an_identity_parse_to_the_same_import() {
        let servers = r#"{"a1": {"network": "a", "private_address": "10.0.0.11", "public_address": "203.0.113.11"}}"#;
        let id = format!(r#"{{"cluster": "main", "server": "a1", "servers": {servers}}}"#);
        let one = parse_member_import(&request_with_id(&id), "etcd_member").unwrap();
        let identity = [
            ("cluster", "main".into()),
            ("server", "a1".into()),
            ("servers", servers.into()),
        ];
        let by_identity = ImportRequest {
            id: None,
            identity: Value::object(identity),
        };
        let other = parse_member_import(&by_identity, "etcd_member").unwrap();
        assert_eq!(one.servers, other.servers);
        assert_eq!(
            (one.cluster_name, one.member_server_name),
            (other.cluster_name, other.member_server_name)
        );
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
        assert!(
            said(misspelt).contains(r#"no attribute "private""#),
            "{}",
            said(misspelt)
        );
        let other = r#"{"cluster": "main", "server": "b1", "servers": {"a1": {"private_address": "10.0.0.11"}}}"#;
        assert!(said(other).contains(r#"no server "b1""#), "{}", said(other));
        let without = r#"{"cluster": "main", "server": "a1"}"#;
        assert!(said(without).contains("servers is missing"), "{}", said(without));
    }
}
