//! Tests the rendering and the key bindings of `baton top` on an in-memory terminal.

use ratatui::{Terminal, backend::TestBackend, crossterm::event::KeyCode, style::Color};

use super::{
    draw,
    poller::{MoveRequest, PollerCommand, Update},
    state::{KeyAction, State},
};
use crate::status::tests::status;
use baton_api::explain::Explanation;

fn state(groups: usize) -> State {
    State::new(status(groups), true)
}

/// Returns the contents of a terminal of this size.
fn screen(state: &mut State, columns: u16, rows: u16) -> String {
    let mut terminal = Terminal::new(TestBackend::new(columns, rows)).expect("the test backend cannot fail");
    terminal.draw(|frame| draw::draw(frame, state)).expect("a screen");
    terminal.backend().to_string()
}

fn press(state: &mut State, keys: &str) -> KeyAction {
    keys.chars().map(|key| state.press(KeyCode::Char(key))).last().expect("a key")
}

#[test]
fn failed_group_is_listed_first_and_every_group_can_be_selected() {
    let mut state = state(256);
    state.status.groups[200].owner = None;
    let text = screen(&mut state, 80, 24);
    assert!(text.contains("DOWN  g200 is not served. 255/256 groups serving"), "{text}");
    assert!(text.lines().any(|line| line.contains("! g200")), "{text}");
    state.press(KeyCode::End);
    assert!(screen(&mut state, 80, 24).contains("  g255 "));
    state.press(KeyCode::Up);
    assert_eq!(state.selected.as_deref(), Some("g254"));
    // The group stays selected when the rows are reordered.
    state.status.groups[7].owner = None;
    assert!(screen(&mut state, 80, 24).contains("  g254 "));

    press(&mut state, "/G17");
    let text = screen(&mut state, 80, 24);
    assert!(text.contains("(11 of 256: G17)") && text.contains("g179") && !text.contains("g254"), "{text}");
    assert_eq!(state.selected.as_deref(), Some("g17"), "the selection must match the filter");
    assert_eq!(press(&mut state, "q"), KeyAction::Nothing, "q must not quit while the filter is edited");
    state.press(KeyCode::Esc);
    assert!(screen(&mut state, 80, 24).contains("(256)"));
}

#[test]
fn every_terminal_size_renders_content() {
    for keys in ["o", "r", "e", "f", "m", "?"] {
        let mut state = state(40);
        press(&mut state, keys);
        for (columns, rows) in [(1, 1), (3, 2), (20, 3), (20, 5), (40, 8), (40, 12), (80, 24), (300, 100)] {
            let text = screen(&mut state, columns, rows);
            assert!(!text.trim_matches(['"', ' ', '\n']).is_empty(), "{keys}, {columns} x {rows}:\n{text}");
        }
    }
    let mut state = state(40);
    let text = screen(&mut state, 40, 10);
    assert!(text.contains("OK  40/40 groups serving") && text.contains("lb2") && text.contains("  g0 "), "{text}");
}

#[test]
fn last_status_is_marked_stale_when_the_agent_is_unreachable() {
    let mut state = state(1);
    state.apply(Update::Unreachable("no agent answers".into()));
    let text = screen(&mut state, 80, 24);
    assert!(text.contains("Last update 0 s ago: no agent answers") && text.contains("g0"), "{text}");
    state.apply(Update::Status(Box::new(status(1))));
    assert!(screen(&mut state, 80, 24).contains("OK  1/1 groups serving"));
}

#[test]
fn the_help_lists_the_keys_and_any_key_only_closes_it() {
    let mut state = state(1);
    assert!(screen(&mut state, 80, 24).contains("? help"));
    press(&mut state, "?");
    assert!(screen(&mut state, 80, 24).contains("Move the selected group (asks for confirmation)"));
    assert_eq!(press(&mut state, "m"), KeyAction::Nothing);
    assert!(!state.help && state.dialog.is_none());
}

#[test]
fn the_resource_view_follows_the_selected_group() {
    let mut state = state(2);
    press(&mut state, "r");
    assert!(screen(&mut state, 80, 24).contains("g0/haproxy  haproxy   running  running (standby)"));
    press(&mut state, "j");
    let text = screen(&mut state, 80, 24);
    assert!(text.contains("g1/haproxy") && !text.contains("g0/haproxy"), "{text}");
}

#[test]
fn control_characters_are_not_rendered() {
    let mut state = state(1);
    state.status.findings.push(
        baton_types::health::catalog::RESOURCE_WARNING
            .on_machine("lb1", "check: \u{1b}[2J\u{1b}]0;owned\u{7} <b>é\n第"),
    );
    let mut terminal = Terminal::new(TestBackend::new(80, 24)).expect("the test backend cannot fail");
    terminal.draw(|frame| draw::draw(frame, &mut state)).expect("a screen");
    let cells = &terminal.backend().buffer().content;
    assert!(cells.iter().all(|cell| !cell.symbol().contains(char::is_control)));
    assert!(terminal.backend().to_string().contains("<b>é"));
}

#[test]
fn no_cell_is_colored_when_color_is_disabled() {
    let mut state = State::new(status(3), false);
    state.status.groups[1].owner = None;
    let mut terminal = Terminal::new(TestBackend::new(80, 24)).expect("the test backend cannot fail");
    terminal.draw(|frame| draw::draw(frame, &mut state)).expect("a screen");
    let cells = &terminal.backend().buffer().content;
    assert!(cells.iter().all(|cell| (cell.fg, cell.bg) == (Color::Reset, Color::Reset)));
    assert!(terminal.backend().to_string().contains("! g1"), "a failed group must be marked without colors");
}

#[test]
fn move_is_sent_only_after_preview_and_confirmation() {
    let mut state = state(2);
    let request = MoveRequest { group: "g0".into(), node: "lb2".into() };
    assert_eq!(press(&mut state, "m"), KeyAction::Nothing);
    assert!(screen(&mut state, 80, 24).contains("Move g0 to"));
    assert_eq!(state.press(KeyCode::Enter), KeyAction::Send(PollerCommand::PreviewMove(request.clone())));
    assert_eq!(press(&mut state, "y"), KeyAction::Nothing, "y must be ignored before the preview");
    state.apply(Update::MovePreview(request.clone(), Ok("g0 would move to lb2".into())));
    assert!(screen(&mut state, 80, 24).contains("g0 would move to lb2"));
    assert_eq!(press(&mut state, "y"), KeyAction::Send(PollerCommand::Move(request)));
    state.apply(Update::MoveResult(Err("it is on standby".into())));
    assert!(screen(&mut state, 80, 24).contains("it is on standby"));
}

#[test]
fn explanation_tracks_the_selection_until_the_pane_changes() {
    let mut state = state(2);
    let explained = |group: &str| PollerCommand::Explain(Some(group.to_owned()));
    let explanation = |group: &str| {
        let place = format!("{group} is on lb1");
        let (nodes, notes, next) = (Vec::new(), Vec::new(), Vec::new());
        Update::Explanation(Ok(Box::new(Explanation {
            group: group.into(),
            epoch: 1,
            owner: None,
            state: None,
            placement: place,
            nodes,
            notes,
            next,
        })))
    };
    assert_eq!(press(&mut state, "e"), KeyAction::Send(explained("g0")));
    assert_eq!(press(&mut state, "j"), KeyAction::Send(explained("g1")));
    state.apply(explanation("g0"));
    assert!(!screen(&mut state, 80, 24).contains("g0 is on lb1"), "another group is selected now");
    state.apply(explanation("g1"));
    assert!(screen(&mut state, 80, 24).contains("g1 is on lb1"));
    assert_eq!(press(&mut state, "f"), KeyAction::Send(PollerCommand::Explain(None)));
}

#[test]
fn lower_pane_does_not_scroll_past_its_end() {
    let mut state = state(1);
    state.status.findings = (0..60)
        .map(|number| baton_types::health::catalog::RESOURCE_WARNING.on_machine("lb1", format!("warning {number}.")))
        .collect();
    state.press(KeyCode::Tab);
    state.press(KeyCode::End);
    assert!(screen(&mut state, 80, 24).contains("warning 59."));
    for _ in 0..20 {
        state.press(KeyCode::Up);
    }
    let text = screen(&mut state, 80, 24);
    assert!(!text.contains("warning 59.") && text.contains("warning 3"), "{text}");
}
