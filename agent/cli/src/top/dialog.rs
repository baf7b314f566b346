//! Ordering a move: where to, then what that would do, then "y".

use ratatui::{
    Frame,
    crossterm::event::KeyCode,
    layout::{Constraint, Rect},
    style::Stylize as _,
    text::{Line, Text},
    widgets::{Block, Clear, Padding, Paragraph, Wrap},
};

use super::agent::{Ask, Order};
use baton_api::status::{GroupStatus, StatusReport};
use baton_cluster::ids::Role;

/// How far it is. It stands over everything else, and has all keys.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Dialog {
    /// Where to?
    Choose {
        /// The group.
        group: String,
        /// The other nodes, each with what stands against it.
        nodes: Vec<(String, String)>,
        /// The one that is chosen.
        at: usize,
    },
    /// The agent is asked what that would do.
    Asked(Order),
    /// Only a "y" orders it.
    Confirm(Order, String),
    /// It cannot be done, and why.
    Refused(Order, String),
}

impl Dialog {
    /// The first question about a group.
    pub fn of(group: &GroupStatus, status: &StatusReport) -> Self {
        let others = status.voters.iter().filter(|v| v.role == Role::Node && Some(&v.name) != group.owner.as_ref());
        let against = |node: &str| {
            let why: Vec<String> = group.against.get(node).into_iter().flatten().map(ToString::to_string).collect();
            why.join("; ")
        };
        let nodes: Vec<_> = others.map(|v| (v.name.clone(), against(&v.name))).collect();
        // Whoever would take over anyway is the likeliest.
        let at = nodes.iter().position(|(node, _)| group.candidates.first() == Some(node)).unwrap_or(0);
        Self::Choose { group: group.name.clone(), nodes, at }
    }

    /// Takes a key: how it goes on, and what the agent is asked.
    pub fn press(self, key: KeyCode) -> (Option<Self>, Option<Ask>) {
        match (self, key) {
            (Self::Choose { group, nodes, at }, KeyCode::Enter) if at < nodes.len() => {
                let order = Order { group, node: nodes[at].0.clone() };
                (Some(Self::Asked(order.clone())), Some(Ask::Outlook(order)))
            }
            (Self::Choose { group, nodes, at }, KeyCode::Down | KeyCode::Char('j')) => {
                let at = (at + 1).min(nodes.len().saturating_sub(1));
                (Some(Self::Choose { group, nodes, at }), None)
            }
            (Self::Choose { group, nodes, at }, KeyCode::Up | KeyCode::Char('k')) => {
                (Some(Self::Choose { group, nodes, at: at.saturating_sub(1) }), None)
            }
            // Whoever types ahead has not read the answer yet, and is asked when it is there.
            (asked @ Self::Asked(_), KeyCode::Enter | KeyCode::Char('y')) => (Some(asked), None),
            (Self::Confirm(order, _), KeyCode::Char('y')) => (None, Some(Ask::Move(order))),
            _ => (None, None),
        }
    }

    /// Takes what the agent says of an order; that of one that was left meanwhile means nothing.
    pub fn hear(&mut self, about: &Order, told: Result<String, String>) {
        if !matches!(self, Self::Asked(order) if order == about) {
            return;
        }
        *self = match told {
            Ok(outlook) => Self::Confirm(about.clone(), outlook),
            Err(why) => Self::Refused(about.clone(), why),
        };
    }

    /// Its title, its text, and what the keys do.
    fn content(&self) -> (String, Text<'_>, &'static str) {
        match self {
            Self::Choose { group, nodes, .. } if nodes.is_empty() => {
                (format!("Move {group}"), Text::raw("There is no other node."), "Any key: close")
            }
            Self::Choose { group, nodes, at } => {
                let line = |(number, (node, against)): (usize, &(String, String))| {
                    let text = if against.is_empty() { node.clone() } else { format!("{node}  {against}") };
                    let line = Line::raw(format!(" {text} "));
                    if number == *at { line.reversed() } else { line }
                };
                let lines: Vec<Line<'_>> = nodes.iter().enumerate().map(line).collect();
                (format!("Move {group} to"), lines.into(), "Enter: preview, Esc: cancel")
            }
            Self::Asked(Order { group, node }) => {
                (format!("Move {group} to {node}"), Text::raw("Checking the move …"), "Esc: cancel")
            }
            Self::Confirm(Order { group, node }, outlook) => {
                (format!("Move {group} to {node}?"), Text::raw(outlook), "y: move, any other key: cancel")
            }
            Self::Refused(Order { group, node }, why) => {
                (format!("Cannot move {group} to {node}"), Text::raw(why), "Any key: close")
            }
        }
    }

    /// Draws it into the middle.
    pub fn draw(&self, frame: &mut Frame<'_>, area: Rect) {
        let (title, text, keys) = self.content();
        let inner = area.width.saturating_sub(8).clamp(1, 70);
        let fits = |line: &Line<'_>| {
            line.width().div_ceil(usize::from(inner)).max(1) + usize::from(line.width() > usize::from(inner))
        };
        let lines = text.lines.iter().map(fits).sum::<usize>();
        let height = u16::try_from(lines).unwrap_or(u16::MAX).saturating_add(2);
        let place = area.centered(Constraint::Length(inner + 4), Constraint::Length(height));
        let frame_of_it = Block::bordered()
            .title(format!(" {title} ").bold())
            .title_bottom(Line::raw(format!(" {keys} ")).right_aligned())
            .padding(Padding::horizontal(1));
        frame.render_widget(Clear, place);
        frame.render_widget(Paragraph::new(text).wrap(Wrap { trim: false }).block(frame_of_it), place);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_yes_gives_an_order() {
        let order = Order { group: "web".into(), node: "lb2".into() };
        let asked = Dialog::Confirm(order.clone(), "it would move".into());
        for key in
            [KeyCode::Enter, KeyCode::Char('n'), KeyCode::Char('q'), KeyCode::Esc, KeyCode::Char('Y'), KeyCode::Tab]
        {
            assert_eq!(asked.clone().press(key), (None, None));
        }
        assert_eq!(asked.press(KeyCode::Char('y')), (None, Some(Ask::Move(order))));
    }

    #[test]
    fn an_answer_about_another_move_is_no_question() {
        let order = |node: &str| Order { group: "web".into(), node: node.into() };
        let mut dialog = Dialog::Asked(order("lb2"));
        dialog.hear(&order("lb3"), Ok("it would move".into()));
        assert_eq!(dialog, Dialog::Asked(order("lb2")));
        dialog.hear(&order("lb2"), Err("it is on standby".into()));
        assert_eq!(dialog.press(KeyCode::Char('y')), (None, None), "what is refused is not ordered");
    }
}
