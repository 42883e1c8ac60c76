//! Escapes and quotes untrusted text.

/// Returns whether a character can control a terminal, reorder a line, or hide in a name. Joiners
/// and combining marks are not included, because many scripts and emoji need them.
fn is_control(character: char) -> bool {
    character.is_control()
        || matches!(
            character,
            // Direction marks, embeddings, overrides and isolates.
            '\u{61c}' | '\u{200e}' | '\u{200f}' | '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{206f}'
            // Line and paragraph separators.
            | '\u{2028}' | '\u{2029}'
            // Characters without a width.
            | '\u{200b}' | '\u{2060}'..='\u{2064}' | '\u{feff}'
        )
}

/// Escapes the control characters in untrusted text, as `\n` or `\u{202e}`.
pub fn escape_control(text: &str) -> String {
    escape_control_except(text, |_| false)
}

/// Like [`escape_control`], but leaves the characters that satisfy `is_kept` unchanged.
pub fn escape_control_except(text: &str, is_kept: impl Fn(char) -> bool) -> String {
    let mut escaped = String::with_capacity(text.len());
    for character in text.chars() {
        if is_control(character) && !is_kept(character) {
            escaped.extend(character.escape_default());
        } else {
            escaped.push(character);
        }
    }
    escaped
}

/// Quotes untrusted text as one shell word that is safe to print.
pub fn shell_word(text: &str) -> String {
    let is_plain =
        |character: char| character.is_ascii_alphanumeric() || "/._-+,:@".contains(character);
    if !text.is_empty() && text.chars().all(is_plain) {
        text.to_owned()
    } else if text.chars().any(is_control) {
        format!("$'{}'", text.as_bytes().escape_ascii())
    } else {
        format!("'{}'", text.replace('\'', r"'\''"))
    }
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;

    #[test]
    fn text_cannot_control_the_terminal_or_reverse_a_line() {
        assert_eq!(
            escape_control("\u{1b}[2J\u{9b}a\r\n\u{202e}gpj.\u{2067}\u{2028}\u{200b}"),
            r"\u{1b}[2J\u{9b}a\r\n\u{202e}gpj.\u{2067}\u{2028}\u{200b}"
        );
    }

    #[test]
    fn names_in_any_script_are_unchanged() {
        for name in [
            r#"Ann's "notes" \ 1"#,
            "Cafe\u{301} हिन्दी שלום 写真\u{3000}1",
            "می\u{200c}روم 👩\u{200d}💻 ❤\u{fe0f}",
            "10.00\u{202f}AM",
        ] {
            assert_eq!(escape_control(name), name);
        }
    }

    #[test]
    fn a_shell_reads_a_printed_word_back_exactly() {
        assert_eq!(shell_word("wss://host.example/a"), "wss://host.example/a");
        for text in ["", "a b", "it's $HOME; *", "'\n\\", "é\u{202e}a"] {
            let command = escape_control(&format!("printf '[%s]' {}", shell_word(text)));
            let output = Command::new("bash").args(["-c", &command]).output();
            assert_eq!(output.unwrap().stdout, format!("[{text}]").as_bytes());
        }
    }
}
