//! Imports a k3s server that this provider created and that no state has anymore.

use super::plan::plan_computed_attributes;
use super::{K3sServerResource, decode_server};
use crate::backend::k3s::server::config_files;
use crate::blocks::import::k3s::read_cluster;
use crate::blocks::import::{import_error_with_code, import_id, member_import_response};
use crate::config::declare::object;
use crate::config::schema::k3s::{INSTALL, K3S_CLUSTER, K3S_SERVER};
use crate::core::membership::terraform::object_id::TerraformObjectId;
use crate::plugin::block::{ImportRequest, ImportResponse};
use crate::plugin::diagnostics::Diagnostics;
use crate::plugin::value::Value;

impl K3sServerResource {
    pub(super) async fn import_server(&self, request: &ImportRequest) -> ImportResponse {
        member_import_response(self.read_state_from_server(request).await)
    }

    async fn read_state_from_server(
        &self,
        request: &ImportRequest,
    ) -> Result<(Value, Option<TerraformObjectId>), Diagnostics> {
        let target = import_id::parse_member_import(request, "etcd_k3s_server")?;
        let mut imported_cluster = read_cluster(&self.connections, &target).await?;
        let server = imported_cluster.servers.remove(&target.member_server_name).unwrap_or_default();
        let (Some(options), Some(binary)) = (server.k3s_options_yaml, server.binary_path) else {
            let subject = format!("k3s on server {}", target.member_server_name);
            return Err(import_error_with_code(
                "import-member-unusable",
                &subject,
                "The configuration or the binary of k3s is missing on the server. Run `terraform apply` without an import to install them.",
            ));
        };

        let mut cluster = imported_cluster.cluster_attributes;
        cluster.set(K3S_CLUSTER.token(), Value::Null);
        cluster.set(K3S_CLUSTER.agent_token(), Value::Null);
        let mut state = object!(K3S_SERVER {
            cluster,
            server: target.member_server_name.as_str(),
            install: object!(INSTALL { host_path: binary }),
            on_destroy: "keep_data"
        });
        let mut diagnostics = Diagnostics::new();
        let Some(without_user_options) = decode_server(&state, &mut diagnostics) else {
            return Err(diagnostics);
        };

        let user_options = config_files::infer_user_config(&options, &without_user_options.config_file_text);
        if !user_options.is_empty() {
            let user_options = user_options.into_iter().map(|(option, value)| (option, value.into()));
            state.set(K3S_SERVER.config(), Value::Map(user_options.collect()));
        }
        // Compute the derived attributes as a plan would. The read that follows adds the observed ones.
        let (state, diagnostics) = plan_computed_attributes(&Value::Null, state);
        if diagnostics.has_errors() {
            return Err(diagnostics);
        }

        let mut state = state.unknown_as_null();
        state.set(K3S_SERVER.id(), format!("{}/{}", target.cluster_name, target.member_server_name));
        state.set(K3S_SERVER.join_token(), server.join_token.map(|token| token.expose().to_owned()));
        Ok((state, server.owning_terraform_object))
    }
}
