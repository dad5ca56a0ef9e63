//! Reads the answers of the preflight's scripts.

use super::DIALLING;
use crate::host::Output;
use crate::membership::preflight::{Answers, Bulk, CHECKS, Outcome, Server, Trip};
use crate::membership::sockets::{Socket, is_big_endian};
use crate::topology::{Dialled, measured};

impl Answers for Output {
    fn one(&self, key: &str) -> Option<&str> {
        self.value(key)
    }

    fn each(&self, key: &str) -> Vec<&str> {
        self.values(key).collect()
    }

    fn milliseconds(&self, seconds: &str) -> Option<f64> {
        measured::seconds(seconds)
    }
}

/// The facts that the scripts of the checks found on a server.
pub fn checked(output: &Output) -> Server {
    let mut server = Server::default();
    for probe in CHECKS.iter().filter_map(|check| check.probe.as_ref()) {
        (probe.parse)(output, &mut server);
    }
    server
}

/// The outcome of a plain connection attempt. If the preflight does not listen there, a member does. A restarting member refuses connections, which
/// does not mean that the port is closed.
pub(super) fn only_dialled(dialled: &Dialled, listens: bool) -> Outcome {
    match dialled {
        Dialled::Open(_) => Outcome::Open(Trip {
            round_trip_ms: dialled.round_trip(),
            ..Trip::default()
        }),
        Dialled::Refused if !listens => {
            Outcome::Untried("connection refused, as while its etcd is restarted".to_owned())
        }
        Dialled::NoProgram => Outcome::Untried(dialled.to_string()),
        closed => Outcome::Closed(closed.to_string()),
    }
}

/// Parses the lines of one probe; `None` if there are none.
pub(super) fn probed<'a>(lines: impl Iterator<Item = &'a str>, to: &str, machine: &str) -> Option<Outcome> {
    let mut outcome = None;
    let mut trip = Trip::default();
    let mut connected: Option<f64> = None;
    for line in lines {
        let (what, rest) = line.split_once(' ').unwrap_or((line, ""));
        let words: Vec<&str> = rest.split_whitespace().collect();
        let bulk = || {
            Some(Bulk {
                arrived: words.first()?.parse().ok()?,
                sent: words.get(1)?.parse().ok()?,
            })
        };
        match what {
            "code" => match Dialled::parse(rest, DIALLING)? {
                Dialled::Open(_) => {}
                closed => outcome = Some(Outcome::Closed(closed.to_string())),
            },
            "open" => connected = measured::milliseconds(rest),
            "stranger" => outcome = Some(Outcome::Stranger),
            "hello" => {
                let name = words.first().copied().unwrap_or_default();
                if name != to {
                    outcome = Some(Outcome::Other(name.to_owned()));
                }
                let ends = words.get(1..3).map(|ends| ends.join(" "));
                let socket = ends.and_then(|ends| Socket::parse(&ends, is_big_endian(machine)));
                trip.source = socket.map(|socket| socket.remote.ip());
            }
            "back" => trip.back = bulk(),
            "out" => trip.out = bulk(),
            "kernel" => {
                let number = |key: &str| {
                    let word = words.iter().find_map(|word| word.strip_prefix(key))?;
                    word.rsplit('/').next()
                };
                let count = |key: &str| number(key)?.parse::<u64>().ok();
                // A handshake that had to be repeated is no round trip.
                let fastest = number("minrtt:").and_then(measured::milliseconds);
                connected = [connected, fastest].into_iter().flatten().min_by(f64::total_cmp);
                // A retransmission that the other end reports as a duplicate was no loss.
                let lost = count("retrans:")
                    .unwrap_or(0)
                    .saturating_sub(count("dsack_dups:").unwrap_or(0));
                trip.packets = count("data_segs_out:").map(|sent| (sent, lost));
            }
            _ => {}
        }
    }
    trip.round_trip_ms = connected;
    outcome.or_else(|| connected.map(|_| Outcome::Open(trip)))
}
