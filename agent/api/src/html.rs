//! An HTML builder that escapes all text. Only `'static` markup is inserted unescaped.

use std::fmt::{Display, Write as _};

use baton_config::duration::{brief, rough};
use baton_host::secrets;
use baton_types::ids::Nanos;

/// An HTML fragment.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Html(String);

impl Html {
    /// Appends trusted markup without escaping it.
    pub fn raw(&mut self, markup: &'static str) -> &mut Self {
        self.0.push_str(markup);
        self
    }

    /// Appends untrusted text, for an element or a quoted attribute. The output of external
    /// commands is redacted, because the page is not authenticated.
    pub fn text(&mut self, text: &str) -> &mut Self {
        self.escape(&secrets::strip_quoted_output(text));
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
                // Each part of the page must be a single line in the event stream.
                '\n' | '\r' => self.0.push(' '),
                c => self.0.push(c),
            }
        }
    }

    /// Appends text in which commands are enclosed in backticks, as in warnings.
    pub fn prose(&mut self, text: &str) -> &mut Self {
        // Redact first, because the output of a command may contain backticks.
        for (number, part) in secrets::strip_quoted_output(text).split('`').enumerate() {
            if number % 2 == 1 {
                self.raw("<code>").escape(part);
                self.raw("</code>");
            } else {
                self.escape(part);
            }
        }
        self
    }

    pub fn number(&mut self, number: impl Number) -> &mut Self {
        // Writing to a String cannot fail.
        _ = write!(self.0, "{number}");
        self
    }

    /// Appends `part / total` as a percentage with one decimal, for a width or a position.
    pub fn percent(&mut self, part: u64, total: u64) -> &mut Self {
        let share = part as f64 * 100.0 / total.max(1) as f64;
        _ = write!(self.0, "{:.1}%", share.clamp(0.0, 100.0));
        self
    }

    /// Appends a duration with three significant digits, which is readable and rarely changes.
    pub fn duration(&mut self, nanos: Nanos) -> &mut Self {
        self.0.push_str(&brief(nanos));
        self
    }

    /// Appends a duration with two significant digits, so that continuous measurements do not
    /// update the page constantly.
    pub fn rounded_duration(&mut self, nanos: Nanos) -> &mut Self {
        self.0.push_str(&rough(nanos));
        self
    }

    pub fn append(&mut self, other: &Self) -> &mut Self {
        self.0.push_str(&other.0);
        self
    }

    pub fn as_str(&self) -> &str {
        &self.0
    }
}

/// A type whose `Display` output needs no escaping.
pub(crate) trait Number: Display {}
impl Number for u8 {}
impl Number for u32 {}
impl Number for u64 {}
impl Number for usize {}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_is_escaped() {
        let mut html = Html::default();
        html.raw("<b title=\"").text("\"><script>alert('1')</script>\n&").raw("\">");
        let expected = "<b title=\"&quot;&gt;&lt;script&gt;alert(&#39;1&#39;)&lt;/script&gt; &amp;\">";
        assert_eq!(html.as_str(), expected);
    }

    #[test]
    fn prose_marks_commands_and_redacts_output() {
        let mut html = Html::default();
        html.prose("run `baton <x>` now: “a `s3cret` word”");
        assert_eq!(html.as_str(), "run <code>baton &lt;x&gt;</code> now: (see the agent log on that node)");
    }
}
