//! Whether a joining server reaches the running ones. k3s would only retry and log.

use std::fmt;

/// One connection that a joining server has tried.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PortDial {
    pub from: String,
    pub to: String,
    pub port: u16,
    /// `None` if the port is open, or could not be tested.
    pub failure: Option<String>,
}

/// Dials that have failed. Each is shown on its own line.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClosedPorts(Vec<PortDial>);

impl ClosedPorts {
    pub fn among<'a>(dials: impl IntoIterator<Item = &'a PortDial>) -> Option<Self> {
        let failed: Vec<PortDial> = dials.into_iter().filter(|dial| dial.failure.is_some()).cloned().collect();
        (!failed.is_empty()).then_some(Self(failed))
    }

    /// The dials of the ports on which the server reaches no other.
    pub fn preventing_join(dials: &[PortDial]) -> Option<Self> {
        let is_reached = |port| dials.iter().any(|dial| dial.port == port && dial.failure.is_none());
        Self::among(dials.iter().filter(|dial| !is_reached(dial.port)))
    }
}

impl fmt::Display for ClosedPorts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|PortDial { from, to, port, failure }| {
            writeln!(f, "  {from} to {to}, TCP {port}: {}", failure.as_deref().unwrap_or_default())
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_open_server_for_each_port_is_enough() {
        let dial = |to: &str, port, is_open: bool| PortDial {
            from: "c".into(),
            to: to.into(),
            port,
            failure: (!is_open).then(|| "refused".into()),
        };
        let dials = [dial("a", 2379, false), dial("b", 2379, true), dial("a", 6443, false)];
        assert_eq!(ClosedPorts::preventing_join(&dials[..2]), None);
        assert_eq!(ClosedPorts::preventing_join(&dials).unwrap().to_string(), "  c to a, TCP 6443: refused\n");
    }
}
