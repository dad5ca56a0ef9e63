//! The warnings of keys, users, roles and access control. `docs/guides/codes.md` lists their codes.

use crate::plugin::diagnostics::Diagnostic;

#[derive(strum::IntoStaticStr, strum::VariantNames)]
#[strum(serialize_all = "kebab-case", prefix = "access-")]
pub(crate) enum AccessWarning<'a> {
    #[strum(serialize = "not-observed")]
    RefreshFailed {
        resource_description: &'a str,
        why: String,
    },
    #[strum(serialize = "not-refreshed")]
    NotRefreshedWithoutQuorum {
        cluster: &'a str,
        why: String,
    },
    #[strum(serialize = "not-deleted")]
    NotDeletedFromDestroyedCluster {
        resource_description: &'a str,
        why: String,
    },
    #[strum(serialize = "may-remain")]
    MayRemainInEtcd {
        resource_description: &'a str,
        why: String,
        removal_command: String,
    },
    #[strum(serialize = "values-withheld")]
    ValuesOnlyInBase64 {
        count: usize,
        first_affected_key: &'a str,
    },
    DeclaredTwice {
        kind: &'a str,
        resource_description: String,
    },
    #[strum(serialize = "name-unknown")]
    ReplacedBecauseNameIsUnknown {
        resource_description: String,
    },
    #[strum(serialize = "key-taken")]
    KeyTakenFromOtherResource {
        key: &'a str,
    },
    #[strum(serialize = "key-differs")]
    KeyValueDiffers {
        key: &'a str,
    },
    KeyNotWritten {
        key: &'a str,
    },
    #[strum(serialize = "permission-not-text")]
    UnrepresentablePermission {
        cluster: &'a str,
        role: &'a str,
    },
}

impl From<AccessWarning<'_>> for Diagnostic {
    fn from(warning: AccessWarning<'_>) -> Self {
        let code: &'static str = (&warning).into();
        let (summary, detail) = match warning {
            AccessWarning::RefreshFailed { resource_description, why } => (
                format!("{resource_description} could not be refreshed"),
                format!("Keeping the last known state. {why}"),
            ),
            AccessWarning::NotRefreshedWithoutQuorum { cluster, why } => (
                format!("The keys, users and roles of the cluster {cluster} were not refreshed"),
                format!(
                    "No member of a quorum answered ({why}). etcd reads keys, users and roles only while it has a quorum. The state keeps their last \
                     known values, so this plan shows no drift for them. Bring the members back, and run `terraform plan` again."
                ),
            ),
            AccessWarning::NotDeletedFromDestroyedCluster { resource_description, why } => (
                format!("{resource_description} was left in the cluster's data"),
                format!("{why} This run destroys the cluster too, so Terraform forgets the resource. Member data that is moved aside still contains it. \
                    No action is needed."),
            ),
            AccessWarning::MayRemainInEtcd { resource_description, why, removal_command } => (
                format!("{resource_description} may remain in etcd"),
                format!(
                    "{why} The provider can't tell whether this run destroys the cluster permanently, so Terraform forgets the resource. If the \
                     cluster stays or is restored, a key can still be read, and a user can still log in. To remove it from etcd, run this on a \
                     server when the cluster has a quorum:\n\n  {removal_command}"
                ),
            ),
            AccessWarning::ValuesOnlyInBase64 { count, first_affected_key } => (
                "Some values are only in values_base64".to_owned(),
                format!(
                    "`values` is null for {count} of the keys, such as {first_affected_key:?}. Such a value is binary, is not in Unicode's normal form C, or would \
                     control a terminal. Read it from `values_base64`."
                ),
            ),
            AccessWarning::DeclaredTwice { kind, resource_description } => (
                format!("Two blocks manage {resource_description}"),
                format!(
                    "Each apply moves the ownership from one etcd_{kind} block to the other, and removing either block can delete {resource_description} from etcd. \
                     Run `terraform state rm` with the address of one block, and remove that block from the configuration."
                ),
            ),
            AccessWarning::ReplacedBecauseNameIsUnknown { resource_description } => (
                format!("This plan deletes {resource_description} and creates it again"),
                format!(
                    "Its name is not known until the apply, so Terraform replaces the resource even if the name stays the same. Clients then miss \
                     {resource_description} for a moment. To avoid that, apply what the name comes from first, with `-target`, and then plan again."
                ),
            ),
            AccessWarning::KeyTakenFromOtherResource { key } => (
                format!("The key {key:?} was taken from another etcd_key"),
                "The provider's ownership record in etcd named a different resource. The key now belongs to this resource, and destroying this \
                 resource deletes the key. If a different configuration manages the key too, run `terraform state rm` for one of the two resources, \
                 and remove its block. If an apply was interrupted, or the state was lost or restored, there is nothing to do."
                    .to_owned(),
            ),
            AccessWarning::KeyValueDiffers { key } => (
                format!("The key {key:?} has a different value in etcd"),
                "The cluster was restored, recovered or replaced, and the key's value in etcd differs from the value in Terraform. An application \
                 may have written the value in etcd, so it was not overwritten. Run `terraform plan` to see the difference, and `terraform apply` to \
                 write the configured value. With `ignore_changes`, the value in etcd stays."
                    .to_owned(),
            ),
            AccessWarning::KeyNotWritten { key } => (
                format!("The key {key:?} is missing in etcd, and was not written"),
                "The configuration ignores changes of the key's value, and the state has no exact copy of that value. Run `terraform apply` again to \
                 create the key with the configured value."
                    .to_owned(),
            ),
            AccessWarning::UnrepresentablePermission { cluster, role } => (
                format!("The role {role:?} has a permission that Terraform can't represent"),
                format!(
                    "The key of the permission is not UTF-8 in normal form C, or has characters that control a terminal. The state shows the permission \
                     without a key, and the next change of the role revokes the permission. `sudo etcdctl-{cluster} role get` on a server lists the \
                     permissions of a role. If clients need that permission, grant it with etcdctl to a role that Terraform does not manage."
                ),
            ),
        };
        Diagnostic::warning(code, summary, detail)
    }
}
