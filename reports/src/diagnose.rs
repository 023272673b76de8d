//! Error messages that point into a source file, in the style of rustc.

use std::ops::Range;

use annotate_snippets::renderer::DecorStyle;
use annotate_snippets::{AnnotationKind, Group, Level, Renderer, Snippet};
use rowlock_model::redact;
use rowlock_scenarios::Source;

/// An error message with an optional source location.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Diagnostic {
    /// The file path, as the user gave it.
    pub path: String,
    /// The full text of the file. Empty if no excerpt should be shown.
    pub source: String,
    /// The message: one sentence without a final period.
    pub title: String,
    /// The byte range of `source` to point at, if any.
    pub span: Option<Range<usize>>,
    /// The label shown at the span.
    pub label: String,
    /// A suggestion for fixing the error.
    pub help: Option<String>,
}

impl Diagnostic {
    /// Creates an error about a whole file, with no span.
    pub fn file(path: impl Into<String>, title: impl Into<String>) -> Diagnostic {
        Diagnostic {
            path: path.into(),
            source: String::new(),
            title: title.into(),
            span: None,
            label: String::new(),
            help: None,
        }
    }

    /// Renders the diagnostic, without a trailing newline. Secrets are masked, but the line and
    /// column are those of the file.
    pub fn render(&self, color: bool, width: usize) -> String {
        let masked = self.masked();
        let text = masked.render_verbatim(color, width);
        match (masked.location(), self.location()) {
            (Some(moved), Some(original)) => text.replacen(&moved, &original, 1),
            _ => text,
        }
    }

    /// Returns the line and column of the span as they end the rendered `--> file:3:1` line: `:3:1`
    /// followed by a newline. Returns `None` if there is no span.
    fn location(&self) -> Option<String> {
        let position = Source::new("", &*self.source).position(self.span.as_ref()?.start);
        Some(format!(":{position}\n"))
    }

    /// Masks the secrets in the messages and in the lines that are shown, and moves the span with
    /// its text.
    fn masked(&self) -> Diagnostic {
        let mut span = self.clamp(self.span.as_ref().unwrap_or(&(0..0)));
        // The key that identifies a value as a password can be on the preceding line, so that line
        // is examined too.
        let start = self.source[..span.start]
            .rmatch_indices('\n')
            .nth(1)
            .map_or(0, |(at, _)| at);
        let end = self.source[span.end..]
            .find('\n')
            .map_or(self.source.len(), |at| span.end + at);
        redact::remember(|secrets| secrets.add_text(&self.source[start..end]));
        let secrets = redact::known();
        let mut source = self.source.clone();
        source.replace_range(start..end, &secrets.mask(&self.source[start..end]));
        for secret in secrets.find(&self.source[start..end]).into_iter().rev() {
            let from = start + secret.range.start;
            let to = start + secret.range.end;
            let mask_len = secret.replacement().len();
            let moved = |at: usize, inside: usize| match at {
                _ if at <= from => at,
                _ if at < to => inside,
                _ => at - to + from + mask_len,
            };
            span = moved(span.start, from)..moved(span.end, from + mask_len);
        }
        Diagnostic {
            path: secrets.mask(&self.path),
            source,
            title: secrets.mask(&self.title),
            span: self.span.as_ref().map(|_| span),
            label: secrets.mask(&self.label),
            help: self.help.as_deref().map(|help| secrets.mask(help)),
        }
    }

    fn render_verbatim(&self, color: bool, width: usize) -> String {
        let mut report = vec![self.primary()];
        if let Some(help) = &self.help {
            report.push(Group::with_title(Level::HELP.secondary_title(help)));
        }
        let renderer = if color {
            Renderer::styled()
        } else {
            Renderer::plain()
        };
        renderer
            .decor_style(DecorStyle::Ascii)
            .term_width(width)
            .render(&report)
    }

    fn primary(&self) -> Group<'_> {
        let Some(span) = &self.span else {
            let title = format!("{}: {}", self.path, self.title);
            return Group::with_title(Level::ERROR.primary_title(title));
        };
        let annotation = AnnotationKind::Primary.span(self.clamp(span));
        let annotation = if self.label.is_empty() {
            annotation
        } else {
            annotation.label(&self.label)
        };
        Level::ERROR.primary_title(&self.title).element(
            Snippet::source(&self.source)
                .path(&self.path)
                .annotation(annotation),
        )
    }

    /// Clamps a span to the source text and to character boundaries.
    fn clamp(&self, span: &Range<usize>) -> Range<usize> {
        let floor = |at: usize| {
            let at = at.min(self.source.len());
            (0..=at)
                .rev()
                .find(|i| self.source.is_char_boundary(*i))
                .unwrap_or(0)
        };
        let start = floor(span.start);
        start..floor(span.end).max(start)
    }
}

#[cfg(test)]
mod tests {
    use expect_test::expect;

    use super::*;

    #[test]
    fn diagnostic_points_at_the_source_location() {
        let source = "title = \"x\"\nsql = '''\nSELEC 1\n'''\n";
        let at = source.find("SELEC").unwrap();
        let diagnostic = Diagnostic {
            path: "a/b.toml".into(),
            source: source.into(),
            title: "this is no SQL".into(),
            span: Some(at..at + 5),
            label: "expected a statement".into(),
            help: Some("write SELECT".into()),
        };
        expect![[r#"
            error: this is no SQL
             --> a/b.toml:3:1
              |
            3 | SELEC 1
              | ^^^^^ expected a statement
              |
            help: write SELECT"#]]
        .assert_eq(&diagnostic.render(false, 80));
    }

    #[test]
    fn the_marker_stays_aligned_after_a_password() {
        let source = "url = 'postgres://me:long-s3cret@db' oops";
        let diagnostic = Diagnostic {
            source: source.into(),
            span: Some(37..41),
            ..Diagnostic::file("a.toml", "unexpected text after long-s3cret")
        };
        expect![[r#"
            error: unexpected text after ***
             --> a.toml:1:38
              |
            1 | url = 'postgres://me:***@db' oops
              |                              ^^^^"#]]
        .assert_eq(&diagnostic.render(false, 80));
    }

    #[test]
    fn renders_missing_and_invalid_spans() {
        let whole = Diagnostic::file("x.toml", "no such file");
        expect!["error: x.toml: no such file"].assert_eq(&whole.render(false, 80));
        let mut odd = Diagnostic::file("x.toml", "cut short");
        odd.source = "ä".into();
        odd.span = Some(1..900);
        assert!(odd.render(false, 80).contains("x.toml:1:1"));
    }
}
