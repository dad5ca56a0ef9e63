//! Whether k3s' data is the cluster's, if the server lacks the file with the cluster's ID: a new machine got the old data volume, or a power cut
//! emptied the file. The state has no IDs of k3s' etcd. Its certificate authority lies beside the data, and is the same on all servers.

use std::collections::{BTreeMap, BTreeSet};

use super::{DatastoreState, ServerContents};

/// A server that was reached, and the authority of the etcd in its data.
pub type ServerWithEtcdCa<'a> = (&'a ServerContents, Option<&'a str>);

/// The servers without an ID whose data is that of the existing cluster with this one. `servers`: how many the cluster has, reached or not.
pub fn servers_with_recognized_data<'a>(
    id: &str,
    servers: usize,
    reached: &BTreeMap<&'a str, ServerWithEtcdCa<'_>>,
) -> BTreeSet<&'a str> {
    let with_data = || {
        reached.iter().filter(|(_, (holding, _))| {
            matches!(
                holding.data,
                DatastoreState::EtcdData | DatastoreState::RemovedMemberData
            )
        })
    };
    let is_marked = |holding: &ServerContents| {
        holding
            .cluster_id
            .as_deref()
            .map_or(holding.has_bootstrapped_marker, |own| own == id)
    };
    let marked = with_data().filter(|(_, (holding, _))| is_marked(holding));
    let mut authorities: BTreeSet<Option<&str>> = marked.map(|(_, (_, authority))| *authority).collect();
    // All machines are new. k3s opens their data only with the token that the state has.
    if authorities.is_empty() && with_data().count() == servers {
        authorities = with_data().map(|(_, (_, authority))| *authority).collect();
    }
    let is_ours = |authority: Option<&str>| authority.is_some() && authorities.iter().eq([&authority]);
    let own = with_data().filter(|(_, (holding, authority))| holding.cluster_id.is_none() && is_ours(*authority));
    own.map(|(name, _)| *name).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Of three servers. Each that was reached has an ID or none, and the data of an authority.
    fn recognized_among(reached: &[(Option<&str>, &str)]) -> Vec<&'static str> {
        let holding = |id: Option<&str>| ServerContents {
            cluster_id: id.map(str::to_owned),
            data: DatastoreState::EtcdData,
            ..ServerContents::default()
        };
        let holdings: Vec<_> = reached.iter().map(|(id, ca)| (holding(*id), Some(*ca))).collect();
        let named = ["a", "b", "c"].into_iter().zip(&holdings);
        let named = named.map(|(name, (holding, ca))| (name, (holding, *ca))).collect();
        servers_with_recognized_data("own", 3, &named).into_iter().collect()
    }

    #[test]
    fn data_with_the_same_ca_as_a_known_server_is_recognized() {
        assert_eq!(recognized_among(&[(Some("own"), "x"), (None, "x"), (None, "y")]), ["b"]);
        assert!(recognized_among(&[(Some("other"), "x"), (None, "x")]).is_empty());
    }

    #[test]
    fn without_a_known_server_all_must_have_the_same_ca() {
        assert_eq!(
            recognized_among(&[(None, "x"), (None, "x"), (None, "x")]),
            ["a", "b", "c"]
        );
        assert!(recognized_among(&[(None, "x"), (None, "x"), (None, "y")]).is_empty());
        assert!(recognized_among(&[(None, "x"), (None, "x")]).is_empty());
    }
}
