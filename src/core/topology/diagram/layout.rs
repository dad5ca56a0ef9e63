//! The layout of the SVG picture. The first network is a column at the left, the second one at the right, the third a
//! row at the bottom, the fourth one at the top; further ones go on the two columns. Lines between networks run through
//! the free space in the middle, those within a network along its outer side: none runs behind a server.

use std::collections::BTreeMap;

use super::{Diagram, ServerNode};

pub(super) const CARD_HEIGHT: f64 = 74.0;
/// The space between two server cards.
const CARD_GAP: f64 = 26.0;
/// The space around the cards of a network, which also holds the lines within that network.
const NETWORK_MARGIN: f64 = 40.0;
/// The space above the cards of a network, for its name.
const NETWORK_HEADING_HEIGHT: f64 = 34.0;
/// The space around the whole diagram.
pub(super) const PAGE_MARGIN: f64 = 24.0;
/// The space at the top of the diagram, for its title.
pub(super) const TITLE_HEIGHT: f64 = 44.0;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Side {
    Left,
    Right,
    Bottom,
    Top,
}

#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) struct Rect {
    pub(super) x: f64,
    pub(super) y: f64,
    pub(super) width: f64,
    pub(super) height: f64,
}

/// A network's box with its cards.
#[derive(Debug)]
pub(super) struct NetworkBox<'a> {
    pub(super) name: &'a str,
    pub(super) side: Side,
    pub(super) area: Rect,
    pub(super) cards: Vec<(&'a ServerNode, Rect)>,
}

#[derive(Debug)]
pub(super) struct Layout<'a> {
    pub(super) width: f64,
    /// The height of the area with the networks, without the legend below them.
    pub(super) height_without_legend: f64,
    pub(super) boxes: Vec<NetworkBox<'a>>,
}

impl<'a> Layout<'a> {
    pub(super) fn from_diagram(diagram: &'a Diagram) -> Self {
        let card = card_width(diagram);
        let mut sides: BTreeMap<usize, Vec<(&str, &[ServerNode])>> = BTreeMap::new();
        for (number, (name, places)) in diagram.networks.iter().enumerate() {
            let side = if number < 4 { number } else { number % 2 };
            sides.entry(side).or_default().push((name, places));
        }
        let of_side = |side: usize| sides.get(&side).map(Vec::as_slice).unwrap_or_default();
        let column_width = card + 2.0 * NETWORK_MARGIN;
        let column_height = |networks: &[(&str, &[ServerNode])]| -> f64 {
            let heights: f64 = networks.iter().map(|(_, places)| column_box_height(places.len())).sum();
            heights + CARD_GAP * (count_as_f64(networks.len()) - 1.0).max(0.0)
        };
        let row_width = |networks: &[(&str, &[ServerNode])]| {
            networks
                .iter()
                .map(|(_, places)| row_box_width(places.len(), card))
                .fold(0.0, f64::max)
        };
        let row_height = NETWORK_HEADING_HEIGHT + CARD_HEIGHT + NETWORK_MARGIN;
        let left = of_side(0);
        let right = of_side(1);
        let bottom = of_side(2);
        let top = of_side(3);
        let columns_height = column_height(left).max(column_height(right));
        // Space for the lines, and for the round trips on them.
        let middle = if right.is_empty() { 0.0 } else { 250.0 };
        let columns = if right.is_empty() { 1.0 } else { 2.0 };
        let inner = (columns * column_width + middle)
            .max(row_width(bottom))
            .max(row_width(top));
        let space = 110.0;
        let top_height = if top.is_empty() { 0.0 } else { row_height + space };
        let bottom_height = if bottom.is_empty() { 0.0 } else { row_height + space };
        let first = TITLE_HEIGHT + PAGE_MARGIN + top_height;
        let mut boxes = Vec::new();
        for (side, networks, x) in [
            (Side::Left, left, PAGE_MARGIN),
            (Side::Right, right, PAGE_MARGIN + inner - column_width),
        ] {
            let mut y = first + (columns_height - column_height(networks)) / 2.0;
            for (name, places) in networks {
                let height = column_box_height(places.len());
                let area = Rect {
                    x,
                    y,
                    width: column_width,
                    height,
                };
                boxes.push(NetworkBox::as_column(name, side, area, places, card));
                y += height + CARD_GAP;
            }
        }
        for (side, networks, y) in [
            (Side::Bottom, bottom, first + columns_height + space),
            (Side::Top, top, TITLE_HEIGHT + PAGE_MARGIN),
        ] {
            for (name, places) in networks {
                let width = row_box_width(places.len(), card);
                let x = PAGE_MARGIN + (inner - width) / 2.0;
                let area = Rect {
                    x,
                    y,
                    width,
                    height: row_height,
                };
                boxes.push(NetworkBox::as_row(name, side, area, places, card));
            }
        }
        Self {
            width: inner + 2.0 * PAGE_MARGIN,
            height_without_legend: first + columns_height + bottom_height,
            boxes,
        }
    }

    /// A server's card, and the side that its network is on.
    pub(super) fn find_card(&self, server: &str) -> Option<(Side, Rect)> {
        self.boxes.iter().find_map(|network| {
            let card = network.cards.iter().find(|(place, _)| place.name == server)?;
            Some((network.side, card.1))
        })
    }
}

impl<'a> NetworkBox<'a> {
    fn as_column(name: &'a str, side: Side, area: Rect, places: &'a [ServerNode], width: f64) -> Self {
        let step = CARD_HEIGHT + CARD_GAP;
        Self::new(name, side, area, places, width, |at| {
            (area.x + NETWORK_MARGIN, area.y + NETWORK_HEADING_HEIGHT + at * step)
        })
    }

    fn as_row(name: &'a str, side: Side, area: Rect, places: &'a [ServerNode], width: f64) -> Self {
        // The lines within a row run at its outer side; its heading is there too.
        let y = if side == Side::Bottom {
            area.y + NETWORK_MARGIN * 0.4
        } else {
            area.y + NETWORK_HEADING_HEIGHT + NETWORK_MARGIN * 0.6
        };
        let step = width + CARD_GAP;
        Self::new(name, side, area, places, width, |at| {
            (area.x + NETWORK_MARGIN + at * step, y)
        })
    }

    /// Builds a network's box with a card for each server. `corner` gives the top left corner of a card from its index.
    fn new(
        name: &'a str,
        side: Side,
        area: Rect,
        places: &'a [ServerNode],
        width: f64,
        corner: impl Fn(f64) -> (f64, f64),
    ) -> Self {
        let cards = places.iter().enumerate().map(|(at, place)| {
            let (x, y) = corner(count_as_f64(at));
            let height = CARD_HEIGHT;
            (place, Rect { x, y, width, height })
        });
        Self {
            name,
            side,
            area,
            cards: cards.collect(),
        }
    }
}

fn column_box_height(cards: usize) -> f64 {
    NETWORK_HEADING_HEIGHT + count_as_f64(cards) * (CARD_HEIGHT + CARD_GAP) - CARD_GAP + NETWORK_MARGIN / 2.0
}

fn row_box_width(cards: usize, card: f64) -> f64 {
    count_as_f64(cards) * (card + CARD_GAP) - CARD_GAP + 2.0 * NETWORK_MARGIN
}

/// The width of all server cards, which fits the longest text in any card at 7.3 units for each monospaced character.
fn card_width(diagram: &Diagram) -> f64 {
    let places = diagram.networks.values().flatten();
    let longest = places.flat_map(|place| {
        let public = place.public_address_label.as_ref().map_or(0, String::len);
        [
            place.private_address.to_string().len() + 8,
            public + 8,
            place.name.len() + 10,
        ]
    });
    (count_as_f64(longest.max().unwrap_or(0)) * 7.3 + 20.0).max(150.0)
}

/// Converts a count to `f64`. Counts in a diagram are small, so nothing is lost.
pub(super) fn count_as_f64(number: usize) -> f64 {
    u32::try_from(number).map_or(f64::from(u32::MAX), f64::from)
}
