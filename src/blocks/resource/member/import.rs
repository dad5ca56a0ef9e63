//! Imports a member from its server, if no state has it.

use std::collections::BTreeMap;

use super::{MemberResource, drift, plan, schema};
use crate::backend::etcd::member::parts::configuration::DEFAULT_COMPACTION_OPTIONS;
use crate::blocks::import::{ImportedMember, import_error_with_code, import_id, member_import_response, read_cluster};
use crate::config::declare::object;
use crate::config::schema::cluster::CLUSTER;
use crate::config::schema::identity::IDENTITY;
use crate::config::schema::member::{BINARY, MEMBER};
use crate::core::membership::terraform::object_id::TerraformObjectId;
use crate::etcd::config::user_options_in_config_file;
use crate::etcd::layout::{binaries_dir, fallback_binaries_dir};
use crate::etcd::version::Version;
use crate::etcd::yaml;
use crate::plugin::block::{ImportRequest, ImportResponse};
use crate::plugin::diagnostics::Diagnostics;
use crate::plugin::schema::Attribute;
use crate::plugin::value::Value;

pub(super) fn identity_attributes() -> Vec<Attribute> {
    let mut identity = import_id::member_identity_attributes();
    identity.push(IDENTITY.adopted_from().attribute());
    identity
}

pub(super) fn identity_from_state(state: &Value) -> Value {
    let mut identity = import_id::member_identity_from_state(state);
    identity.set(IDENTITY.adopted_from(), Value::Null);
    identity
}

impl MemberResource {
    pub(super) async fn import_member(&self, request: &ImportRequest) -> ImportResponse {
        member_import_response(self.read_state_from_server(request).await)
    }

    async fn read_state_from_server(
        &self,
        request: &ImportRequest,
    ) -> Result<(Value, Option<TerraformObjectId>), Diagnostics> {
        let import = import_id::parse_member_import(request, "etcd_member")?;
        let cluster = read_cluster(&self.connections, &import).await?;
        let subject = format!("The member on server {}", import.member_server_name);
        let member = cluster.members.get(&import.member_server_name).cloned().unwrap_or_default();
        let state = match &import.pre_adoption_service {
            Some(_) => Ok(state_of_member_to_adopt(&import.member_server_name, cluster.cluster_attributes, &member)),
            None => state_of_provider_made_member(&import.member_server_name, cluster.cluster_attributes, &member),
        };
        let state = with_schema_defaults(
            state.map_err(|problem| import_error_with_code("import-member-unusable", &subject, &problem))?,
        );
        // Compute the derived attributes as a plan would. The read that follows adds the observed ones.
        let (state, diagnostics) = plan::plan_computed_attributes(&Value::Null, state, &Value::Null);
        if diagnostics.has_errors() {
            return Err(diagnostics);
        }
        let mut state = state.unknown_as_null();
        if let Some(service) = &import.pre_adoption_service {
            set_pre_adoption_attributes(&mut state, &member, service);
        }
        Ok((state, member.owning_terraform_object))
    }
}

/// Sets the attributes of an imported member that still runs as its old `service`: its current URLs and IDs, no
/// configuration or certificates of the provider, and drift for the pending adoption.
fn set_pre_adoption_attributes(state: &mut Value, member: &ImportedMember, service: &str) {
    for (name, value) in [
        (MEMBER.peer_url(), &member.comma_separated_peer_urls),
        (MEMBER.client_url(), &member.comma_separated_client_urls),
        (MEMBER.member_id(), &member.member_id),
        (MEMBER.cluster_id(), &member.cluster_id),
    ] {
        state.set(name, value.clone());
    }
    for name in [
        MEMBER.configuration().untyped(),
        MEMBER.initial_cluster().untyped(),
        MEMBER.certificate_expiry().untyped(),
        MEMBER.certificate_serials().untyped(),
    ] {
        state.set(name, Value::Null);
    }
    state.set(MEMBER.drift(), drift::not_adopted_drift(service));
}

/// Sets each null attribute that has a default in the schema to that default, since an import can't read defaults from
/// a server.
fn with_schema_defaults(mut state: Value) -> Value {
    for attribute in schema::schema().attributes {
        if let Some(default) = attribute.default
            && state.entry(attribute.name).is_null()
        {
            state.set_entry(attribute.name, default);
        }
    }
    state
}

/// The imported state of a member that this provider did not create.
fn state_of_member_to_adopt(server: &str, cluster: Value, member: &ImportedMember) -> Value {
    let version = member.version.as_deref().and_then(|version| Version::parse(version).ok());
    let executable = member.executable_path.as_deref().unwrap_or_default();
    object!(MEMBER {
        cluster,
        server,
        version: member.version.clone(),
        binary: version.map_or(Value::Null, |version| binary_attribute(executable, &version)),
        data_dir: member.data_dir_if_adopted.clone(),
        config: config_attribute(member.extra_options_if_adopted.clone())
    })
}

/// The attribute `binary` for an imported member that runs `executable`. Null if the executable is in the provider's
/// own directories, and else its directory as `host_path`.
fn binary_attribute(executable: &str, version: &Version) -> Value {
    let dir = executable.trim_end_matches("/etcd");
    if dir == binaries_dir(version).as_str() || dir == fallback_binaries_dir(version).as_str() {
        Value::Null
    } else {
        object!(BINARY { host_path: dir })
    }
}

fn config_attribute(extra: BTreeMap<String, String>) -> Value {
    if extra.is_empty() {
        Value::Null
    } else {
        Value::Map(extra.into_iter().map(|(key, value)| (key, value.into())).collect())
    }
}

/// The imported state of a member that this provider created, from the files on its server. The error explains why the
/// member can't be imported.
fn state_of_provider_made_member(server: &str, cluster: Value, member: &ImportedMember) -> Result<Value, String> {
    let (Some(configuration), Some(executable)) = (&member.config_file_contents, &member.executable_path) else {
        return Err(
            "The member's configuration or service is missing on the server. Run `terraform apply` without an import to create the member.".into(),
        );
    };
    let version = member.version.as_deref().and_then(|version| Version::parse(version).ok());
    let Some(version) = version else {
        return Err(format!(
            "The member's service starts {executable}, but that binary does not report its version. Run that binary with `--version` on the server to \
             see why, repair it, and import again."
        ));
    };
    let file = yaml::parse_options(configuration).map_err(|error| {
        format!(
            "The member's configuration file can't be read: {error}. Repair that file on the server, and import again."
        )
    })?;
    let data_dir = file.get("data-dir").and_then(serde_json::Value::as_str);
    let is_adopted = !cluster.get(CLUSTER.adopted_from()).is_null();
    Ok(object!(MEMBER {
        cluster,
        server,
        version: version.to_string(),
        binary: binary_attribute(executable, &version),
        data_dir,
        config: config_attribute(without_default_compaction(
            user_options_in_config_file(configuration, &version),
            is_adopted
        )),
        snapshots: member.snapshots_attribute.clone()
    }))
}

/// Removes the compaction options from `options` if the cluster has them by default.
fn without_default_compaction(mut options: BTreeMap<String, String>, is_adopted: bool) -> BTreeMap<String, String> {
    let is_default = |(option, value): &(&str, &str)| options.get(*option).is_some_and(|given| given == value);
    if !is_adopted && DEFAULT_COMPACTION_OPTIONS.iter().all(is_default) {
        options.retain(|given, _| DEFAULT_COMPACTION_OPTIONS.iter().all(|(option, _)| option != given));
    }
    options
}
