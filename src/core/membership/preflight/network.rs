//! The probe that `peer_ports`, `mtu` and `round_trips` share. New servers listen where their members will, and each pair makes one connection.

use super::{Bulk, Outcome, Pair, ProbeOutput, Trip};
use crate::core::membership::sockets::{Socket, is_big_endian};

/// Starts the listener, which runs [`responder_script`] for each connection. [`listening`] reads the result.
pub const LISTEN: &str = include_str!("network/listen.sh");
/// Connects to the listeners of other servers. [`read`] reads the results.
pub const PROBE: &str = include_str!("network/probe.sh");
/// The shell function `end_preflight UNIT`, which stops the listener.
pub const END: &str = include_str!("network/end.sh");

/// The result of opening a connection. The texts are reasons for users.
#[derive(Clone, Debug)]
pub enum Attempt {
    /// With the round trip in ms.
    Open(Option<f64>),
    /// Nothing listens there.
    Refused(String),
    /// The server has no program to connect with.
    Untried(String),
    Failed(String),
}

/// The script with which this server answers one connection.
pub fn responder_script(server: &str, port: u16) -> String {
    format!("name={server} port={port}\n{}", include_str!("network/answer.sh"))
}

/// The kind of machine if the server listens, or why it does not. `None` if it was not asked to.
pub fn listening(answers: &dyn ProbeOutput) -> Option<Result<String, String>> {
    let machine = answers.one("listening").map(|machine| Ok(machine.to_owned()));
    machine.or_else(|| answers.one("not-listening").map(|why| Err(why.to_owned())))
}

/// Sets a pair's outcome from the answers of the server that connected, or else from its `plain` attempt.
///
/// `machine` is from [`listening`] of the other server. If `times` is false, the outcome has no round trip and no count of packets.
pub fn read(pair: &mut Pair, answers: &dyn ProbeOutput, machine: Option<&str>, plain: Option<Attempt>, times: bool) {
    let plain = plain.map(|attempt| only_dialled(attempt, machine.is_some()));
    if let Some(outcome) = probed(answers, &pair.to, machine.unwrap_or_default()).or(plain) {
        pair.outcome = outcome;
    }
    if answers.one(&format!("unresolved.{}", pair.to)).is_some() {
        let name = pair.address.rsplit_once(':').map_or("", |(name, _)| name);
        pair.outcome = Outcome::Unresolved(name.to_owned());
    }
    if let Outcome::Open(trip) = &mut pair.outcome {
        if pair.linked {
            // So near is only the end of the link, and the member sees its own server.
            (trip.round_trip_ms, trip.packets, trip.source) = (None, None, None);
        }
        if !times {
            (trip.round_trip_ms, trip.packets) = (None, None);
        }
    }
}

/// The outcome of a plain connection attempt. If the preflight does not listen there, a member does. A restarting member refuses connections, which
/// does not mean that the port is closed.
fn only_dialled(attempt: Attempt, listens: bool) -> Outcome {
    match attempt {
        Attempt::Open(round_trip_ms) => Outcome::Open(Trip {
            round_trip_ms,
            ..Trip::default()
        }),
        Attempt::Refused(_) if !listens => {
            Outcome::Untried("connection refused, which is expected while that server's etcd restarts".to_owned())
        }
        Attempt::Untried(why) => Outcome::Untried(why),
        Attempt::Refused(why) | Attempt::Failed(why) => Outcome::Closed(why),
    }
}

/// Parses the lines of the probe of one server; `None` if there are none.
fn probed(answers: &dyn ProbeOutput, to: &str, machine: &str) -> Option<Outcome> {
    let lines = answers.each("probe").into_iter().filter_map(|line| {
        let (name, rest) = line.split_once(' ')?;
        (name == to).then_some(rest)
    });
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
            "code" => match answers.attempt(rest)? {
                Attempt::Open(_) => {}
                Attempt::Refused(why) | Attempt::Untried(why) | Attempt::Failed(why) => {
                    outcome = Some(Outcome::Closed(why));
                }
            },
            "open" => connected = answers.milliseconds(rest),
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
                let fastest = number("minrtt:").and_then(|ms| answers.milliseconds(ms));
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

#[cfg(test)]
mod tests;
