//! What the cluster loop needs to remove servers: the member list, and the cleanup.

use super::*;

impl CleanupBackend for ClusterBackend<'_> {
    async fn is_bootstrapped(&self) -> Option<bool> {
        match &self.prior_cluster_cleanup {
            Some(cleanup) => cleanup.is_bootstrapped().await,
            None => Some(false),
        }
    }

    async fn remove_cluster_files(
        &self,
        servers: &BTreeSet<String>,
        policy: LeftoverMemberPolicy,
    ) -> BTreeMap<String, Result<CleanupReport, ServerFailure>> {
        match &self.prior_cluster_cleanup {
            Some(cleanup) => cleanup.remove_cluster_files(servers, policy).await,
            None => BTreeMap::new(),
        }
    }
}

impl EtcdAdmin for ClusterBackend<'_> {
    type MemberSurvey = Survey;
    type Lock = Lock;
    type Error = Cause;

    async fn survey_members(&self, _: Option<&str>) -> Result<Option<Survey>, Cause> {
        let Some(prior) = self.prior_cluster() else {
            return Ok(None);
        };
        let borrowed = self.borrowed_client_certificates.lock().clone();
        let client_with = |borrowed: Option<BorrowedClientCertificate>| {
            EtcdClient::with_borrowed_certificate(self.connections, &prior.cluster, &prior.topology, borrowed)
        };
        let etcd_client = borrowed.into_iter().find_map(|borrowed| client_with(Some(borrowed)));
        let Some(etcd_client) = etcd_client.or_else(|| client_with(None)) else {
            return Ok(None);
        };
        Ok(survey_cluster_for_member(&etcd_client, "", None, &prior.topology).await)
    }

    fn member_list(&self, survey: &Survey) -> MemberList {
        survey.member_list.clone()
    }

    async fn acquire_cluster_lock(&self, survey: &Survey, limits: &DeadlineAndCancellation) -> Result<Lock, Cause> {
        Ok(take_cluster_lock(survey, limits.deadline.at(), Distribution::Etcd).await?)
    }
}
