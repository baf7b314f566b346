//! HTML that is put together so that text stays text: only the program's own markup, which is `'static`, goes in as it is.

use std::fmt::{Display, Write as _};

use baton_cluster::ids::Nanos;
use baton_config::duration::brief;
use baton_host::shown;

/// A piece of a page.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Html(String);

impl Html {
    /// The program's own markup.
    pub fn raw(&mut self, markup: &'static str) -> &mut Self {
        self.0.push_str(markup);
        self
    }

    /// Text of anybody, in an element or in an attribute with quotes; without what programs said, since anybody may read the page.
    pub fn text(&mut self, text: &str) -> &mut Self {
        if text.contains('“') {
            self.escape(&shown::without_quotes(text))
        } else {
            self.escape(text)
        }
        self
    }

    fn escape(&mut self, text: &str) {
        for c in text.chars() {
            match c {
                '&' => self.0.push_str("&amp;"),
                '<' => self.0.push_str("&lt;"),
                '>' => self.0.push_str("&gt;"),
                '"' => self.0.push_str("&quot;"),
                '\'' => self.0.push_str("&#39;"),
                // A part of the page is one line in the event stream.
                '\n' | '\r' => self.0.push(' '),
                c => self.0.push(c),
            }
        }
    }

    /// Text in which commands stand between backticks, as in all warnings.
    pub fn prose(&mut self, text: &str) -> &mut Self {
        // First of all: a program may have said a backtick.
        for (number, part) in shown::without_quotes(text).split('`').enumerate() {
            if number % 2 == 1 {
                self.raw("<code>").escape(part);
                self.raw("</code>");
            } else {
                self.escape(part);
            }
        }
        self
    }

    /// A number, or anything else that can hold no markup.
    pub fn number(&mut self, number: impl Number) -> &mut Self {
        // Writing to a String cannot fail.
        _ = write!(self.0, "{number}");
        self
    }

    /// A share of a whole as a percentage with one decimal, for a width or a place.
    pub fn share(&mut self, part: u64, whole: u64) -> &mut Self {
        let share = part as f64 * 100.0 / whole.max(1) as f64;
        _ = write!(self.0, "{:.1}%", share.clamp(0.0, 100.0));
        self
    }

    /// A duration to three digits: nobody reads more off a page, and it changes less.
    pub fn time(&mut self, nanos: Nanos) -> &mut Self {
        self.0.push_str(&brief(nanos));
        self
    }

    /// A duration to two digits: what is measured without end, and shall not make the page change without end.
    pub fn about(&mut self, nanos: Nanos) -> &mut Self {
        let unit = 10u64.pow(nanos.max(10).ilog10() - 1);
        self.time((nanos + unit / 2) / unit * unit)
    }

    /// Another piece.
    pub fn add(&mut self, other: &Self) -> &mut Self {
        self.0.push_str(&other.0);
        self
    }

    /// What there is of it.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

/// What is written without a look at its characters.
pub(crate) trait Number: Display {}
impl Number for u8 {}
impl Number for u32 {}
impl Number for u64 {}
impl Number for usize {}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_stays_text() {
        let mut html = Html::default();
        html.raw("<b title=\"").text("\"><script>alert('1')</script>\n&").raw("\">");
        let expected = "<b title=\"&quot;&gt;&lt;script&gt;alert(&#39;1&#39;)&lt;/script&gt; &amp;\">";
        assert_eq!(html.as_str(), expected);
    }

    #[test]
    fn what_is_measured_without_end_has_two_digits() {
        let mut html = Html::default();
        html.about(25_449).raw(" ").about(0).raw(" ").about(999);
        assert_eq!(html.as_str(), "25 µs 0 1 µs");
    }

    #[test]
    fn commands_are_marked_and_what_programs_said_is_left_out() {
        let mut html = Html::default();
        html.prose("run `baton <x>` now: “a `s3cret` word”");
        assert_eq!(html.as_str(), "run <code>baton &lt;x&gt;</code> now: (see the agent log on that node)");
    }
}
