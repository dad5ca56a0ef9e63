//! Records which Terraform object owns the member or the k3s on a server, in a file next to its configuration. A create
//! writes that file before it changes anything else, so that the delete of the replaced object removes nothing,
//! whichever process runs it.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use crate::config::model::private_state::PrivateState;
use crate::config::model::random::random_object_id;
use crate::config::model::server::ServerModel;
use crate::config::warnings;
use crate::core::membership::terraform::object_id::{TerraformObjectId, is_superseded_by_newer_object};
use crate::etcd::api::{ApiError, MemberApi};
use crate::fleet::members::survey::{QUERY_TIMEOUT, Survey};
use crate::fleet::servers::connections::Connections;
use crate::fleet::servers::parallel::root_only_one_line_file;
use crate::host::{FileToWrite, Host, RunError, Script};
use crate::plugin::diagnostics::Diagnostic;

const CLAIM_WRITE_ATTEMPTS: usize = 3;
const OWNER_LOOKUP_CONNECT_TIMEOUT: Duration = Duration::from_secs(20);

/// The claim of the Terraform object that is being created or updated on the member on a server.
pub struct OwnershipClaim {
    terraform_object_id: TerraformObjectId,
    is_create: bool,
    /// Whether the claim is written even if the server records no owner yet.
    write_even_if_no_owner_recorded: bool,
    was_written: AtomicBool,
}

impl OwnershipClaim {
    /// The claim for a create, with a new object ID, or for an update of the object with this private state.
    ///
    /// # Errors
    ///
    /// If the operating system returns no random numbers.
    pub fn new(is_create: bool, private: &[u8]) -> Result<Self, Diagnostic> {
        let own_id = PrivateState::decode(private).terraform_object_id.filter(|_| !is_create);
        Ok(Self {
            is_create,
            write_even_if_no_owner_recorded: is_create || own_id.is_some(),
            terraform_object_id: own_id.map_or_else(random_object_id, Ok)?,
            was_written: AtomicBool::new(false),
        })
    }

    pub fn terraform_object_id(&self) -> &TerraformObjectId {
        &self.terraform_object_id
    }

    /// The private state to store with the object. It has the object's ID, unless the object had none and the claim was
    /// not written.
    pub fn private_state(&self) -> PrivateState {
        let has_id = self.write_even_if_no_owner_recorded || self.was_written.load(Ordering::Relaxed);
        PrivateState::with_only_object_id(Some(self.terraform_object_id.clone()).filter(|_| has_id))
    }

    /// The private state to store after a failed change. An update keeps the flags that `prior` has.
    pub fn private_state_after_failure(&self, prior: &PrivateState) -> PrivateState {
        let claimed = self.private_state();
        if self.is_create {
            return claimed;
        }
        let mut private_state = prior.clone();
        private_state.terraform_object_id = private_state.terraform_object_id.or(claimed.terraform_object_id);
        private_state
    }

    /// The claim file in this directory, for the script that installs all of a member's files, and marks the claim as
    /// written. `None` if the claim need not be written.
    pub fn claim_file_and_mark_written(&self, dir: &str) -> Option<FileToWrite> {
        if self.write_even_if_no_owner_recorded {
            self.was_written.store(true, Ordering::Relaxed);
        }
        self.write_even_if_no_owner_recorded.then(|| claim_file_spec(dir, &self.terraform_object_id))
    }

    /// Takes over what is already on the server by writing the claim file. `owner` is the present owner. Returns whether
    /// the file was written.
    ///
    /// # Errors
    ///
    /// If the script can't run.
    pub async fn take_ownership(
        &self,
        host: &Host,
        dir: &str,
        owner: Option<&TerraformObjectId>,
    ) -> Result<bool, RunError> {
        if owner == Some(&self.terraform_object_id) || !(self.write_even_if_no_owner_recorded || owner.is_some()) {
            return Ok(false);
        }
        write_claim_file(host, dir, &self.terraform_object_id).await?;
        self.was_written.store(true, Ordering::Relaxed);
        Ok(true)
    }

    /// After a failed create, returns ownership on the server to the replaced object, which Terraform keeps, or to no
    /// object if there was none.
    pub async fn restore_previous_owner(&self, host: &Host, dir: &str, previous_owner: Option<&TerraformObjectId>) {
        if !self.is_create || !self.was_written.load(Ordering::Relaxed) {
            return;
        }
        let outcome = match previous_owner {
            Some(previous_owner) => write_claim_file(host, dir, previous_owner).await,
            None => {
                let script = Script::new("recording that no Terraform resource owns the server").set("folder", dir);
                host.run_checked(&script.line("remove_files \"$folder/object\"")).await.map(drop)
            }
        };
        if let Err(error) = outcome {
            // The next plan shows it as drift, and the apply repairs it.
            tracing::debug!(%error, "what is on the server was not given back");
        }
    }
}

fn claim_file_spec(dir: &str, object: &TerraformObjectId) -> FileToWrite {
    root_only_one_line_file(format!("{dir}/object"), &object.to_string())
}

async fn write_claim_file(host: &Host, dir: &str, object: &TerraformObjectId) -> Result<(), RunError> {
    let script =
        Script::new("recording which Terraform resource owns the server").write_file(&claim_file_spec(dir, object));
    host.run_checked(&script).await.map(drop)
}

/// The key in the cluster that records which Terraform object owns a member. The member's server records it too, but
/// may be down.
pub struct OwnershipClaimInEtcd<'a> {
    pub cluster: &'a str,
    pub server: &'a str,
}

impl OwnershipClaimInEtcd<'_> {
    /// The etcd key of the claim on the member with this ID. A member that is added again has a new ID, so a leftover
    /// claim does not apply to it.
    fn key_for_member(&self, id: u64) -> String {
        format!("terraform-provider-etcd/{}/objects/member/{}/{id:x}", self.cluster, self.server)
    }

    pub async fn record_owner(&self, api: &MemberApi, id: u64, object: &TerraformObjectId) {
        // An election may be under way. After that the record on the server has to do: this copy counts only in a later
        // run that can't reach the server, and "Support and limits" describes that case.
        for _ in 0..CLAIM_WRITE_ATTEMPTS {
            match api.put(&self.key_for_member(id), object.to_string().as_bytes(), QUERY_TIMEOUT).await {
                Ok(()) => return,
                Err(error) => tracing::debug!(%error, "the cluster does not know which object the member belongs to"),
            }
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
    }

    /// Deletes the claim of a member that was removed.
    pub async fn delete(&self, api: &MemberApi, id: u64) {
        if let Err(error) = api.delete(&self.key_for_member(id), QUERY_TIMEOUT).await {
            tracing::debug!(%error, "the cluster still knows which object the member belonged to");
        }
    }

    /// Whether the member belongs to another Terraform object than `own_id`. `resource_key` is the member's key in
    /// this process's record of the newest objects. Pass `survey` only if the member's server can't be queried.
    ///
    /// # Errors
    ///
    /// If the cluster does not respond.
    pub async fn is_owned_by_other_terraform_object(
        &self,
        connections: &Connections,
        resource_key: &str,
        own_id: Option<&TerraformObjectId>,
        survey: Option<&Survey>,
    ) -> Result<bool, ApiError> {
        let has_newer_owner =
            connections.newest_terraform_objects().and_then(|newest| newest.has_newer_owner(resource_key, own_id));
        if let Some(has_newer_owner) = has_newer_owner {
            return Ok(has_newer_owner);
        }
        let Some((survey, id)) = survey.and_then(|survey| Some((survey, survey.member_list.own_id?))) else {
            return Ok(false);
        };
        let owner = survey.responding_voter_api.get(&self.key_for_member(id), QUERY_TIMEOUT).await?;
        let owner = owner.and_then(|owner| TerraformObjectId::parse(&String::from_utf8_lossy(&owner)));
        Ok(is_superseded_by_newer_object(own_id, owner.as_ref()))
    }
}

/// Locates the claim file of a member or k3s server, to find out which Terraform object owns it.
pub struct OwnershipClaimOnServer<'a> {
    /// The key of the resource in this process's record of the newest objects.
    pub key_in_process: String,
    pub server: &'a ServerModel,
    /// The directory on the server with the resource's configuration and its claim file.
    pub config_dir: &'a str,
    /// The name of the file in `config_dir` that identifies the cluster.
    pub cluster_id_file: &'a str,
    /// The contents that this file must have.
    pub cluster_id: &'a str,
}

/// Which Terraform object owns a member on a server, from the view of an object that is being deleted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MemberOwner {
    /// The object that is being deleted owns it, or no other owner is known.
    ThisTerraformObject,
    /// A newer object, which this process has created or planned, owns it.
    NewerObjectInThisRun,
    /// An object that only the server's claim file names. Its create may have failed while the server went down: then
    /// no state has it.
    OtherTerraformObject,
    /// The server has the token or ID of another cluster.
    OtherCluster,
}

impl MemberOwner {
    /// A warning for the user, if the delete of the object leaves `what` running on `server`.
    pub fn left_running_warning(self, what: &str, server: &str) -> Option<Diagnostic> {
        match self {
            Self::ThisTerraformObject | Self::NewerObjectInThisRun => None,
            Self::OtherTerraformObject => Some(warnings::owned_by_another_resource(what, server)),
            Self::OtherCluster => {
                let what = &format!("The {what} {server}");
                let servers = &[server.to_owned()];
                Some(warnings::not_deleted_from_other_cluster(what, servers))
            }
        }
    }
}

impl OwnershipClaimOnServer<'_> {
    /// Determines whether the object with this private state still owns the resource, or a newer one does. An
    /// unreachable server counts as naming no other owner.
    pub async fn determine_owner(&self, connections: &Connections, private: &PrivateState) -> MemberOwner {
        let own_id = private.terraform_object_id.as_ref();
        let has_newer_owner = connections
            .newest_terraform_objects()
            .and_then(|newest| newest.has_newer_owner(&self.key_in_process, own_id));
        match has_newer_owner {
            Some(true) => MemberOwner::NewerObjectInThisRun,
            Some(false) => MemberOwner::ThisTerraformObject,
            None => match self.read_cluster_id_and_owner(connections).await {
                // A power cut can leave the start of the file.
                Some((cluster_id, _)) if !self.cluster_id.starts_with(&cluster_id) => MemberOwner::OtherCluster,
                Some((cluster_id, object))
                    if cluster_id == self.cluster_id && is_superseded_by_newer_object(own_id, object.as_ref()) =>
                {
                    MemberOwner::OtherTerraformObject
                }
                _ => MemberOwner::ThisTerraformObject,
            },
        }
    }

    /// The Terraform object that the server's claim file names. `None` if there is none, or if the server is
    /// unreachable or belongs to another cluster.
    pub async fn read_recorded_owner(&self, connections: &Connections) -> Option<TerraformObjectId> {
        let (cluster_id, object) = self.read_cluster_id_and_owner(connections).await?;
        object.filter(|_| cluster_id == self.cluster_id)
    }

    /// Reads the cluster marker and the owner's object ID from the server. `None` if it is unreachable or has no
    /// marker.
    async fn read_cluster_id_and_owner(
        &self,
        connections: &Connections,
    ) -> Option<(String, Option<TerraformObjectId>)> {
        let host = connections.connect(self.server, OWNER_LOOKUP_CONNECT_TIMEOUT).await.ok()?;
        let script = Script::new("reading which Terraform resource owns the server")
            .set("folder", self.config_dir)
            .set("mark", self.cluster_id_file)
            .line("tell_first_line of \"$folder/$mark\"")
            .line("tell_first_line object \"$folder/object\"");
        let output = host.run_checked(&script).await.ok()?;
        let object = output.value("object").and_then(TerraformObjectId::parse);
        Some((output.value("of")?.trim().to_owned(), object))
    }
}
