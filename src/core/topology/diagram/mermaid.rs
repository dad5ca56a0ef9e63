//! The picture as a Mermaid flowchart.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use super::{Diagram, NodeHealth, ServerNode, format_milliseconds};

pub(super) fn draw(diagram: &Diagram) -> String {
    let mut text = format!("---\ntitle: {}\n---\nflowchart LR\n", yaml_string(&diagram.title));
    let mut ids: BTreeMap<&str, String> = BTreeMap::new();
    for (number, (network, places)) in diagram.networks.iter().enumerate() {
        let _ = writeln!(text, "  subgraph n{number}[\"{}\"]", escape_label(network));
        for place in places {
            let id = format!("s{}", ids.len());
            let class = match place.health {
                Some(NodeHealth::Down) => ":::down",
                _ => "",
            };
            let _ = writeln!(text, "    {id}[\"{}\"]{class}", server_label(place));
            ids.insert(&place.name, id);
        }
        text.push_str("  end\n");
    }
    let mut styles = String::new();
    let mut edges = 0;
    let mut edge = |text: &mut String, from: &str, arrow: &str, rtt: &str, to: &str, style: &str| {
        let _ = writeln!(text, "  {} {arrow}{rtt} {}", ids[from], ids[to]);
        let _ = writeln!(styles, "  linkStyle {edges} {style}");
        edges += 1;
    };
    for pair in &diagram.edges {
        let rtt = pair
            .rtt_ms
            .map(|ms| format!("|\"{} ms\"|", format_milliseconds(ms)))
            .unwrap_or_default();
        let style = if diagram.is_within_one_network(pair) {
            "stroke:#0f7b55"
        } else {
            "stroke:#b8500a"
        };
        if diagram.either_server_is_down(pair) {
            edge(
                &mut text,
                &pair.first_server,
                "-.-",
                "",
                &pair.second_server,
                "stroke:#d11f2f,stroke-width:1px",
            );
            continue;
        }
        match pair.failing_directions.as_slice() {
            [] => edge(&mut text, &pair.first_server, "<-->", &rtt, &pair.second_server, style),
            [(from, to)] => {
                edge(&mut text, to, "-->", &rtt, from, style);
                edge(&mut text, from, "-.-x", "", to, "stroke:#d11f2f");
            }
            _ => edge(
                &mut text,
                &pair.first_server,
                "x-.-x",
                "",
                &pair.second_server,
                "stroke:#d11f2f",
            ),
        }
    }
    text.push_str(&styles);
    text.push_str("  classDef down stroke:#d11f2f,stroke-width:2px,stroke-dasharray:4 3\n");
    text
}

fn server_label(place: &ServerNode) -> String {
    let mut label = format!("<b>{}</b>", escape_label(&place.name));
    label.push_str(match place.health {
        Some(NodeHealth::Leader) => " (leader)",
        Some(NodeHealth::Learner) => " (learner)",
        Some(NodeHealth::Down) => " (down)",
        Some(NodeHealth::Healthy) | None => "",
    });
    let _ = write!(label, "<br>inside: {}", place.private_address);
    if let Some(public) = &place.public_address_label {
        let _ = write!(label, "<br>outside: {public}");
    }
    label
}

/// Escapes text for use within the quotes of a Mermaid label.
fn escape_label(text: &str) -> String {
    // A number sign begins an entity, and a backtick makes Markdown of the label.
    text.replace('#', "#35;")
        .replace('`', "#96;")
        .replace('&', "#amp;")
        .replace('"', "#quot;")
        .replace('<', "#lt;")
        .replace('>', "#gt;")
}

fn yaml_string(text: &str) -> String {
    format!("\"{}\"", text.replace('\\', "\\\\").replace('"', "\\\""))
}
