//! The results of connecting from one server to another server's port.

use std::fmt;

use super::measurements::parse_milliseconds;

#[derive(Debug, Clone, PartialEq)]
pub enum DialResult {
    /// The connection was opened; how long each handshake took, in ms: a round trip and very little more.
    Open(Vec<f64>),
    /// The machine at the address refused it: nothing listens there.
    Refused,
    /// No answer came within so many seconds.
    TimedOut(u64),
    /// A router said that there is no way.
    NoRoute,
    /// The server has no program to connect with. That says nothing of the network.
    NoDialTool,
    /// Anything else, with the system's error message.
    Failed(String),
}

impl DialResult {
    /// From `<exit code> <message>` of a shell that dialled for `seconds` at most; an exit code of 0 has the handshakes' times
    /// in ms in the place of the message. 124 is what `timeout` says.
    pub fn parse(text: &str, seconds: u64) -> Option<Self> {
        let (code, rest) = text.split_once(' ').unwrap_or((text, ""));
        let rest = rest.trim();
        Some(match code {
            "0" => Self::Open(rest.split(' ').filter_map(parse_milliseconds).collect()),
            "124" | "143" => Self::TimedOut(seconds),
            "127" => Self::NoDialTool,
            _ if rest.contains("onnection refused") => Self::Refused,
            _ if rest.contains("timed out") => Self::TimedOut(seconds),
            _ if rest.contains("o route to host") || rest.contains("unreachable") => Self::NoRoute,
            _ if code.parse::<i32>().is_err() => return None,
            _ if rest.is_empty() => Self::Failed(format!("it failed with exit code {code}")),
            _ => Self::Failed(rest.to_owned()),
        })
    }

    /// The shortest handshake in ms: the round trip as it is without queues and lost packets.
    pub fn shortest_round_trip_ms(&self) -> Option<f64> {
        match self {
            Self::Open(times) => times.iter().copied().min_by(f64::total_cmp),
            _ => None,
        }
    }
}

impl fmt::Display for DialResult {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Open(_) => f.write_str("open"),
            Self::Refused => f.write_str("connection refused"),
            Self::TimedOut(seconds) => write!(f, "no answer within {seconds} s"),
            Self::NoRoute => f.write_str("no route to host"),
            Self::NoDialTool => f.write_str("the test needs bash or nc on the server that connects"),
            Self::Failed(why) => f.write_str(why),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_exit_codes_and_messages_of_shells_are_parsed() {
        let parse = |text| DialResult::parse(text, 3);
        assert_eq!(
            parse("0 25.4 24.9 1031.2"),
            Some(DialResult::Open(vec![25.4, 24.9, 1031.2]))
        );
        assert_eq!(
            parse("0 25.4 24.9 1031.2").and_then(|open| open.shortest_round_trip_ms()),
            Some(24.9)
        );
        assert_eq!(parse("1 bash: connect: Connection refused"), Some(DialResult::Refused));
        assert_eq!(parse("1 bash: connect: No route to host"), Some(DialResult::NoRoute));
        assert_eq!(
            parse("1 bash: connect: Connection timed out"),
            Some(DialResult::TimedOut(3))
        );
        assert_eq!(parse("124 "), Some(DialResult::TimedOut(3)));
        assert_eq!(parse("7 odd"), Some(DialResult::Failed("odd".to_owned())));
        assert_eq!(
            parse("7"),
            Some(DialResult::Failed("it failed with exit code 7".to_owned()))
        );
        assert_eq!(parse("127 "), Some(DialResult::NoDialTool));
        assert_eq!(parse("x"), None);
        assert_eq!(parse("0 nan -1 inf 25.4"), Some(DialResult::Open(vec![25.4])));
    }
}
