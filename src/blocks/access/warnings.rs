//! The warnings of keys, users, roles and access control. `docs/guides/codes.md` lists their codes.

use crate::plugin::diagnostics::Diagnostic;

#[derive(strum::IntoStaticStr, strum::VariantNames)]
#[strum(serialize_all = "kebab-case", prefix = "access-")]
pub(crate) enum Warning<'a> {
    #[strum(serialize = "not-observed")]
    NotObserved {
        what: &'a str,
        why: String,
    },
    #[strum(serialize = "not-refreshed")]
    NotRefreshed {
        cluster: &'a str,
        why: String,
    },
    #[strum(serialize = "not-deleted")]
    Left {
        what: &'a str,
        why: String,
    },
    #[strum(serialize = "may-remain")]
    MayRemain {
        what: &'a str,
        why: String,
        command: String,
    },
    #[strum(serialize = "values-withheld")]
    ValuesWithheld {
        count: usize,
        first: &'a str,
    },
    DeclaredTwice {
        kind: &'a str,
        entity: String,
    },
    #[strum(serialize = "name-unknown")]
    NameUnknown {
        entity: String,
    },
    #[strum(serialize = "key-taken")]
    KeyTaken {
        key: &'a str,
    },
    #[strum(serialize = "key-differs")]
    KeyDiffers {
        key: &'a str,
    },
    KeyNotWritten {
        key: &'a str,
    },
    #[strum(serialize = "permission-not-text")]
    PermissionNotText {
        cluster: &'a str,
        role: &'a str,
    },
}

impl From<Warning<'_>> for Diagnostic {
    fn from(warning: Warning<'_>) -> Self {
        let code: &'static str = (&warning).into();
        let (summary, detail) = match warning {
            Warning::NotObserved { what, why } => (
                format!("{what} could not be refreshed"),
                format!("Keeping the last known state. {why}"),
            ),
            Warning::NotRefreshed { cluster, why } => (
                format!("The keys, users and roles of the cluster {cluster} were not refreshed"),
                format!(
                    "No member of a quorum answered ({why}). etcd reads keys, users and roles only while it has a quorum. The state keeps their last \
                     known values, so this plan shows no drift for them. Bring the members back, and run `terraform plan` again."
                ),
            ),
            Warning::Left { what, why } => (
                format!("{what} was left in the cluster's data"),
                format!("{why} This run destroys the cluster too, so Terraform forgets the resource. Member data that is moved aside still contains it. \
                    No action is needed."),
            ),
            Warning::MayRemain { what, why, command } => (
                format!("{what} may remain in etcd"),
                format!(
                    "{why} The provider can't tell whether this run destroys the cluster permanently, so Terraform forgets the resource. If the \
                     cluster stays or is restored, a key can still be read, and a user can still log in. To remove it from etcd, run this on a \
                     server when the cluster has a quorum:\n\n  {command}"
                ),
            ),
            Warning::ValuesWithheld { count, first } => (
                "Some values are only in values_base64".to_owned(),
                format!(
                    "`values` is null for {count} of the keys, such as {first:?}. Such a value is binary, is not in Unicode's normal form C, or would \
                     control a terminal. Read it from `values_base64`."
                ),
            ),
            Warning::DeclaredTwice { kind, entity } => (
                format!("Two blocks manage {entity}"),
                format!(
                    "Each apply moves the ownership from one etcd_{kind} block to the other, and removing either block can delete {entity} from etcd. \
                     Run `terraform state rm` with the address of one block, and remove that block from the configuration."
                ),
            ),
            Warning::NameUnknown { entity } => (
                format!("This plan deletes {entity} and creates it again"),
                format!(
                    "Its name is not known until the apply, so Terraform replaces the resource even if the name stays the same. Clients then miss \
                     {entity} for a moment. To avoid that, apply what the name comes from first, with `-target`, and then plan again."
                ),
            ),
            Warning::KeyTaken { key } => (
                format!("The key {key:?} was taken from another etcd_key"),
                "The provider's ownership record in etcd named a different resource. The key now belongs to this resource, and destroying this \
                 resource deletes the key. If a different configuration manages the key too, run `terraform state rm` for one of the two resources, \
                 and remove its block. If an apply was interrupted, or the state was lost or restored, there is nothing to do."
                    .to_owned(),
            ),
            Warning::KeyDiffers { key } => (
                format!("The key {key:?} has a different value in etcd"),
                "The cluster was restored, recovered or replaced, and the key's value in etcd differs from the value in Terraform. An application \
                 may have written the value in etcd, so it was not overwritten. Run `terraform plan` to see the difference, and `terraform apply` to \
                 write the configured value. With `ignore_changes`, the value in etcd stays."
                    .to_owned(),
            ),
            Warning::KeyNotWritten { key } => (
                format!("The key {key:?} is missing in etcd, and was not written"),
                "The configuration ignores changes of the key's value, and the state has no exact copy of that value. Run `terraform apply` again to \
                 create the key with the configured value."
                    .to_owned(),
            ),
            Warning::PermissionNotText { cluster, role } => (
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
