use super::*;

/// A fake backend that returns the responses which a test has set up, and records the calls that it gets.
#[derive(Default)]
pub(super) struct FakeBackend {
    pub observed_servers: ObservedClusterServers,
    pub is_bootstrapped: Option<bool>,
    pub member_ids: Option<BTreeMap<String, u64>>,
    /// Whether another run adds the member `c1` again before this run gets the lock.
    pub other_run_adds_c1_before_lock: bool,
    pub snapshot_read_result: Option<Result<(), String>>,
    pub failed_snapshot_uploads: BTreeMap<String, String>,
    pub preflight_measurements: PreflightMeasurements,
    pub addresses_of_wrong_members: BTreeMap<String, Vec<WrongMachineError>>,
    pub old_machines: ObservationsByServer,
    pub write_failures: BTreeMap<String, FailureCause>,
    pub calls: Mutex<Vec<String>>,
}

/// A lock that is never lost.
pub(super) struct FakeLock;

impl ClusterLock for FakeLock {
    fn may_have_expired(&self) -> bool {
        false
    }

    async fn release(self) {}
}

impl FakeBackend {
    pub(super) fn record_call(&self, call: impl Into<String>) {
        let mut calls = self.calls.lock();
        calls.push(call.into());
    }

    pub(super) fn calls(&self) -> Vec<String> {
        self.calls.lock().clone()
    }

    pub(super) fn has_written_to_servers(&self) -> bool {
        self.calls().iter().any(|call| call.starts_with("write"))
    }

    pub(super) async fn reconcile_cluster(&self, change: &ClusterChange) -> ReconcileClusterOutcome<()> {
        reconcile_cluster(self, &ClusterSession::default(), change, Duration::from_secs(1)).await
    }
}

impl CleanupBackend for FakeBackend {
    async fn is_bootstrapped(&self) -> Option<bool> {
        self.is_bootstrapped
    }

    async fn remove_cluster_files(
        &self,
        servers: &BTreeSet<String>,
        members: LeftoverMemberPolicy,
    ) -> BTreeMap<String, Result<CleanupReport, ServerFailure>> {
        self.record_call(format!("clear {members:?}"));
        servers.iter().map(|name| (name.clone(), Ok(CleanupReport::default()))).collect()
    }
}

impl EtcdAdmin for FakeBackend {
    type MemberSurvey = ();
    type Lock = FakeLock;
    type Error = Cause;

    async fn survey_members(&self, _: Option<&str>) -> Result<Option<()>, Cause> {
        self.record_call("survey");
        Ok(self.member_ids.as_ref().map(|_| ()))
    }

    fn member_list(&self, (): &()) -> MemberList {
        let mut members = self.member_ids.clone().unwrap_or_default();
        if self.other_run_adds_c1_before_lock && self.calls().contains(&"lock".to_owned()) {
            members.insert("c1".to_owned(), 4);
        }
        let entry = |(server, id)| MemberListEntry {
            id,
            server: Some(server),
            server_is_in_terraform_state: true,
            has_peer_url_without_stable_name: false,
            is_voter: true,
            has_started: true,
            is_healthy: true,
            minor_version: None,
        };
        MemberList { entries: members.into_iter().map(entry).collect(), ..MemberList::default() }
    }

    async fn acquire_cluster_lock(&self, (): &(), _: &DeadlineAndCancellation) -> Result<FakeLock, Cause> {
        self.record_call("lock");
        Ok(FakeLock)
    }
}

impl Backend for FakeBackend {
    type RawServerObservations = ();
    type Snapshot = ();

    async fn read_snapshot(&self) -> Result<Option<()>, Cause> {
        self.record_call("read snapshot");
        Ok(self.snapshot_read_result.clone().transpose()?)
    }

    async fn observe_and_start_test_listeners(&self, _: &BTreeSet<String>) {
        self.record_call("observe");
    }

    fn parse_server_observations(&self, (): &()) -> ObservedClusterServers {
        self.observed_servers.clone()
    }

    async fn find_addresses_of_wrong_members(
        &self,
        _: &Self::RawServerObservations,
        _: &ObservationsByServer,
    ) -> BTreeMap<String, Vec<WrongMachineError>> {
        self.addresses_of_wrong_members.clone()
    }

    async fn observe_old_machines(&self, _: &BTreeSet<String>) -> ObservationsByServer {
        self.record_call("observe old machines");
        self.old_machines.clone()
    }

    async fn test_new_peer_addresses(&self, (): &(), _: &BTreeSet<String>) -> Vec<NewPeerAddressTest> {
        Vec::new()
    }

    async fn collect_preflight_measurements(&self, (): &(), fresh: &BTreeSet<String>) -> PreflightMeasurements {
        self.record_call(format!("preflight {}", fresh.iter().cloned().collect::<Vec<_>>().join(" ")));
        self.preflight_measurements.clone()
    }

    async fn stop_preflight_listeners(&self, (): &()) {
        self.record_call("end preflight");
    }

    async fn upload_snapshot(&self, (): &()) -> BTreeMap<String, String> {
        self.record_call("bring");
        self.failed_snapshot_uploads.clone()
    }

    async fn write_peer_addresses_and_permits(
        &self,
        _: Option<&()>,
        permit: Option<BootstrapPermit<'_, ()>>,
    ) -> BTreeMap<String, Result<(), ServerFailure>> {
        self.record_call(if permit.is_some() { "write permits" } else { "write views" });
        let written = self.observed_servers.desired_servers.keys().map(|name| {
            let failed = self
                .write_failures
                .get(name)
                .map(|cause| ServerFailure { cause: *cause, message: "it failed".to_owned() });
            (name.clone(), failed.map_or(Ok(()), Err))
        });
        written.collect()
    }
}
