use super::*;

/// The lines of `probe.sh`.
struct Probes(Vec<String>);

impl ProbeOutput for Probes {
    fn one(&self, _: &str) -> Option<&str> {
        None
    }

    fn each(&self, _: &str) -> Vec<&str> {
        self.0.iter().map(String::as_str).collect()
    }

    fn seconds(&self, _: &str) -> Option<f64> {
        None
    }

    fn milliseconds(&self, text: &str) -> Option<f64> {
        text.parse().ok()
    }

    fn attempt(&self, exit: &str) -> Option<Attempt> {
        Some(Attempt::Failed(exit.to_owned()))
    }
}

fn lines(text: &str, to: &str) -> Option<Outcome> {
    let own = text.lines().map(|line| format!("{to} {line}"));
    let all = own.chain(["another stranger".to_owned()]).collect();
    probed(&Probes(all), to, "x86_64")
}

#[test]
fn a_whole_probe_is_read() {
    let text = "open 25.812\nhello b1 0B00000A:094C 157100CB:A000\nback 28672 28672\nout 28672 28672\n\
        kernel ESTAB 0 0 10.0.0.11:40960 203.0.113.21:2380 cubic rto:230 rtt:26.1/2 minrtt:25.1 retrans:0/3 segs_out:40 data_segs_out:30";
    let Some(Outcome::Open(trip)) = lines(text, "b1") else {
        panic!("{:?}", lines(text, "b1"));
    };
    let complete = Some(Bulk {
        sent: 28672,
        arrived: 28672,
    });
    assert_eq!((trip.out, trip.back), (complete, complete));
    assert_eq!(trip.round_trip_ms, Some(25.1));
    assert_eq!(trip.source, Some("203.0.113.21".parse().unwrap()));
    assert_eq!(trip.packets, Some((30, 3)));
}

#[test]
fn each_kind_of_failure_has_its_own_outcome() {
    assert!(matches!(lines("code 7 odd", "b1"), Some(Outcome::Closed(why)) if why == "7 odd"));
    assert!(matches!(lines("open 1.0\nstranger", "b1"), Some(Outcome::Stranger)));
    assert!(matches!(lines("open 1.0\nhello c1 x y", "b1"), Some(Outcome::Other(name)) if name == "c1"));
    let Some(Outcome::Open(trip)) = lines("open 1.0\nhello b1 x y\nback 0 65536", "b1") else {
        panic!("not open");
    };
    assert_eq!(
        (trip.back, trip.out),
        (
            Some(Bulk {
                sent: 65536,
                arrived: 0
            }),
            None
        )
    );
    assert!(lines("", "b1").is_none());
}
