//! The dialog that moves a group: select a target, preview the move, and confirm it with "y".

use ratatui::{
    Frame,
    crossterm::event::KeyCode,
    layout::{Constraint, Rect},
    style::Stylize as _,
    text::{Line, Text},
    widgets::{Block, Clear, Padding, Paragraph, Wrap},
};

use super::poller::{MoveRequest, PollerCommand};
use baton_api::status::{GroupStatus, StatusReport};
use baton_types::ids::Role;

/// The state of the dialog. While it is open, it covers the screen and receives all keys.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Dialog {
    /// The user selects the target.
    Choose {
        group: String,
        /// The other nodes, each with the reasons why it is not eligible.
        nodes: Vec<(String, String)>,
        /// The index of the selected node.
        selected: usize,
    },
    /// The dry run is in progress.
    Previewing(MoveRequest),
    /// The preview is shown, and only "y" starts the move.
    Confirm(MoveRequest, String),
    /// The move would be refused, for this reason.
    Refused(MoveRequest, String),
}

impl Dialog {
    /// Opens the dialog for a group.
    pub fn new(group: &GroupStatus, status: &StatusReport) -> Self {
        let others = status.voters.iter().filter(|v| v.role == Role::Node && Some(&v.name) != group.owner.as_ref());
        let objections = |node: &str| {
            let reason: Vec<String> =
                group.obstacles.get(node).into_iter().flatten().map(ToString::to_string).collect();
            reason.join("; ")
        };
        let nodes: Vec<_> = others.map(|v| (v.name.clone(), objections(&v.name))).collect();
        // Preselect the node that would take over in a failover.
        let selected = nodes.iter().position(|(node, _)| group.candidates.first() == Some(node)).unwrap_or(0);
        Self::Choose { group: group.name.clone(), nodes, selected }
    }

    /// Handles a key. Returns the next state, or `None` to close the dialog, and a command for the
    /// poller.
    pub fn press(self, key: KeyCode) -> (Option<Self>, Option<PollerCommand>) {
        match (self, key) {
            (Self::Choose { group, nodes, selected }, KeyCode::Enter) if selected < nodes.len() => {
                let request = MoveRequest { group, node: nodes[selected].0.clone() };
                (Some(Self::Previewing(request.clone())), Some(PollerCommand::PreviewMove(request)))
            }
            (Self::Choose { group, nodes, selected }, KeyCode::Down | KeyCode::Char('j')) => {
                let selected = (selected + 1).min(nodes.len().saturating_sub(1));
                (Some(Self::Choose { group, nodes, selected }), None)
            }
            (Self::Choose { group, nodes, selected }, KeyCode::Up | KeyCode::Char('k')) => {
                (Some(Self::Choose { group, nodes, selected: selected.saturating_sub(1) }), None)
            }
            // Ignore keys that are typed ahead, because the user has not seen the preview yet.
            (dialog @ Self::Previewing(_), KeyCode::Enter | KeyCode::Char('y')) => (Some(dialog), None),
            (Self::Confirm(request, _), KeyCode::Char('y')) => (None, Some(PollerCommand::Move(request))),
            _ => (None, None),
        }
    }

    /// Shows the result of a dry run, unless it belongs to a move that was canceled.
    pub fn set_preview(&mut self, previewed: &MoveRequest, result: Result<String, String>) {
        if !matches!(self, Self::Previewing(request) if request == previewed) {
            return;
        }
        *self = match result {
            Ok(preview) => Self::Confirm(previewed.clone(), preview),
            Err(reason) => Self::Refused(previewed.clone(), reason),
        };
    }

    /// Returns the title, the text and the key hints.
    fn content(&self) -> (String, Text<'_>, &'static str) {
        match self {
            Self::Choose { group, nodes, .. } if nodes.is_empty() => {
                (format!("Move {group}"), Text::raw("There is no other node."), "Any key: close")
            }
            Self::Choose { group, nodes, selected } => {
                let line = |(number, (node, objections)): (usize, &(String, String))| {
                    let text = if objections.is_empty() { node.clone() } else { format!("{node}  {objections}") };
                    let line = Line::raw(format!(" {text} "));
                    if number == *selected { line.reversed() } else { line }
                };
                let lines: Vec<Line<'_>> = nodes.iter().enumerate().map(line).collect();
                (format!("Move {group} to"), lines.into(), "Enter: preview, Esc: cancel")
            }
            Self::Previewing(MoveRequest { group, node }) => {
                (format!("Move {group} to {node}"), Text::raw("Checking the move …"), "Esc: cancel")
            }
            Self::Confirm(MoveRequest { group, node }, preview) => {
                (format!("Move {group} to {node}?"), Text::raw(preview), "y: move, any other key: cancel")
            }
            Self::Refused(MoveRequest { group, node }, reason) => {
                (format!("Cannot move {group} to {node}"), Text::raw(reason), "Any key: close")
            }
        }
    }

    /// Draws the dialog in the center of `area`.
    pub fn draw(&self, frame: &mut Frame<'_>, area: Rect) {
        let (title, text, keys) = self.content();
        let inner = area.width.saturating_sub(8).clamp(1, 70);
        let fits = |line: &Line<'_>| {
            line.width().div_ceil(usize::from(inner)).max(1) + usize::from(line.width() > usize::from(inner))
        };
        let lines = text.lines.iter().map(fits).sum::<usize>();
        let height = u16::try_from(lines).unwrap_or(u16::MAX).saturating_add(2);
        let popup = area.centered(Constraint::Length(inner + 4), Constraint::Length(height));
        let border = Block::bordered()
            .title(format!(" {title} ").bold())
            .title_bottom(Line::raw(format!(" {keys} ")).right_aligned())
            .padding(Padding::horizontal(1));
        frame.render_widget(Clear, popup);
        frame.render_widget(Paragraph::new(text).wrap(Wrap { trim: false }).block(border), popup);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_y_confirms_the_move() {
        let request = MoveRequest { group: "web".into(), node: "lb2".into() };
        let dialog = Dialog::Confirm(request.clone(), "it would move".into());
        for key in
            [KeyCode::Enter, KeyCode::Char('n'), KeyCode::Char('q'), KeyCode::Esc, KeyCode::Char('Y'), KeyCode::Tab]
        {
            assert_eq!(dialog.clone().press(key), (None, None));
        }
        assert_eq!(dialog.press(KeyCode::Char('y')), (None, Some(PollerCommand::Move(request))));
    }

    #[test]
    fn preview_of_another_move_is_ignored() {
        let request = |node: &str| MoveRequest { group: "web".into(), node: node.into() };
        let mut dialog = Dialog::Previewing(request("lb2"));
        dialog.set_preview(&request("lb3"), Ok("it would move".into()));
        assert_eq!(dialog, Dialog::Previewing(request("lb2")));
        dialog.set_preview(&request("lb2"), Err("it is on standby".into()));
        assert_eq!(dialog.press(KeyCode::Char('y')), (None, None), "a refused move must not be sent");
    }
}
