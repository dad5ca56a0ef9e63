use super::*;

fn server(network: &str) -> Server {
    Server {
        network: network.to_owned(),
        new: true,
        ..Server::default()
    }
}

fn open(round_trip: f64) -> Outcome {
    Outcome::Open(Trip {
        round_trip_ms: Some(round_trip),
        ..Trip::default()
    })
}

fn pair(from: &str, to: &str, outcome: Outcome) -> Pair {
    Pair {
        from: from.to_owned(),
        to: to.to_owned(),
        address: "203.0.113.21:2380".to_owned(),
        port: 2380,
        linked: false,
        may_be_apart: false,
        expected_sources: vec!["203.0.113.11".parse().unwrap(), "10.0.0.11".parse().unwrap()],
        outcome,
    }
}

fn findings(pairs: Vec<Pair>) -> Findings {
    let servers = [("a1", "A"), ("b1", "B"), ("c1", "C")];
    Findings {
        servers: servers.map(|(name, network)| (name.to_owned(), server(network))).into(),
        pairs,
        ..Findings::default()
    }
}

fn refused(findings: &Findings) -> Vec<String> {
    judge(findings)
        .texts(Severity::Error)
        .map(ToString::to_string)
        .collect()
}

fn warned(findings: &Findings) -> Vec<String> {
    judge(findings)
        .texts(Severity::Warning)
        .map(ToString::to_string)
        .collect()
}

#[test]
fn open_pairs_are_no_trouble() {
    let verdict = judge(&findings(vec![
        pair("a1", "b1", open(25.0)),
        pair("b1", "a1", open(26.5)),
    ]));
    assert!(verdict.notes.is_empty());
}

#[test]
fn a_round_trip_is_the_shorter_one_of_both_ends() {
    let mut findings = findings(vec![
        pair("a1", "b1", open(25.0)),
        pair("b1", "a1", open(190.0)),
        pair("a1", "c1", open(30.0)),
        pair("c1", "a1", Outcome::Stranger),
    ]);
    findings.settle_round_trips();
    for (pair, ms) in findings.pairs.iter().zip([25.0, 25.0, 30.0]) {
        assert!(matches!(&pair.outcome, Outcome::Open(trip) if trip.round_trip_ms == Some(ms)));
    }
}

#[test]
fn a_links_round_trip_is_estimated_from_the_underlying_path() {
    let linked = |from: &str, to: &str| {
        let mut pair = pair(from, to, Outcome::Open(Trip::default()));
        pair.linked = true;
        pair
    };
    let mut findings = findings(vec![
        linked("a1", "b1"),
        pair("b1", "a1", open(40.0)),
        pair("c1", "a1", open(60.0)),
        linked("b1", "c1"),
    ]);
    findings.settle_round_trips();
    let trip = |index: usize| match &findings.pairs[index].outcome {
        Outcome::Open(trip) => trip.round_trip_ms,
        _ => None,
    };
    assert_eq!((trip(0), trip(3)), (Some(40.0), Some(100.0)));
}

#[test]
fn pairs_that_are_closed_make_a_table() {
    let verdict = judge(&findings(vec![
        pair("a1", "b1", Outcome::Closed("no answer within 5 s".to_owned())),
        pair("b1", "a1", open(1.0)),
        pair("c1", "b1", Outcome::Other("a1".to_owned())),
        pair("b1", "c1", Outcome::Stranger),
        pair(
            "a1",
            "c1",
            Outcome::Open(Trip {
                out: Some(Bulk {
                    sent: 65536,
                    arrived: 0,
                }),
                back: Some(Bulk {
                    sent: 65536,
                    arrived: 65536,
                }),
                ..Trip::default()
            }),
        ),
    ]));
    insta::assert_snapshot!(table(&verdict), @r#"
    from  to  at                 what happened                                   what to open or fix
    a1    b1  203.0.113.21:2380  no answer within 5 s                            TCP from a1 (203.0.113.11) to b1 port 2380
    c1    b1  203.0.113.21:2380  a1 answers there                                make 203.0.113.21:2380 lead to b1
    b1    c1  203.0.113.21:2380  something else answers there                    make 203.0.113.21:2380 lead to c1
    a1    c1  203.0.113.21:2380  open, but larger messages from a1 don't arrive  ICMP "fragmentation needed" to a1, or a smaller MTU there
    "#);
}

#[test]
fn a_clock_that_is_off_is_named_and_not_the_others() {
    let clocks = |clocks: &[(&str, i64, i64)]| {
        let mut findings = findings(Vec::new());
        findings
            .servers
            .retain(|name, _| clocks.iter().any(|(other, ..)| name == other));
        for (name, ms, uncertain) in clocks {
            if let Some(server) = findings.servers.get_mut(*name) {
                server.clock = Some((*ms, *uncertain));
            }
        }
        findings
    };
    let one = clocks(&[("a1", 3, 20), ("b1", -20_050, 20), ("c1", -8, 20)]);
    assert_eq!(
        refused(&one),
        [
            "b1: its clock is 20.0 s behind the other clocks. Run a time service (chrony, systemd-timesyncd) to keep it synchronized"
        ]
    );
    // Where the servers agree, ours is the one that is off.
    let ours = clocks(&[("a1", 30_000, 20), ("b1", 30_010, 20)]);
    assert!(refused(&ours).is_empty());
    assert!(warned(&ours)[0].starts_with("The clock of the machine that runs Terraform is 30.0 s behind"));
    // With one server, there is no other server to compare with.
    assert!(refused(&clocks(&[("a1", 20_000, 20)]))[0].starts_with("a1: its clock is 20.0 s ahead of"));
    assert!(warned(&clocks(&[("a1", 1500, 20), ("b1", 0, 20)]))[0].starts_with("The clock of a1 is 1.5 s ahead of"));
    // An uncertain measurement causes no warning.
    assert!(warned(&clocks(&[("a1", 1500, 600), ("b1", 0, 20)])).is_empty());
}

#[test]
fn only_slow_or_full_disks_are_reported() {
    let disk = |writes_ms: Vec<f64>, free_mib: u64| {
        let mut findings = findings(Vec::new());
        if let Some(server) = findings.servers.get_mut("b1") {
            server.disk = Some(Disk {
                place: "/var/lib/etcd".to_owned(),
                free_mib: Some(free_mib),
                writes_ms,
            });
        }
        findings
    };
    let mut writes = vec![2.0; 20];
    writes[3] = 80.0;
    writes[4] = 30.0;
    assert!(warned(&disk(writes.clone(), 50_000)).is_empty(), "hiccups are none");
    writes[..5].fill(25.0);
    assert_eq!(
        warned(&disk(writes, 50_000)),
        [
            "On b1 one in four synchronous writes to /var/lib/etcd takes 25 ms or more. A write should take 10 ms or less. This does not stop the \
             apply, but etcd waits for such a write at each change. For production, put the data directory on a faster disk"
        ]
    );
    let slow = disk(vec![210.0; 5], 50_000);
    assert!(refused(&slow)[0].starts_with("b1: half of the synchronous writes to /var/lib/etcd take 210 ms or more"));
    assert!(warned(&slow).is_empty());
    assert!(refused(&disk(Vec::new(), 100))[0].starts_with("b1: only 100 MiB are free in /var/lib/etcd"));
    assert!(warned(&disk(vec![1.0], 1000))[0].starts_with("On b1 only 1000 MiB are free"));
}

#[test]
fn slow_and_lossy_networks_are_named() {
    let lossy = |lost: u64| {
        Outcome::Open(Trip {
            round_trip_ms: Some(201.0),
            packets: Some((180, lost)),
            ..Trip::default()
        })
    };
    let found = findings(vec![
        pair("a1", "c1", lossy(4)),
        pair("c1", "a1", lossy(3)),
        pair("a1", "b1", open(2.0)),
        pair("b1", "a1", open(2.0)),
    ]);
    assert_eq!(
        warned(&found),
        [
            "Between the networks A and C a round trip takes up to 201 ms, and 1.9% of the packets are lost, which slows down writes. The cluster still \
             works, so no action is needed if slower writes are acceptable. See the guide \"Latency\""
        ]
    );
    let stray = findings(vec![pair(
        "a1",
        "b1",
        Outcome::Open(Trip {
            packets: Some((100, 2)),
            ..Trip::default()
        }),
    )]);
    assert!(warned(&stray).is_empty());
}

#[test]
fn another_source_address_refuses_nothing() {
    let source = "203.0.113.29".parse().unwrap();
    let outcome = Outcome::Open(Trip {
        source: Some(source),
        ..Trip::default()
    });
    let verdict = judge(&findings(vec![pair("a1", "b1", outcome)]));
    assert!(verdict.notes.is_empty());
}

#[test]
fn a_check_that_is_switched_off_refuses_nothing() {
    let out = Some(Bulk { sent: 9, arrived: 0 });
    let mut found = findings(vec![pair("a1", "b1", Outcome::Open(Trip { out, ..Trip::default() }))]);
    found.switched_off.insert("clock");
    assert!(judge(&found).refuses());
    found.switched_off.insert("mtu");
    assert!(!judge(&found).refuses());
}

#[test]
fn findings_have_codes() {
    let verdict = judge(&findings(vec![
        pair("a1", "b1", Outcome::Closed("refused".to_owned())),
        pair("b1", "a1", Outcome::Stranger),
        pair("a1", "c1", open(200.0)),
    ]));
    assert_eq!(
        verdict.codes(Severity::Error),
        ["peer-port-closed", "stranger-answers"].into()
    );
    assert_eq!(verdict.codes(Severity::Warning), ["round-trip-long"].into());
}

#[test]
fn two_sites_in_one_network_get_the_advice_to_split_it() {
    let codes = |may_be_apart| {
        let closed = pair("a1", "b1", Outcome::Closed("no answer".to_owned()));
        let pairs = vec![Pair { may_be_apart, ..closed }];
        judge(&Findings {
            pairs,
            ..Findings::default()
        })
        .codes(Severity::Error)
    };
    assert!(codes(true).contains("network-may-be-two") && !codes(false).contains("network-may-be-two"));
}

/// The verdict on a closed pair whose first server has only this address.
fn closed_from(source: &str) -> Verdict {
    judge(&findings(vec![Pair {
        expected_sources: vec![source.parse().unwrap()],
        ..pair("a1", "b1", Outcome::Closed("no route".to_owned()))
    }]))
}

#[test]
fn servers_without_a_common_ip_family_get_no_firewall_advice() {
    let verdict = closed_from("2001:db8::1");
    assert_eq!(
        verdict.codes(Severity::Error),
        BTreeSet::from(["no-common-address-family"])
    );
    assert!(!table(&verdict).contains("TCP"));
}

#[test]
fn a_private_address_behind_nat_is_not_suggested_as_a_source() {
    assert!(table(&closed_from("192.168.1.5")).contains("TCP from a1 to b1 port 2380"));
}
