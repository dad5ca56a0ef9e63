//! The warnings of keys, users, roles and access control. `docs/guides/codes.md` lists their codes.

use crate::core::access::regrouping::Regrouping;
use crate::core::access::sample;
use crate::etcd::version::Version;
use crate::plugin::diagnostics::Diagnostic;

const NEW_PASSWORD_ADVICE: &str = "raise `password_wo_version`, and the version of each resource that passes the password to clients. Then run \
    `terraform apply`.";

pub(crate) fn access_not_observed(resource_description: &str, why: String) -> Diagnostic {
    Diagnostic::warning(
        "access-not-observed",
        format!("{resource_description} could not be refreshed"),
        format!("Keeping the last known state. {why}"),
    )
}

pub(crate) fn access_not_refreshed(cluster: &str, why: String) -> Diagnostic {
    Diagnostic::warning(
        "access-not-refreshed",
        format!("The keys, users and roles of the cluster {cluster} were not refreshed"),
        format!(
            "No member of a quorum answered ({why}). etcd reads keys, users and roles only while it has a quorum. The state keeps their last \
             known values, so this plan shows no drift for them. Bring the members back, and run `terraform plan` again."
        ),
    )
}

pub(crate) fn access_version_vulnerable(version: &Version, fixed: &Version) -> Diagnostic {
    Diagnostic::warning(
        "access-version-vulnerable",
        format!("Users can bypass their roles in etcd {version}"),
        format!(
            "A user who can log in can change keys that no role of theirs allows (etcd-io/etcd#22867). Set the members' `version` to {fixed} or \
             later, and run `terraform apply`."
        ),
    )
}

pub(crate) fn access_may_remain(resource_description: &str, why: String, removal_command: String) -> Diagnostic {
    Diagnostic::warning(
        "access-may-remain",
        format!("{resource_description} may remain in etcd"),
        format!(
            "{why} The provider can't tell whether this run destroys the cluster permanently, so Terraform forgets the resource. If the \
             cluster stays or is restored, a key can still be read, and a user can still log in. To remove it from etcd, run this on a \
             server when the cluster has a quorum:\n\n  {removal_command}"
        ),
    )
}

pub(crate) fn access_values_withheld(count: usize, first_affected_key: &str) -> Diagnostic {
    Diagnostic::warning(
        "access-values-withheld",
        "Some values are only in values_base64".to_owned(),
        format!(
            "`values` is null for {count} of the keys, such as {first_affected_key:?}. Such a value is binary, is not in Unicode's normal form C, or would \
             control a terminal. Read it from `values_base64`."
        ),
    )
}

pub(crate) fn access_declared_twice(kind: &str, resource_description: String) -> Diagnostic {
    Diagnostic::warning(
        "access-declared-twice",
        format!("Two blocks manage {resource_description}"),
        format!(
            "Each apply moves the ownership from one etcd_{kind} block to the other, and removing either block can delete {resource_description} from etcd. \
             Run `terraform state rm` with the address of one block, and remove that block from the configuration."
        ),
    )
}

pub(crate) fn access_name_unknown(resource_description: String) -> Diagnostic {
    Diagnostic::warning(
        "access-name-unknown",
        format!("This plan deletes {resource_description} and creates it again"),
        format!(
            "Its name is not known until the apply, so Terraform replaces the resource even if the name stays the same. Clients then miss \
             {resource_description} for a moment. To avoid that, apply what the name comes from first, with `-target`, and then plan again."
        ),
    )
}

pub(crate) fn access_key_taken(key: &str) -> Diagnostic {
    Diagnostic::warning(
        "access-key-taken",
        format!("The key {key:?} was taken from another etcd_key"),
        "The provider's ownership record in etcd named a different resource. The key now belongs to this resource, and destroying this \
         resource deletes the key. If a different configuration manages the key too, run `terraform state rm` for one of the two resources, \
         and remove its block. If an apply or a destroy was interrupted, or the state was lost or restored, there is nothing to do."
            .to_owned(),
    )
}

pub(crate) fn access_key_differs(key: &str) -> Diagnostic {
    Diagnostic::warning(
        "access-key-differs",
        format!("The key {key:?} has a different value in etcd"),
        "The cluster was restored, recovered or replaced, and the key's value in etcd differs from the value in Terraform. An application \
         may have written the value in etcd, so it was not overwritten. Run `terraform plan` to see the difference, and `terraform apply` to \
         write the configured value. With `ignore_changes`, the value in etcd stays."
            .to_owned(),
    )
}

pub(crate) fn access_imported_key_differs(key: &str) -> Diagnostic {
    Diagnostic::warning(
        "access-imported-key-differs",
        format!("The imported key {key:?} has a different value in etcd"),
        "The apply overwrites it with the configured value. An import reads no value, since it may be a secret. To keep the value in etcd, \
         read it with `etcdctl get`, and put it into the configuration before you apply."
            .to_owned(),
    )
}

pub(crate) fn access_key_not_written(key: &str) -> Diagnostic {
    Diagnostic::warning(
        "access-key-not-written",
        format!("The key {key:?} is missing in etcd, and was not written"),
        "The configuration ignores changes of the key's value, and the state has no exact copy of that value. Run `terraform apply` again to \
         create the key with the configured value."
            .to_owned(),
    )
}

pub(crate) fn access_password_set_again(user: &str) -> Diagnostic {
    Diagnostic::warning(
        "access-password-set-again",
        format!("The password of the user {user:?} was set again"),
        format!(
            "The cluster's data lacked the user, or had a different version of its password, as after a rollback. The user now has this \
             run's value of `password_wo`. If that value is the same in each run, there is nothing to do. If it comes from an ephemeral \
             `random_password`, no client has it: {NEW_PASSWORD_ADVICE}"
        ),
    )
}

pub(crate) fn access_password_not_set(user: &str) -> Diagnostic {
    Diagnostic::warning(
        "access-password-not-set",
        format!("The password of the user {user:?} was not set"),
        format!(
            "The cluster was restored or recovered. This run's value of `password_wo` does not log in, or can't be tested while \
             authentication is disabled. Clients may have the existing password, so it was not changed. If they can't log in, \
             {NEW_PASSWORD_ADVICE}"
        ),
    )
}

pub(crate) fn access_password_revived(user: &str) -> Diagnostic {
    Diagnostic::warning(
        "access-password-revived",
        format!("The user {user:?} has an old password again"),
        "The configuration gives this user no password, but the restored data has one, and it logs in. To remove the password, run \
         `terraform apply -replace='<address of this etcd_user>'`. The user root can't lose its password while authentication is enabled: \
         give it a new one with `password_wo`."
            .to_owned(),
    )
}

pub(crate) fn access_keys_may_move(Regrouping { from, to, keys, .. }: &Regrouping) -> Diagnostic {
    Diagnostic::warning(
        "access-keys-may-move",
        "This apply may delete keys that stay configured".to_owned(),
        format!(
            "The new names of {from} are not known until the apply, and {to} declares these of its keys: {}. Clients may miss them for \
             a moment. To avoid that, apply what the names come from first, with `-target`, and then plan again.",
            sample(keys)
        ),
    )
}

/// `release`: the command that deletes the other prefix's record, if that has keys left.
pub(crate) fn access_keys_imported(release: Option<String>, from_prefix: &str, keys: &[String]) -> Diagnostic {
    Diagnostic::warning(
        "access-keys-imported",
        format!("An import took keys from the prefix {from_prefix:?}"),
        format!(
            "These keys now belong to this resource: {}. If a different configuration still has them, remove them there, which deletes \
             none of them.{}",
            sample(keys),
            release.map_or_else(String::new, |command| format!(
                " The keys of that prefix that no block imports keep their owner, so `delete_other_keys` does not list them. If no state has \
                 that prefix anymore, release them on a server after this apply:\n\n  {command}"
            ))
        ),
    )
}

pub(crate) fn access_prefix_deletes_neighbors(prefix: &str, keys: &[String]) -> Diagnostic {
    Diagnostic::warning(
        "access-prefix-deletes-neighbors",
        format!("The prefix {prefix:?} deletes keys that only begin with the same text"),
        format!(
            "`delete_other_keys` deletes these keys, which `other_keys` shows without the prefix: {}. To keep them, end `prefix` with a \
             separator such as \"/\", and remove that separator from the names in `values`. Or set `delete_other_keys = false`.",
            sample(keys)
        ),
    )
}

pub(crate) fn access_user_taken(user: &str) -> Diagnostic {
    Diagnostic::warning(
        "access-user-taken",
        format!("The user {user:?} was taken from another etcd_user"),
        "The user was not changed, but destroying this resource now deletes it. If a different configuration manages the user too, run \
         `terraform state rm` for one of the two resources, and remove its block. After an interrupted destroy or a lost state, there \
         is nothing to do."
            .to_owned(),
    )
}

pub(crate) fn access_role_renamed(old: &str, new: &str) -> Diagnostic {
    Diagnostic::warning(
        "access-role-renamed",
        format!("Clients lose access while the role {old:?} is replaced"),
        format!(
            "etcd can't rename a role. Terraform deletes {old:?} first, and creates {new:?} only after all changes of the members, such as a \
             rolling restart. With authentication enabled, the role's users get \"permission denied\" until then. Use two applies instead. \
             First keep {old:?}, add {new:?} as a second etcd_role, and give the users both roles. Then remove {old:?}."
        ),
    )
}

pub(crate) fn access_user_renamed(old: &str, new: &str) -> Diagnostic {
    Diagnostic::warning(
        "access-user-renamed",
        format!("Clients can't log in once the user {old:?} is replaced"),
        format!(
            "etcd can't rename a user. Terraform deletes {old:?} first, and creates {new:?} only after all changes of the members, such as a \
             rolling restart. Use two applies instead. First keep {old:?}, and add {new:?} as a second etcd_user. When all clients log in \
             as {new:?}, remove {old:?}."
        ),
    )
}

pub(crate) fn access_prefix_taken(prefix: &str) -> Diagnostic {
    Diagnostic::warning(
        "access-prefix-taken",
        format!("The prefix {prefix:?} was taken from another etcd_key_prefix"),
        "Destroying this resource now deletes the keys. If a different configuration manages the prefix too, run `terraform state rm` for \
         one of the two resources, and remove its block. After an interrupted apply or destroy, or a lost state, there is nothing to do."
            .to_owned(),
    )
}

pub(crate) fn access_prefix_differs(prefix: &str, keys: &[String]) -> Diagnostic {
    Diagnostic::warning(
        "access-prefix-differs",
        format!("The prefix {prefix:?} needs another apply"),
        format!(
            "These keys have a different value in etcd, or are no longer configured: {}. The plan could not show that, as before a \
             rollback, so they were not changed. Run `terraform plan` to see the differences, and `terraform apply` to remove them.",
            sample(keys)
        ),
    )
}

pub(crate) fn access_prefix_has_strays(prefix: &str, keys: &[String]) -> Diagnostic {
    Diagnostic::warning(
        "access-prefix-has-strays",
        format!("The resource of the prefix {prefix:?} owns keys outside it"),
        format!(
            "An interrupted change of `prefix`, or a rollback, has left these keys: {}. The next `terraform apply` deletes those that the \
             configuration does not have.",
            sample(keys)
        ),
    )
}

pub(crate) fn access_prefix_partly_searched(prefix: &str, limit: usize) -> Diagnostic {
    Diagnostic::warning(
        "access-prefix-partly-searched",
        format!("Only part of the prefix {prefix:?} was searched for other keys"),
        format!(
            "The prefix has more than {limit} keys. Those after the first {limit} are not listed in `other_keys`, and \
             `delete_other_keys` does not delete them. Delete the unwanted ones with `etcdctl del`, or turn `delete_other_keys` off."
        ),
    )
}

pub(crate) fn access_keys_spared(prefix: &str, keys: &[String]) -> Diagnostic {
    Diagnostic::warning(
        "access-keys-spared",
        format!("Some keys of the prefix {prefix:?} were not deleted"),
        format!(
            "These keys have a lease or another owner, or have changed since the plan: {}. With `delete_other_keys`, the next \
             `terraform plan` lists the changed keys again.",
            sample(keys)
        ),
    )
}

pub(crate) fn access_permission_not_text(cluster: &str, role: &str) -> Diagnostic {
    Diagnostic::warning(
        "access-permission-not-text",
        format!("The role {role:?} has a permission that Terraform can't represent"),
        format!(
            "The key of the permission is not UTF-8 in normal form C, or has characters that control a terminal. The state shows the permission \
             without a key, and the next change of the role revokes the permission. `sudo etcdctl-{cluster} role get` on a server lists the \
             permissions of a role. If clients need that permission, grant it with etcdctl to a role that Terraform does not manage."
        ),
    )
}
